//! The stored form of a subscription's redelivery counts, an attachment of its cursor.
//!
//! It is the version byte 1 and a protobuf message whose field 1 has three packed varints for each entry: ledger
//! id, entry id and count. Counts of entries that were acknowledged later are harmless.

use bytes::Bytes;
use geminga_common::ids::{EntryId, LedgerId, Position};
use prost::Message;

/// Only the counts of this many of the oldest entries are stored.
const STORED_MAX: usize = 10_000;

#[derive(Message)]
struct Stored {
    #[prost(uint64, repeated, tag = "1")]
    numbers: Vec<u64>,
}

pub(super) fn encode(counts: impl Iterator<Item = (Position, u32)>) -> Bytes {
    let numbers =
        counts.take(STORED_MAX).flat_map(|(at, count)| [at.ledger.0, at.entry.0, count.into()]).collect();
    [&[1][..], &Stored { numbers }.encode_to_vec()].concat().into()
}

/// Counts that cannot be decoded start again at 0.
pub(super) fn decode(bytes: &[u8]) -> Vec<(Position, u32)> {
    let stored = bytes.strip_prefix(&[1]).and_then(|bytes| Stored::decode(bytes).ok()).unwrap_or_default();
    let entry = |[ledger, entry, count]: &[u64; 3]| {
        (Position::new(LedgerId(*ledger), EntryId(*entry)), *count as u32)
    };
    stored.numbers.as_chunks().0.iter().map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_stable() {
        let counts = [(Position::new(LedgerId(3), EntryId(4)), 2)];
        assert_eq!(encode(counts.into_iter()), [1, 10, 3, 3, 4, 2][..]);
        assert_eq!(decode(&[1, 10, 3, 3, 4, 2]), counts);
        assert_eq!(decode(&[1, 10, 9, 3]), []);
    }
}
