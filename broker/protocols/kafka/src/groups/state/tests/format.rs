//! The stored format, and the parsers on corrupt input.

use super::harness::{Harness, beat, join};
use crate::groups::state::rows::{self, *};
use crate::groups::state::{group, payload};
use geminga_common::ids::TransactionId;
use geminga_common::rng::Rng;
use std::fmt::Debug;
use std::time::Duration;

fn assert_golden<T: prost::Message + Default + PartialEq + Debug>(row: T, hex: &str) {
    let bytes = rows::encode(&row);
    assert_eq!(bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>(), hex.replace(' ', ""));
    assert_eq!(rows::decode(&bytes), Some(row));
    assert_eq!(rows::decode::<T>(&[&[2], &bytes[1..]].concat()), None);
}

#[test]
fn keys_match_their_golden_bytes() {
    let partition = ("t".to_owned(), 7);
    let id = TransactionId { coordinator: 1, number: 2 };
    for (key, golden) in [
        (Key::Group, "\0\x01g\0"),
        (Key::Member("m"), "\0\x01g\x01m"),
        (Key::StaticMember("i"), "\0\x01g\x02i"),
        (Key::Configs, "\0\x01g\x05"),
        (Key::SharedTopic("t"), "\0\x01g\x06t"),
        (Key::Feed, "\0\x01g\x07"),
        (Key::offset(None, &partition), "\0\x01g\x03\0\0\0\x07t"),
        (Key::offset(Some(id), &partition), "\0\x01g\x04\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\0\0\x07t"),
    ] {
        assert_eq!(key.encode("g"), golden);
        assert_eq!(Key::decode(golden.as_bytes()), Some(("g", key)));
    }
}

#[test]
fn values_match_their_golden_bytes() {
    let protocol_type = "a".into();
    let protocol = "b".into();
    let leader = "c".into();
    let group = GroupRow {
        is_share: false,
        uses_consumer_protocol: true,
        epoch: 2,
        written_ms: 3,
        protocol_type,
        protocol,
        leader,
        is_stable: true,
    };
    assert_golden(group, "01 0801 1002 1803 220161 2a0162 320163 3801");
    let offset = OffsetRow {
        is_mirrored: false,
        topic_id: "a".into(),
        offset: 2,
        leader_epoch: -1,
        metadata: "b".into(),
        commit_ms: 5,
        sequence: 6,
        retention_ms: Some(7),
    };
    assert_golden(offset, "01 0a0161 1002 1801 220162 2805 3006 3807");
    let classic = ClassicRow {
        converted: None,
        identity: Identity {
            id: "a".into(),
            instance_id: Some("b".into()),
            client_id: "c".into(),
            host: "d".into(),
        },
        session_timeout_ms: 2,
        rebalance_timeout_ms: 3,
        protocols: vec![Protocol { name: "e".into(), metadata: "f".into() }],
        assignment: "g".into(),
    };
    assert_golden(classic, "01 0a0c0a01611201621a0163220164 1002 1803 22060a0165120166 2a0167");
    let subscription = Subscription { names: vec!["a".into()], regex: "b".into(), role: "c".into() };
    let consumer = ConsumerRow {
        identity: Identity::default(),
        settings: Settings {
            subscription,
            rebalance_timeout_ms: 2,
            assignor: Some("d".into()),
            rack: Some("e".into()),
        },
        epochs: Epochs { current: 3, previous: 2, oldest_for_commit: 1 },
        topics: vec![TopicSize { id: "f".into(), partitions: 2 }],
        assigned: vec![TopicPartitions { id: "f".into(), partitions: vec![0] }],
        revoking: vec![TopicPartitions { id: "f".into(), partitions: vec![1] }],
    };
    assert_golden(
        consumer,
        "01 0a00 12130a090a01611201621a016310021a0164220165 1a06080310021801 22050a01661002 \
         2a060a0166120100 32060a0166120101",
    );
}

#[test]
fn corrupt_rows_and_payloads_do_not_panic() {
    let assignment = b"\0\x03\0\0\0\x01\0\x01t\0\0\0\x02\0\0\0\x04\0\0\0\x05";
    assert_eq!(payload::assigned_partitions(assignment), Some(vec![("t", vec![4, 5])]));
    assert!((0..assignment.len()).all(|end| payload::assigned_partitions(&assignment[..end]).is_none()));
    let mut classic = Harness::default();
    let mut consumer = Harness::default();
    let mut rng = Rng::seeded(1);
    classic.join(join("a")).unwrap();
    consumer.send(beat("a", 0, &[])).unwrap();
    let mut corrupt = |bytes: &[u8]| -> bytes::Bytes {
        bytes.iter().map(|byte| if rng.below(30) == 0 { rng.next_u64() as u8 } else { *byte }).collect()
    };
    for h in [&classic, &consumer].repeat(1000) {
        payload::assigned_partitions(&corrupt(assignment));
        payload::subscribed_topics(&corrupt(assignment));
        group::load(
            &h.rows().iter().map(|(key, value)| (corrupt(key), corrupt(value))).collect(),
            Duration::ZERO,
        );
    }
}
