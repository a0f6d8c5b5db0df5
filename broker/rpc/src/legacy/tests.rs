//! The bytes that release 0.2 sends and expects.

use super::{Layout, opening, parse_opening};
use crate::header::{Caller, Header, Kind};
use crate::message::{Format, Wire, WithBody};
use crate::remote::{put_frame, take_frame};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::Value;

const FRAMES: [(Layout, &str, &str, &[u8]); 11] = [
    (Layout::Plain, "7", "", b"\0\0\0\x017"),
    (Layout::Line, "7", "b\n", b"\0\0\0\x047\nb\n"),
    (Layout::Lease, "7", "b", b"\0\0\0\x077\n\0\0\0\x01b"),
    (Layout::Gateway, "77", "b", b"\0\0\0\x02\0\0\0\x0177b"),
    (Layout::Unframed, "{}", "", b"{}"),
    (Layout::Append, "[1,[2,3]]", "b", b"\0\0\0\x15\0\0\0\0\0\0\0\x01\0\0\0\x02\0\0\0\0\0\0\0\x03b"),
    (Layout::Outcome, r#"[1,{"Ok":0}]"#, "", b"\0\0\0\x08\0\0\0\0\0\0\0\x01"),
    (Layout::Outcome, r#"[1,{"Err":"E"}]"#, "", b"\0\0\0\x0b\0\0\0\0\0\0\0\x01\"E\""),
    (Layout::Position, "[2,3]", "", b"\0\0\0\x0c\0\0\0\x02\0\0\0\0\0\0\0\x03"),
    (Layout::Group, r#"{"Joined":151}"#, "", b"\0\0\0\x01\x97"),
    (Layout::Group, r#"{"Message":[2,3]}"#, "b", b"\0\0\0\x0d\0\0\0\x02\0\0\0\0\0\0\0\x03b"),
];

fn parse(layout: Layout, bytes: &[u8]) -> Option<WithBody<Value>> {
    Wire::parse(Format(Some(layout)), take_frame(Format(Some(layout)), &mut bytes.into())?)
}

#[test]
fn frames_are_those_of_the_release() {
    for (layout, json, body, golden) in FRAMES {
        let mut message = parse(layout, golden).unwrap();
        let format = Format(Some(layout));
        let mut out = vec![9];
        assert_eq!((&*message.0.to_string(), &*message.1), (json, body.as_bytes()));
        put_frame(format, &mut out, |out| message.put(format, out));
        assert_eq!(&out[1..], golden);
        assert!((0..golden.len()).all(|length| parse(layout, &golden[..length]).is_none()));
    }
    for layout in [Layout::Line, Layout::Gateway] {
        assert_eq!(take_frame(Format(Some(layout)), &mut layout.keepalive().0.into()).unwrap(), "");
    }
}

#[test]
fn openings_are_those_of_the_release() {
    let caller = Caller { role: Some("r".into()), proxy: None, client: "c".into() };
    for (kind, body, golden) in [
        (Kind::Control, "", "{}"),
        (Kind::Quota, "", "{}"),
        (Kind::Transaction, "", "T{}"),
        (Kind::Table, "S{}\nb", "S{}\nb"),
        (Kind::Admin, "b", "{\"caller\":CALLER}\nb"),
        (Kind::Gateway, "", "[CALLER,{}]"),
        (Kind::MqttClient, "", "\x01client"),
        (Kind::MqttGroup, "", "\x01group"),
        (Kind::MqttAppends, "", "\x02{\"Appends\":{}}"),
        (Kind::MqttRequests, "", "\x02{\"Requests\":{}}"),
        (Kind::AmqpTopology, "", "\x03{}"),
        (Kind::Queue, "", "\x04{}"),
        (Kind::Lease, "", "\x05{}"),
        (Kind::NsqNode, "", "\x06"),
        (Kind::HalfMessages, "", "\x07"),
    ] {
        let header = Header::new(kind, Some(caller.clone()));
        let (service, frame) = opening(&header, &serde_json::json!({}), body.as_bytes());
        assert_eq!(frame, golden.replace("CALLER", &serde_json::json!(caller).to_string()));
        let (parsed, rest) = parse_opening(service, &frame).unwrap();
        assert_eq!((parsed.kind, parsed.caller), (kind, golden.contains("CALLER").then(|| caller.clone())));
        assert_eq!(Format(Some(Layout::Line)).decode::<Value>(rest).unwrap().1, body);
        assert!(parse_opening(service, &crate::node::opening(&header, &(), b"")).is_none());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_corrupt_frame_yields_no_more_than_its_bytes(at: usize, byte in 0u8..32) {
        for (layout, .., golden) in FRAMES {
            let mut bytes = golden.to_vec();
            bytes[at % golden.len()] = byte;
            prop_assert!(parse(layout, &bytes).is_none_or(|it| it.1.len() < bytes.len()));
        }
    }
}
