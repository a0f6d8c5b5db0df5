//! Fuzzes NSQ commands and their bodies.
//!
//! Checks that nothing panics, and that an input allocates in proportion to its size.

use crate::alloc::bounded;

const SEEDS: &[(&str, &[u8])] = &[
    ("identify", b"IDENTIFY\n\0\0\0\x1c{\"feature_negotiation\":true}AUTH\n\0\0\0\x01s"),
    ("publish", b"PUB t\n\0\0\0\x01aDPUB t 5\n\0\0\0\x01bMPUB t\n\0\0\0\x09\0\0\0\x01\0\0\0\x01c"),
    ("subscribe", b"SUB t c#ephemeral\nRDY 1\nNOP\nCLS\n"),
    ("answer", b"TOUCH 0000000000000001\nREQ 0000000000000001 5\nFIN 0000000000000001\n"),
];

/// Decodes one fuzz input.
pub fn run(data: &[u8]) {
    bounded((256 << 10) + 512 * data.len(), || geminga_broker_nsq::fuzz::run(data));
}

/// Returns small valid inputs.
#[must_use]
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    SEEDS.iter().map(|&(name, bytes)| (name.to_owned(), bytes.to_vec())).collect()
}
