//! Malformed and oversized packets.

use super::client::Broker;
use crate::wire::Deframer;
use bytes::BytesMut;
use geminga_common::rng::Rng;
use tokio::io::AsyncReadExt as _;

/// First packets, with all that the server answers.
const CONNECTS: &[(&[u8], &[u8])] = &[
    (b"\xC0\0", b""),
    (b"\x10\xff\xff\xff\xff", b""),
    (b"\x10\xff\xff\x04\0\x04MQTT\x05", b"\x20\x03\0\x95\0"),
    (b"\x10\x0c\0\x04MQTT\x06\x02\0\0\0\0", b"\x20\x02\0\x01"),
    (b"\x10\x0c\0\x04MQTT\x04\0\0\0\0\0", b"\x20\x02\0\x02"),
    (b"\x10\x0f\0\x06MQIsdp\x03\x02\0\0\0\x01a", b"\x20\x02\0\x04"),
    (b"\x10\x11\0\x04MQTT\x05\x02\0\0\x04\x15\0\x01m\0\0", b"\x20\x03\0\x8C\0"),
    (b"\x10\x13\0\x04MQTT\x05\x06\0\0\0\0\0\0\0\x01#\0\0", b"\x20\x03\0\x90\0"),
    (b"\x10\x11\0\x04MQTT\x04\x06\0\0\0\0\0\x01#\0\0", b"\x20\x02\0\x05"),
    (b"\x10\xff\xff\x04\0\x04MQTT\x04", b"\x20\x02\0\x05"),
];

/// Later packets, with the reason code of the answer.
const PACKETS: &[(&[u8], u8)] = &[
    (b"\xC0\x01\0", 0x81),
    (b"\x36\x06\0\x01a\0\x01\0", 0x81),
    (b"\x30\x0a\0\x01a\x06\x26\0\x01\0\0\0", 0x81),
    (b"\x30\x06\0\0\x03\x23\0\x01", 0x82),
    (b"\xE0\x07\0\x05\x11\0\0\0\x01", 0x82),
    (b"\x82\x08\0\x01\0\0\x02a#\0", 0x8F),
    (b"\x30\x04\0\x01+\0", 0x90),
    (b"\x30\x07\0\x01a\x03\x23\0\x41", 0x94),
    (b"\x30\xff\xff\xff\x7f", 0x95),
    (b"\x32\x09\0\x01a\0\x01\x02\x01\x01\xff", 0x99),
    (b"\x32\x0b\0\x01a\0\x01\x05\x02\0\0\0\0", 0),
];

/// A fragmented message `abcdef` around a ping `p`.
const FRAMES: &[u8] = b"\x02\x85\x20\0\0\0AbcdE\x89\x81\0\0\0\0p\x80\x81\0\0\0\0f";

#[tokio::test]
async fn bad_packets_get_their_reason_codes() {
    let broker = Broker::start().await;
    for (packet, expected) in CONNECTS {
        let mut client = broker.dial().await;
        let mut answer = Vec::new();
        client.send(packet).await;
        client.socket.read_to_end(&mut answer).await.unwrap();
        assert_eq!(answer, *expected, "{packet:x?}");
    }
    for (packet, code) in PACKETS {
        let mut client = broker.connect("c").await;
        client.send(packet).await;
        assert_eq!(client.code().await, *code, "{packet:x?}");
    }
}

#[test]
fn frames_may_be_split_anywhere() {
    for size in 1..=FRAMES.len() {
        let mut deframer = Deframer::default();
        let mut out = BytesMut::new();
        let mut pings = Vec::new();
        for part in FRAMES.to_vec().chunks_mut(size) {
            deframer.feed(part, &mut out, |ping| pings.push(ping)).unwrap();
        }
        assert!(out == "abcdef" && pings == [b"p"], "{size}");
    }
}

#[test]
fn mutated_input_never_panics() {
    let mut rng = Rng::seeded(39);
    for seed in CONNECTS.iter().map(|it| it.0).chain(PACKETS.iter().map(|it| it.0)).chain([FRAMES]) {
        for _ in 0..2000 {
            let mut bytes = seed.repeat(2);
            for _ in 0..=rng.below(3) {
                bytes[rng.below(seed.len() as u64) as usize] = rng.below(256) as u8 >> rng.below(6);
            }
            crate::fuzz::run(&bytes);
        }
    }
}
