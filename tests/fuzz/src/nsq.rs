//! Fuzzes NSQ commands, their bodies and compressed streams.
//!
//! Checks that nothing panics, and that an input allocates in proportion to its size.

use crate::alloc::bounded;

const SEEDS: &[(&str, &[u8])] = &[
    ("identify", b"  V2IDENTIFY\n\0\0\0\x1c{\"feature_negotiation\":true}AUTH\n\0\0\0\x01s"),
    ("publish", b"  V2PUB t\n\0\0\0\x01aDPUB t 5\n\0\0\0\x01bMPUB t\n\0\0\0\x09\0\0\0\x01\0\0\0\x01c"),
    ("subscribe", b"  V2SUB t c#ephemeral\nRDY 1\nNOP\nCLS\n"),
    ("answer", b"  V2TOUCH 0000000000000001\nREQ 0000000000000001 5\nFIN 0000000000000001\n"),
];

/// Decodes one fuzz input.
pub fn run(data: &[u8]) {
    // DEFLATE has a large state, and expands its input up to 1032 times into a buffer that doubles.
    bounded((4 << 20) + 4096 * data.len(), || geminga_broker_nsq::fuzz::run(data));
}

/// Returns small valid inputs.
#[must_use]
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    SEEDS.iter().map(|&(name, bytes)| (name.to_owned(), bytes.to_vec())).collect()
}
