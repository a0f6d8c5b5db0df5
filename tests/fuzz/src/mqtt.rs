//! Fuzzes MQTT packets, WebSocket frames and stored entries.
//!
//! Checks that nothing panics, and that an input allocates in proportion to its size.

use crate::alloc::bounded;

const SEEDS: &[(&str, &[u8])] = &[
    ("connect-v3", b"\x10\x19\0\x04MQTT\x04\xce\0\x09\0\x01c\0\x01t\0\x01w\0\x01u\0\x01p"),
    ("connect-v5", b"\x10\x11\0\x04MQTT\x05\x02\0\x09\x03\x21\0\x01\0\x01c"),
    ("publish", b"\x34\x11\0\x01t\0\x01\x0a#\0\x01\x26\0\x01k\0\x01vpb\x02\0\x01"),
    ("subscribe", b"\x82\x14\0\x01\x02\x0b\x01\0\x0c$share/g/+/#\x01"),
    ("websocket", b"\x82\x82\0\0\0\0\xc0\0\x89\x80\0\0\0\0"),
    ("entry", b"\x01\x0a\x0a\x0a\x01t\x12\x01p\x18\x02\x20\x01"),
];

/// Decodes one fuzz input.
pub fn run(data: &[u8]) {
    bounded((256 << 10) + 512 * data.len(), || geminga_broker_mqtt::fuzz::run(data));
}

/// Returns small valid inputs.
#[must_use]
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    SEEDS.iter().map(|&(name, bytes)| (name.to_owned(), bytes.to_vec())).collect()
}
