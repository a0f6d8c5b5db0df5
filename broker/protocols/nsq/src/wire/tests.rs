//! Tests of the parsers and encoders.

use super::*;
use crate::error::Code;
use crate::fuzz;
use bytes::BytesMut;
use geminga_common::rng::Rng;
use std::io::{Read as _, Write as _};

const SESSION: &[u8] = b"  V2IDENTIFY\n\0\0\0\x02{}AUTH\n\0\0\0\x01sPUB t\r\n\0\0\0\x01\nDPUB t 5\n\0\0\0\x01d\
    MPUB t\n\0\0\0\x0f\0\0\0\x02\0\0\0\x01a\0\0\0\x02bcSUB t c#ephemeral\nRDY\nRDY 2500\nFIN 0001000000000002\n\
    REQ 0001000000000002 99999999\nTOUCH 0001000000000002\nNOP\nCLS\n";

fn decode(bytes: &[u8]) -> Result<Vec<Command>, Code> {
    let mut decoder = Decoder::new(100);
    let mut input = BytesMut::from(bytes);
    std::iter::from_fn(|| decoder.next(&mut input).map_err(|error| error.code).transpose()).collect()
}

fn compress(compression: Compression, plain: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    Codec::new(compression).encode(plain, &mut out).unwrap();
    out
}

#[test]
fn every_command_is_parsed() {
    let commands = decode(SESSION).unwrap();
    assert_eq!(commands.len(), 13);
    assert!(matches!(&commands[4], Command::Publish(publish) if publish.bodies == ["a", "bc"]));
    assert_eq!(commands[6..8], [Command::Ready(1), Command::Ready(2500)]);
    assert_eq!(commands[9], Command::Answer(MessageId::new(1, 2), Verdict::Requeue(DELAY_MAX)));
}

#[test]
fn a_publish_does_not_depend_on_the_previous_one() {
    let lines = ["PUB t\n", "PUB t\r\n", "PUB tt\n", "PUB t x\n", "DPUB t 5\n"];
    let commands =
        |lines: &[&str]| decode(format!("  V2{}\0\0\0\x01b", lines.join("\0\0\0\x01b")).as_bytes()).unwrap();
    for first in lines {
        for second in lines {
            assert_eq!(commands(&[first, second])[1..], commands(&[second]), "{first:?} {second:?}");
        }
    }
}

#[test]
fn limits_apply_before_the_body_arrives() {
    for (bytes, code) in [
        (&b"PUB t\n\0\0\0\x65"[..], Code::BAD_MESSAGE),
        (b"AUTH\n\0\0\x40\x01", Code::BAD_BODY),
        (b"MPUB t\n\0\0\0\x09\0\x01\0\x01", Code::BAD_BODY),
        (b"MPUB t\n\0\0\0\x09\0\0\0\x02\0\0\0\x01a\0\0\0\x60", Code::BAD_BODY),
        (&[b'x'; 1024], Code::INVALID),
    ] {
        assert_eq!(decode(&[b"  V2", bytes].concat()), Err(code));
    }
}

#[test]
fn a_message_frame_has_time_attempts_and_id() {
    let mut frames = Frames::default();
    frames.message(MessageId::new(10, 255), 1, 70_000, &"x".into());
    assert_eq!(&frames.0.take()[..], b"\0\0\0\x1f\0\0\0\x02\0\0\0\0\0\x0f\x42\x40\xff\xff000a0000000000ffx");
}

#[test]
fn zero_and_null_select_the_defaults_and_features_need_negotiation() {
    let body = br#"{"msg_timeout":0,"heartbeat_interval":null,"tls_v1":true,"snappy":true,"other":[]}"#;
    assert_eq!(Settings::parse(body, true), Ok(Settings::default()));
}

#[test]
fn snappy_agrees_with_the_library_and_checks_its_checksum() {
    let plain = SESSION.repeat(1000);
    let mut read = Vec::new();
    snap::read::FrameDecoder::new(&*compress(Compression::Snappy, &plain)).read_to_end(&mut read).unwrap();
    assert_eq!(read, plain);

    let mut encoder = snap::write::FrameEncoder::new(Vec::new());
    encoder.write_all(&plain).unwrap();
    let mut input = BytesMut::from(&*encoder.into_inner().unwrap());
    let mut out = BytesMut::new();
    let mut codec = Codec::new(Compression::Snappy);
    while codec.decode(&mut input, &mut out).unwrap() {}
    assert_eq!(out, plain);
    assert!(codec.decode(&mut BytesMut::from(&b"\x01\x05\0\0\0\0\0\0x"[..]), &mut out).is_err());
}

#[test]
fn input_expands_in_small_steps() {
    for compression in [Compression::Snappy, Compression::Deflate(6)] {
        let mut input = BytesMut::from(&*compress(compression, &vec![0; 1 << 20]));
        let mut codec = Codec::new(compression);
        let mut out = BytesMut::new();
        let mut total = 0;
        while codec.decode(&mut input, &mut out).unwrap() {
            assert!(out.len() <= 1 << 16);
            total += out.split().len();
        }
        assert_eq!(total, 1 << 20);
    }
}

#[test]
fn corrupt_input_is_parsed_alike_however_it_is_split() {
    let mut rng = Rng::seeded(1);
    let long = SESSION.repeat(4);
    let seeds = [compress(Compression::Snappy, &long), compress(Compression::Deflate(6), &long), long];
    for seed in seeds.iter().cycle().take(1500) {
        let mut bytes = seed.clone();
        for _ in 0..rng.below(5) {
            bytes[rng.below(seed.len() as u64) as usize] = rng.next_u64() as u8;
        }
        fuzz::run(&bytes);
    }
    for size in [0, 32_760, 70_000, 300_000] {
        fuzz::run(&(0..size).map(|_| rng.next_u64() as u8).collect::<Vec<_>>());
    }
}
