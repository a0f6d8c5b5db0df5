//! The codec against prost, against fixed bytes, and against malformed input.

use super::{decode, encode};
use crate::header::{Caller, Header, Kind};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, PartialEq, Serialize, Deserialize, prost::Message)]
struct Both {
    #[prost(uint64, tag = "1")]
    count: u64,
    #[prost(sint64, optional, tag = "2")]
    delta: Option<i64>,
    #[prost(string, repeated, tag = "3")]
    names: Vec<String>,
    #[prost(btree_map = "string, bool", tag = "4")]
    flags: BTreeMap<String, bool>,
    #[prost(double, tag = "5")]
    rate: f64,
    #[prost(message, repeated, tag = "6")]
    children: Vec<Both>,
}

#[derive(PartialEq, Debug, Serialize, Deserialize)]
enum Choice {
    Unit,
    Value(Option<u8>),
    Pair(bool, i8),
    Named { list: Vec<u8> },
}

type Nested = (Vec<Option<Vec<i16>>>, Option<Option<()>>, Result<BTreeMap<u8, Vec<u8>>, (char, String)>);

fn bytes(value: &impl Serialize) -> Vec<u8> {
    let mut out = Vec::new();
    encode(1, value, &mut out);
    out
}

#[test]
fn fields_and_variants_have_fixed_numbers() {
    let cases: [(_, &[u8]); 4] = [
        (Choice::Unit, b"\x0a\x02\x0a\x00"),
        (Choice::Value(Some(7)), b"\x0a\x04\x12\x02\x08\x07"),
        (Choice::Pair(true, -2), b"\x0a\x06\x1a\x04\x08\x01\x10\x03"),
        (Choice::Named { list: vec![1, 2] }, b"\x0a\x06\x22\x04\x08\x01\x08\x02"),
    ];
    for (value, mut golden) in cases {
        assert_eq!(bytes(&value), golden);
        assert_eq!(decode(1, &mut golden), Some(value));
    }
    let caller = Some(Caller { role: Some("r".into()), proxy: None, client: "c".into() });
    let header = Header { kind: Kind::HalfMessages, caller, stream: (5, 6), resumes: true };
    let golden =
        b"\x0a\x14\x0a\x02\x7a\0\x12\x06\x0a\x01r\x1a\x01c\x1a\x04\x08\x05\x10\x06\x20\x01\x12\0\x1a\x01b";
    assert_eq!(crate::node::opening(&header, &(), b"b"), golden[..]);
}

#[test]
fn fields_can_be_added_but_an_unknown_variant_is_refused() {
    assert_eq!(decode(1, &mut &bytes(&(7u8, "new"))[..]), Some((7u8,)));
    assert_eq!(decode(1, &mut &bytes(&(7u8,))[..]), Some((7u8, None::<u8>, false, Choice::Unit)));
    assert_eq!(decode::<Choice>(1, &mut &bytes(&Kind::Lease)[..]), None);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn prost_agrees(count: u64, delta: Option<i64>, names: Vec<String>, flags: BTreeMap<String, bool>, rate: f64) {
        let mut value = Both { count, delta, names, flags, rate, children: Vec::new() };
        value.children = vec![Both::default(), value.clone()];
        prop_assert_eq!(&<Both as prost::Message>::decode_length_delimited(&bytes(&value)[1..]).unwrap(), &value);
        let mut theirs = Vec::new();
        prost::encoding::message::encode(1, &value, &mut theirs);
        prop_assert_eq!(decode(1, &mut &theirs[..]), Some(value));
    }

    #[test]
    fn a_value_round_trips_unless_it_is_cut_and_corruption_never_panics(value: Nested, at: usize, byte: u8) {
        let mut bytes = bytes(&value);
        let at = at % bytes.len();
        prop_assert_eq!(decode(1, &mut &bytes[..]), Some(value));
        prop_assert_eq!(decode::<Nested>(1, &mut &bytes[..at]), None);
        bytes[at] = byte;
        decode::<Nested>(1, &mut &bytes[..]);
    }
}
