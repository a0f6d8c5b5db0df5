//! Fuzzes Kafka requests and record batches. The first input byte selects which.
//!
//! Checks that nothing panics, and that a request allocates in proportion to its size.

use crate::alloc::bounded;
use geminga_broker_kafka::fuzz;

/// A batch may decompress to far more than its size.
const BATCH_ALLOCATION_MAX: usize = 256 << 20;

/// Decodes one fuzz input.
pub fn run(data: &[u8]) {
    let Some((kind, bytes)) = data.split_first() else { return };
    match kind % 2 {
        0 => bounded((64 << 10) + 256 * data.len(), || fuzz::request(bytes)),
        _ => bounded(BATCH_ALLOCATION_MAX, || fuzz::batch(bytes)),
    }
}

/// Produce, Fetch, Metadata and JoinGroup with empty fields, and a batch of one record.
#[must_use]
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let request = |(key, version, filler): (u8, u8, u8)| {
        let header = [0, 0, key, 0, version, 0, 0, 0, 1, 0, 0];
        (format!("request-{key}-v{version}"), [&header[..], &[filler; 64]].concat())
    };
    let mut seeds = Vec::from([(0, 3, 0), (0, 11, 1), (1, 12, 0), (3, 12, 1), (11, 5, 0)].map(request));
    let record = [16, 0, 0, 0, 2, b'k', 2, b'v', 0];
    seeds.push((
        "batch".to_owned(),
        [&[1][..], &[0; 11], &[58, 0, 0, 0, 0, 2], &[0; 26], &[0xff; 14], &[0, 0, 0, 1], &record].concat(),
    ));
    seeds
}
