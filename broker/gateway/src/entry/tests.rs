//! Entries and receipts.

use crate::testing::{batch, message};
use crate::{Message, PublishOptions, Receipt, decode, encode};
use bytes::BytesMut;
use geminga_proto::compression::compress;
use geminga_proto::payload::{encode_payload, parse_payload};
use geminga_proto::pulsar::{CompressionType, MessageMetadata};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use prost::Message as _;

#[test]
fn the_stored_form_of_a_sequence_is_stable() {
    let options = PublishOptions { sequence: Some((7, 3)), ..PublishOptions::default() };
    let entry = encode(&[Message { properties: Vec::new(), ..message("m") }], options, 5).unwrap();
    assert_eq!(&entry.payload[10..], b"\x0a\x13geminga-sequenced-7\x10\x03\x18\x05\x48\x01m");
}

#[test]
fn the_form_of_a_receipt_is_stable() {
    let bytes = |nth, size| [0, 1, 0, 2, nth, size, 5, 6].map(u32::to_be_bytes).concat();
    let receipt = Receipt::from_bytes(&bytes(3, 4)).unwrap();
    assert_eq!(
        (receipt.id.0.to_string(), receipt.id.1, receipt.partition, receipt.attempt),
        ("1:2".into(), 3, 5, 6)
    );
    assert_eq!(receipt.to_bytes()[..], bytes(3, 4));
    for invalid in [bytes(4, 4), bytes(0, u32::MAX), Vec::new()] {
        assert_eq!(Receipt::from_bytes(&invalid), None);
    }
}

#[test]
fn a_compressed_batch_is_decoded() {
    let entry = encode(&batch("k:a+b"), PublishOptions::default(), 0).unwrap();
    let parts = parse_payload(entry.payload.into_bytes()).unwrap();
    let mut out = BytesMut::new();
    let mut metadata = MessageMetadata::decode(parts.metadata()).unwrap();
    metadata.set_compression(CompressionType::Zstd);
    encode_payload(&metadata, &compress(CompressionType::Zstd as i32, parts.payload()).unwrap(), &mut out);
    assert_eq!(decode(&out.freeze()), Ok(batch("k:a+b")));
}

fn any_message() -> impl Strategy<Value = Message> {
    let properties = prop::collection::vec(any::<(String, String)>(), 0..3);
    (any::<(Option<String>, Vec<u8>)>(), properties, prop::option::of(1u64..)).prop_map(
        |((key, body), properties, event_ms)| Message {
            key,
            properties,
            event_ms,
            deliver_at_ms: Some(9),
            payload: body.into(),
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn entries_round_trip_and_corrupt_ones_do_not_panic(
        messages in prop::collection::vec(any_message(), 1..4),
        at: prop::sample::Index,
        byte: u8,
    ) {
        let entry = encode(&messages, PublishOptions::default(), 1).unwrap().payload;
        prop_assert_eq!(decode(&entry), Ok(messages));
        let mut corrupt = entry.to_vec();
        *at.get_mut(&mut corrupt) = byte;
        let _either_way = decode(&corrupt.into());
    }
}
