//! Tests of parsing, checking and repacking batches.

use super::header::{BatchHeader, CONTROL, HEADER_LEN, TRANSACTIONAL};
use super::validate::{Rules, validate};
use super::{BatchError, compression, records};
use crate::format::KafkaFormat;
use bytes::Bytes;
use geminga_broker_rules::format::{EntryFormat as _, Record, Removal};
use geminga_common::rng::Rng;
use kafka_protocol::records::RecordBatchDecoder;

const RECORDS: [Record<'static>; 3] = [
    Record {
        nth: 0,
        key: Some(b"\xff"),
        value: Some(&[7; 200]),
        headers: &[("a", None), ("a", Some(b"1"))],
        time_ms: Some(50),
    },
    Record { nth: 1, key: None, value: Some(b""), headers: &[], time_ms: Some(90) },
    Record { nth: 2, key: Some(b"k"), value: None, headers: &[], time_ms: Some(10) },
];

fn batch(codec: u16, change: impl FnOnce(&mut BatchHeader)) -> Bytes {
    let mut header = BatchHeader { attributes: codec, last_delta: 2, ..BatchHeader::EMPTY };
    let mut body = Vec::new();
    RECORDS.iter().for_each(|record| records::push(&mut header, &mut body, record));
    change(&mut header);
    header.seal(&compression::compress(&header, body).unwrap())
}

fn assert_holds(payload: &Bytes, expected: &[Record<'_>]) {
    let mut rest = expected.iter();
    KafkaFormat.decode(payload, 3, &mut |record| assert_eq!(Some(record), rest.next())).unwrap();
    assert_eq!(rest.len(), 0);
}

#[test]
fn every_codec_round_trips_and_compaction_keeps_the_offsets() {
    for codec in 0..5 {
        let sent = batch(codec, |_| {});
        let checked = validate(&sent, Rules::default(), 1000).unwrap();
        assert_eq!((checked.payload.as_ptr(), checked.messages, checked.max_time_ms), (sent.as_ptr(), 3, 90));
        assert_holds(&sent, &RECORDS);
        assert_holds(
            &KafkaFormat.repack(&sent, 3, &|nth| nth == 1, Removal::Placeholder).unwrap(),
            &RECORDS[1..2],
        );
        assert_eq!(
            validate(&sent, Rules::default(), 100).err(),
            (codec > 0).then_some(BatchError::TooLarge(100))
        );
    }
}

#[test]
fn another_decoder_reads_our_batches() {
    let decoded = RecordBatchDecoder::decode(&mut batch(0, |_| {})).unwrap().records;
    let seen: Vec<_> =
        decoded.iter().map(|it| (it.offset as u32, it.key.as_deref(), Some(it.timestamp as u64))).collect();
    assert_eq!(seen, RECORDS.map(|it| (it.nth, it.key, it.time_ms)));
}

#[test]
fn the_highest_time_is_corrected_or_replaced() {
    let corrected = validate(&batch(0, |it| it.max_time = -1), Rules::default(), 0).unwrap();
    assert_eq!(*corrected.payload, batch(0, |_| {}));
    let stamped = validate(&batch(0, |_| {}), Rules { append_time: Some(5), ..Rules::default() }, 0).unwrap();
    assert_holds(&stamped.payload, &RECORDS.map(|it| Record { time_ms: Some(5), ..it }));
}

#[test]
fn a_header_that_lies_is_refused() {
    let changes: [fn(&mut BatchHeader); 6] = [
        |it| it.last_delta = 9,
        |it| (it.records, it.last_delta) = (2, 1),
        |it| (it.records, it.last_delta) = (4, 3),
        |it| it.attributes = CONTROL,
        |it| it.attributes = TRANSACTIONAL,
        |it| it.producer = 1,
    ];
    let is_invalid = |bytes: Bytes, rules| matches!(validate(&bytes, rules, 0), Err(BatchError::Invalid(_)));
    assert!(changes.into_iter().all(|change| is_invalid(batch(0, change), Rules::default())));
    let good = batch(0, |_| {});
    assert!((0..good.len()).all(|length| is_invalid(good.slice(..length), Rules::default())));
    assert!(is_invalid(good.repeat(2).into(), Rules::default()));
    assert!(is_invalid(good.clone(), Rules { requires_keys: true, ..Rules::default() }));
    let mut flipped = good.to_vec();
    flipped[HEADER_LEN + 20] ^= 1;
    assert_eq!(validate(&flipped.into(), Rules::default(), 0).err(), Some(BatchError::Checksum));
}

#[test]
fn a_changed_batch_is_refused_or_readable() {
    let mut rng = Rng::seeded(1);
    for original in (0..5).map(|codec| batch(codec, |_| {})) {
        for _ in 0..2000 {
            let mut bytes = original.to_vec();
            bytes[rng.below(original.len() as u64) as usize] = rng.next_u64() as u8;
            crate::fuzz::batch(&bytes);
        }
    }
}
