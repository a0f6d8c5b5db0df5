//! Tests of the stored form and of the conversion.

use super::records::{from_record, to_record};
use super::*;
use crate::message::Message;
use geminga_common::rng::Rng;

const GOLDEN: &[u8] =
    b"\x01\x0a\x22\x0a\x01t\x12\x01p\x18\x02\x20\x01\x28\x05\x32\x01c\x38\x09\x40\x01\x4a\x01y\
    \x52\x01r\x5a\x01\xff\x62\x01k\x62\x01v\x12\x0d\x09\x07\0\0\0\0\0\0\0\x10\x04\x18\x03";

fn full() -> Message {
    Message {
        topic: "t".into(),
        payload: "p".into(),
        qos: 2,
        retain: true,
        time_ms: 5,
        client_id: "c".into(),
        expiry_secs: Some(9),
        is_utf8: true,
        content_type: Some("y".into()),
        response_topic: Some("r".into()),
        correlation_data: Some(vec![255].into()),
        user_properties: vec![("k".into(), "v".into())],
        ..Message::default()
    }
}

#[test]
fn an_entry_matches_its_golden_bytes() {
    let once = Once { producer: 7, sequence: 4, settled: 3 };
    assert_eq!(EntryBuilder::of(&full()).seal(Some(once)), GOLDEN);
    assert_eq!(decode(&GOLDEN.into()), Some(full()));
    let summary = Summary::of(GOLDEN).unwrap();
    assert_eq!((summary.once, summary.message.retain, summary.message.time_ms), (once, true, 5));
}

#[test]
fn a_delivery_time_is_a_further_field() {
    const DELAYED: &[u8] = b"\x01\x0a\x06\x0a\x01t\x80\x01\x09";
    let message = Message { topic: "t".into(), deliver_at_ms: 9, ..Message::default() };
    assert_eq!(EntryBuilder::of(&message).seal(None), DELAYED);
    assert_eq!(decode(&DELAYED.into()), Some(message));
}

#[test]
fn mutated_entries_never_panic() {
    let mut rng = Rng::seeded(1);
    (0..GOLDEN.len()).for_each(|length| fuzz(&GOLDEN[..length]));
    for _ in 0..5000 {
        let mut bytes = GOLDEN.to_vec();
        (0..=rng.below(3))
            .for_each(|_| bytes[rng.below(GOLDEN.len() as u64) as usize] = rng.next_u64() as u8);
        fuzz(&bytes);
    }
}

#[test]
fn a_record_keeps_the_fields_but_cannot_retain_or_claim_a_client_id() {
    let mut sent = full();
    let mut received = None;
    sent.user_properties.push(("mqtt.client-id".into(), "other".into()));
    to_record(0, &sent, &mut |record| received = from_record(record, 5));
    let properties = [("k", "v"), ("mqtt.retain", "1"), ("mqtt.client-id", "c")];
    let user_properties = properties.map(|(name, value)| (name.into(), value.into())).into();
    assert_eq!(received, Some(Message { retain: false, client_id: "".into(), user_properties, ..full() }));
}

#[test]
fn a_foreign_batch_keeps_its_indexes_and_drops_what_mqtt_cannot_carry() {
    let mut encoder = Box::new(Encoder { entry: EntryBuilder::empty(), time_ms: 5, deliver_at_ms: 0 });
    for (nth, key) in (0..).zip([None, Some(&b"a/#"[..]), Some(b"\xff"), Some(b"a/b")]) {
        encoder.push(&Record { nth, key, headers: &[("binary", Some(b"\0"))], ..Record::default() });
    }
    let expected = Message { topic: "a/b".into(), qos: 1, time_ms: 5, ..Message::default() };
    let keyless = Message { topic: "$no-key".into(), ..expected.clone() };
    assert_eq!(decode_all(&encoder.finish().unwrap().0), Some(vec![(0, keyless), (3, expected)]));
}
