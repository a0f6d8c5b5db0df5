//! Fuzzes the frames of both versions of AMQP, field tables and stored entries.
//!
//! Checks that nothing panics, and that an input allocates in proportion to its size.

use crate::alloc::bounded;

const SEEDS: &[(&str, &[u8])] = &[
    ("start-ok", b"\x01\0\0\0\0\0\x1c\0\x0a\0\x0b\0\0\0\0\x05PLAIN\0\0\0\x04\0u\0p\x05en_US\xce"),
    (
        "declare",
        b"\x01\0\x01\0\0\0/\0\x32\0\x0a\0\0\x01q\0\0\0\0\x22\x0cx-max-lengthI\0\0\0\x05\x01lA\0\0\0\x09F\0\
        \0\0\x04\x01tt\x01\xce",
    ),
    (
        "publish",
        b"\x01\0\x01\0\0\0\x0a\0\x3c\0\x28\0\0\0\x01q\0\xce\x02\0\x01\0\0\0\x1b\0\x3c\0\0\0\0\0\0\0\0\0\
        \x01\x28\0\0\0\0\x08\x01kS\0\0\0\x01v\x01\xce\x03\0\x01\0\0\0\x01p\xce",
    ),
    (
        "transfer",
        b"\0\0\0\x30\x02\0\0\0\0\x53\x14\xc0\x03\x02\x43\x43\0\x53\x72\xc1\x07\x02\xa3\x03x-a\x41\
        \0\x53\x73\xc0\x04\x01\xa1\x01i\0\x53\x77\xe0\x06\x01\x71\0\0\0\x01",
    ),
];

/// Decodes one fuzz input.
pub fn run(data: &[u8]) {
    bounded((256 << 10) + 512 * data.len(), || geminga_broker_amqp::fuzz::run(data));
}

/// Returns small valid inputs.
#[must_use]
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    SEEDS.iter().map(|&(name, bytes)| (name.to_owned(), bytes.to_vec())).collect()
}
