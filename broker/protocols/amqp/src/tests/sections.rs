//! The encoding and the messages of AMQP 1.0.

use crate::encoding::descriptor::{
    APPLICATION_PROPERTIES, ATTACH, DATA, FOOTER, MESSAGE_ANNOTATIONS, PROPERTIES, SEQUENCE, TRANSFER, VALUE,
};
use crate::encoding::{
    AMQP_FRAME, Compound, Value, composite, put_composite, put_described, put_frame, send,
};
use crate::entry::Message;
use crate::format::{AmqpFormat, from_record};
use crate::sections::{Attempt, Converter, Renderer, Sections};
use crate::wire::Fields;
use bytes::{Bytes, BytesMut};
use geminga_broker_rules::format::EntryFormat as _;
use geminga_common::rng::Rng;

/// Appends a random value to a list.
fn push_random(list: &mut Compound, rng: &mut Rng, depth: u64) {
    let number = rng.next_u64() >> rng.below(64);
    let text = "é".repeat(rng.below(200) as usize);
    let mut items = Compound::default();
    let kind = rng.below(if depth == 0 { 10 } else { 13 });
    for _ in 0..if kind < 10 { 0 } else { 2 * rng.below(3) } {
        push_random(&mut items, rng, depth - 1);
    }
    let symbols = Compound::symbols(text.split_inclusive('é').take(3));
    let described = composite(number, &[items.list()]);
    let value = [
        Value::Null,
        Value::Bool(number.is_multiple_of(2)),
        Value::UInt(number as u32),
        Value::ULong(number),
        Value::Short(number as i16),
        Value::Timestamp(number.cast_signed()),
        Value::Double(number as f64),
        Value::String(&text),
        Value::Binary(text.as_bytes()),
        symbols.array(),
        items.list(),
        items.map(),
        Value::Described(&described),
    ][kind as usize];
    let mut encoded = BytesMut::new();
    value.put(&mut encoded);
    assert_eq!(Value::read_valid(&mut Fields(&encoded)), Some(value));
    assert!((0..encoded.len()).step_by(7).all(|end| Value::read(&mut Fields(&encoded[..end])).is_none()));
    list.push(value);
}

/// The sections from the properties on, which no server may change.
fn random_bare_message(rng: &mut Rng) -> BytesMut {
    let mut values = Compound::default();
    push_random(&mut values, rng, 3);
    let [value] = values.list().fields();
    let map = Compound::of_entries([(Value::String("key"), value)]);
    let mut out = BytesMut::new();
    if rng.below(2) == 0 {
        put_composite(&mut out, PROPERTIES, &[value, Value::Null, Value::Null, Value::String("subject")]);
    }
    if rng.below(2) == 0 {
        put_described(&mut out, APPLICATION_PROPERTIES, map.map());
    }
    let kind = [DATA, SEQUENCE, VALUE][rng.below(3) as usize];
    for _ in 0..=if kind == VALUE { 0 } else { rng.below(3) } {
        let data = vec![7; rng.below(400) as usize];
        let content = match kind {
            DATA => Value::Binary(&data),
            SEQUENCE => values.list(),
            _ => value,
        };
        put_described(&mut out, kind, content);
    }
    if rng.below(2) == 0 {
        put_described(&mut out, FOOTER, map.map());
    }
    out
}

fn store(message: &[u8]) -> Bytes {
    let sections = Sections::parse(message).unwrap();
    Converter::encode(&Converter::default().head(&sections), &sections, Converter::body_size(&sections))
}

fn render(stored: &[u8]) -> Vec<u8> {
    let mut renderer = Renderer::default();
    let rendered = renderer.render(&Message::decode(stored).unwrap(), Attempt::default());
    [rendered.start, rendered.end].concat()
}

/// The path of a message that is stored in chunks.
fn through_a_record(stored: &Bytes) -> Bytes {
    let mut restored = Bytes::new();
    AmqpFormat.decode_exactly(stored, &mut |record| restored = from_record(record, 0)).unwrap();
    restored
}

#[test]
fn a_message_keeps_its_bytes() {
    let mut rng = Rng::seeded(1);
    for _ in 0..500 {
        let bare = random_bare_message(&mut rng);
        let stored = store(&bare);
        let delivered = render(&stored);
        assert!(delivered.ends_with(&bare) && Sections::parse(&delivered).is_ok(), "{bare:?}");
        assert_eq!(through_a_record(&stored), stored);
    }
}

#[test]
fn an_entry_with_sections_matches_its_golden_bytes() {
    let sent = b"\0\x53\x73\xc0\x04\x01\xa1\x01i\0\x53\x75\xa0\x02hi";
    let sections = b"\0\0\0\x0e\0\x53\x73\xc0\x04\x01\xa1\x01i\0\x53\x75\x50\x02";
    let golden = [&b"\x01\x04"[..], &[0; 14], sections, b"\0\0\0\x04\0\x80\x01i\0\0\0\x02hi"].concat();
    assert_eq!(store(sent), golden);
}

#[test]
fn a_producer_of_another_protocol_cannot_forge_sections() {
    let mut with_user = composite(PROPERTIES, &[Value::Null, Value::Binary(b"root")]);
    with_user.extend_from_slice(b"\0\x53\x75\x50\x02");
    for forged in [&with_user[..], b"\0\x53\x75\x50\x03", b"\0", b""] {
        let message =
            Message { sections: Some(forged), properties: &[0, 0], body: b"hi", ..Message::default() };
        assert_eq!(
            Message::decode(&through_a_record(&message.encode())),
            Some(Message { sections: None, ..message })
        );
    }
}

#[test]
fn corrupted_input_causes_no_panic() {
    let mut rng = Rng::seeded(2);
    for _ in 0..3000 {
        let mut message = BytesMut::new();
        let annotations = Compound::of_entries([(Value::Symbol("x-a"), Value::Long(1))]);
        put_described(&mut message, MESSAGE_ANNOTATIONS, annotations.map());
        message.extend_from_slice(&random_bare_message(&mut rng));
        let mut frames = BytesMut::new();
        put_frame(&mut frames, AMQP_FRAME, 0, TRANSFER, &[Value::UInt(0), Value::UInt(0)], message.len());
        frames.extend_from_slice(&message);
        send(&mut frames, 0, ATTACH, &[Value::String("link"), Value::UInt(1), Value::Bool(true)]);
        for mut bytes in [frames.to_vec(), store(&message).to_vec()] {
            for _ in 0..rng.below(4) {
                let at = rng.below(bytes.len().min(120) as u64) as usize;
                bytes[at] = rng.next_u64() as u8;
            }
            crate::fuzz::run(&bytes);
        }
    }
}
