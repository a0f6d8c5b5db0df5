//! Fuzzes the frames of RocketMQ's Remoting protocol, and the messages in them.
//!
//! Checks that nothing panics, that frames round-trip, and that an input allocates in proportion to its size.

use crate::alloc::bounded;

const HEADERS: &[(&str, u8, &[u8])] = &[
    ("json", 0, br#"{"code":310,"extFields":{"f":0,"i":"KEYS\u0001k\u0002a\u0001b"},"flag":0,"opaque":1}"#),
    ("compressed", 0, br#"{"code":310,"extFields":{"f":"769"}}"#),
    ("binary", 1, b"\x01\x40\0\x02\x01\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\x08\0\x01f\0\0\0\x010"),
];
const BATCH: &[u8] = b"\0\0\0\x1a\0\0\0\0\0\0\0\0\0\0\0\x07\0\0\0\x01x\0\x03a\x01b";
const ZLIB: &[u8] = b"\x78\x9c\xab\0\0\0\x79\0\x79";

/// Decodes one fuzz input.
pub fn run(data: &[u8]) {
    // An LZ4 frame may declare blocks of 4 MiB, and its decoder holds three of them.
    bounded((16 << 20) + 4096 * data.len(), || geminga_broker_rocketmq::fuzz::run(data));
}

/// Returns small valid inputs.
#[must_use]
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let frame = |&(name, form, header): &(&str, u8, &[u8])| {
        let body = if name == "compressed" { ZLIB } else { BATCH };
        let prefix = [0, 0, 0, (4 + header.len() + body.len()) as u8, form, 0, 0, header.len() as u8];
        (name.to_owned(), [&prefix, header, body].concat())
    };
    HEADERS.iter().map(frame).collect()
}
