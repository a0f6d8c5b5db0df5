//! Stored formats, conversion, and parsers under corrupted input.

use crate::entry::{Message, split};
use crate::format::{AmqpFormat, Death, cycle_queues, from_record};
use crate::topology::{Binding, Change, Destination, Exchange, Owner, Queue, Row};
use crate::wire::{Arguments, FRAME_MIN, Output, Properties, Property, Table, Value};
use amq_protocol::protocol::basic::{AMQPMethod, Consume, Publish};
use geminga_broker_rules::format::EntryFormat as _;
use geminga_common::rng::Rng;

fn properties() -> Vec<u8> {
    let mut properties = Properties::default();
    properties.set(Property::Headers, Some(b"\x01nb\xfe\x01aA\0\0\0\x03t\x01V"));
    properties.set(Property::Priority, Some(&[3]));
    properties.set(Property::Expiration, Some(b"50"));
    properties.set(Property::UserId, Some(b"root"));
    properties.encode()
}

#[test]
fn an_entry_matches_its_golden_bytes() {
    let message = Message {
        is_dead_letter: true,
        nth: 2,
        arrival_ms: 3,
        exchange: "e",
        routing_key: "k",
        bcc: None,
        sections: None,
        properties: &[0, 0],
        body: b"hi",
    };
    let with_bcc = Message { bcc: Some(b"V"), ..message };
    let golden = b"\x01\x03\0\0\0\x02\0\0\0\0\0\0\0\x03\x01e\x01k\0\0\0\x01V\0\0\0\x02\0\0\0\0\0\x02hi";
    assert_eq!(messages_of(&with_bcc.encode()).unwrap()[0].1, &golden[..]);
    assert_eq!(Message::decode(golden), Some(with_bcc));
    let golden = b"\x01\x01\0\0\0\x02\0\0\0\0\0\0\0\x03\x01e\x01k\0\0\0\x02\0\0\0\0\0\x02hi";
    assert_eq!((&message.encode()[..], Message::decode(golden)), (&golden[..], Some(message)));
    assert!((0..golden.len()).all(|length| Message::decode(&golden[..length]).is_none()));
    assert_eq!(messages_of(&golden.repeat(2).into()), Some(vec![(2, message.encode()); 2]));
}

#[test]
fn rows_match_their_golden_bytes() {
    let destination = Destination::Queue("q".into());
    let arguments = Arguments(b"\x01aV".into());
    let owner = Some(Owner { process: 1, connection: 2 });
    let rows = [
        (Row::Follower(7), "f\0\0\0\0\0\0\0\x07", r#"{"Follower":7}"#),
        (
            Row::Exchange(Exchange { name: "x".into(), ..Exchange::default() }),
            "ex",
            concat!(
                r#"{"Exchange":{"name":"x","kind":"Direct","durable":false,"auto_delete":false,"#,
                r#""internal":false,"alternate":null}}"#
            ),
        ),
        (
            Row::Queue(Queue { name: "q".into(), owner, ..Queue::default() }),
            "qq",
            concat!(
                r#"{"Queue":{"name":"q","id":0,"durable":false,"auto_delete":false,"home":0,"#,
                r#""owner":{"process":1,"connection":2},"arguments":""}}"#
            ),
        ),
        (
            Row::Binding(Binding { source: "x".into(), destination, key: "k".into(), arguments }),
            "bq\x01x\x01q\x01k\x01aV",
            r#"{"Binding":{"source":"x","destination":{"Queue":"q"},"key":"k","arguments":"AWFW"}}"#,
        ),
    ];
    for (row, key, json) in rows {
        let value = format!("\x01{json}");
        assert_eq!(Row::decode(value.as_bytes()).as_ref(), Some(&row));
        assert_eq!(Change::Add(row).encode(), (key.into(), Some(value.into())));
    }
}

#[test]
fn conversion_keeps_properties_but_cannot_set_the_user_id() {
    let entry =
        Message { exchange: "e", routing_key: "k", properties: &properties(), ..Message::default() }.encode();
    let mut converted = bytes::Bytes::new();
    AmqpFormat.decode(&entry, 1, &mut |record| converted = from_record(record, 0)).unwrap();
    let message = Message::decode(&converted).unwrap();
    let parsed = message.parsed_properties();
    assert_eq!((message.exchange, message.routing_key), ("e", "k"));
    assert_eq!((parsed.priority(), parsed.ttl_ms(), parsed.get(Property::UserId)), (Some(3), Some(50), None));
    let headers = ["n", "a", "amqp.user-id"].map(|name| parsed.headers().text(name).unwrap());
    assert_eq!(headers, ["-2", "[true,null]", "root"]);
}

#[test]
fn a_rejection_ends_a_dead_letter_cycle() {
    let mut payload = Message { properties: &properties(), ..Message::default() }.encode();
    for (queue, reason, cycle) in
        [("a", "expired", "a"), ("b", "maxlen", "ba"), ("c", "rejected", ""), ("a", "expired", "a")]
    {
        let death = Death { queue, reason, now_ms: 0, exchange: "", routing_key: None };
        payload = death.apply(&Message::decode(&payload).unwrap());
        let headers = Message::decode(&payload).unwrap().parsed_properties().headers();
        assert_eq!(cycle_queues(headers).collect::<String>(), cycle);
    }
}

#[test]
fn deep_nesting_is_invalid() {
    let mut table = Vec::new();
    for depth in 0..100 {
        assert_eq!(Table(&table).is_valid(), depth <= 32);
        Value { tag: b'F', bytes: &std::mem::take(&mut table) }.put_named(&mut table, "t");
    }
}

#[test]
fn corrupted_input_causes_no_panic() {
    let mut out = Output::new(FRAME_MIN);
    let mut rng = Rng::seeded(1);
    out.content(1, &properties(), b"body", &bytes::Bytes::new());
    out.basic(1, AMQPMethod::Publish(Publish::default()));
    out.basic(1, AMQPMethod::Consume(Consume::default()));
    for valid in [out.bytes.take(), Message { properties: &properties(), ..Message::default() }.encode()] {
        for _ in 0..3000 {
            let mut bytes = valid.to_vec();
            for _ in 0..rng.below(4) {
                bytes[rng.below(valid.len() as u64) as usize] = rng.next_u64() as u8;
            }
            crate::fuzz::run(&bytes);
        }
    }
}

fn messages_of(entry: &bytes::Bytes) -> Option<Vec<(u32, bytes::Bytes)>> {
    let mut messages = Vec::new();
    split(entry, &mut |nth, message| messages.push((nth, message))).map(|()| messages)
}
