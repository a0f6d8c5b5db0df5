//! Stores a large cursor log entry as consecutive parts that every bookie accepts.
//!
//! | size | field of a part |
//! |---|---|
//! | 1 | version, 2 |
//! | varint | size of the whole entry |
//! | varint | offset of this part |
//! | … | bytes |
//!
//! The ledger entry has the checksum. An entry takes effect with its last part, so the parts that a crash leaves at
//! the end of a ledger are ignored.

use crate::codec::{DecodeError, Reader, put_varint};
use crate::cursor::record::PACKED_MAX;
use bytes::Bytes;

const VERSION: u8 = 2;

/// Replaces large entries by their parts.
pub(super) fn split(entries: Vec<Bytes>) -> Vec<Bytes> {
    let fits = |entry: &Bytes| entry.len() <= PACKED_MAX;
    if entries.iter().all(fits) {
        return entries;
    }
    let mut stored = Vec::new();
    for entry in entries {
        if fits(&entry) {
            stored.push(entry);
            continue;
        }
        for (nth, bytes) in entry.chunks(PACKED_MAX).enumerate() {
            let mut part = vec![VERSION];
            put_varint(&mut part, entry.len() as u64);
            put_varint(&mut part, (nth * PACKED_MAX) as u64);
            part.extend_from_slice(bytes);
            stored.push(part.into());
        }
    }
    stored
}

/// Joins the parts among the consecutive entries of one ledger.
#[derive(Default)]
pub(super) struct Joiner(Vec<u8>);

impl Joiner {
    /// Returns a whole entry, or `None` if more parts must follow. An error discards the parts so far.
    pub(super) fn push(&mut self, payload: Bytes) -> Result<Option<Bytes>, DecodeError> {
        let mut joined = std::mem::take(&mut self.0);
        let missing = Err(DecodeError::Damaged("a part of an entry is missing"));
        let Some(mut part) = payload.strip_prefix(&[VERSION]).map(Reader) else {
            return if joined.is_empty() { Ok(Some(payload)) } else { missing };
        };
        let size = part.varint()?;
        let offset = part.varint()?;
        if offset != joined.len() as u64 || offset + part.0.len() as u64 > size {
            return missing;
        }
        joined.extend_from_slice(part.0);
        if joined.len() as u64 == size {
            return Ok(Some(joined.into()));
        }
        self.0 = joined;
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cursor::record::ENTRY_MAX;
    use geminga_common::rng::Rng;

    fn join(stored: &[Bytes]) -> Result<Vec<Bytes>, DecodeError> {
        let mut joiner = Joiner::default();
        stored.iter().filter_map(|payload| joiner.push(payload.clone()).transpose()).collect()
    }

    #[test]
    fn parts_match_their_golden_bytes_and_wait_for_the_level() {
        let entries = vec![Bytes::from(vec![1; PACKED_MAX + 1])];
        assert_eq!(split(entries.clone())[1], &b"\x02\x81\xe0\x03\x80\xe0\x03\x01"[..]);
        assert_eq!(split(vec![vec![1; ENTRY_MAX + 1].into()]).len(), 18);
    }

    #[test]
    fn every_prefix_has_only_whole_entries_and_a_gap_is_an_error() {
        let mut rng = Rng::seeded(1);
        for _ in 0..20 {
            let mut size = || (1 + rng.below(3) as usize) * PACKED_MAX - 1 + rng.below(3) as usize;
            let entries: Vec<Bytes> = (3..7).map(|byte| vec![byte; size()].into()).collect();
            let stored = split(entries.clone());
            assert!(stored.iter().all(|part| part.len() <= PACKED_MAX + 7));
            assert_eq!(join(&stored).unwrap(), entries);
            for at in 0..stored.len() - 1 {
                assert!(entries.starts_with(&join(&stored[..=at]).unwrap()));
                let with_gap = [&stored[..at], &stored[at + 1..]].concat();
                assert_eq!(join(&with_gap).is_err(), stored[at][0] == VERSION);
            }
        }
    }

    #[test]
    fn a_corrupt_part_never_yields_more_than_its_bytes() {
        let mut rng = Rng::seeded(2);
        for _ in 0..2000 {
            let rest = (0..rng.below(24)).map(|_| [0, 1, 0x80, 0xFF][rng.below(4) as usize]);
            let part = std::iter::once(VERSION).chain(rest).collect();
            assert!(join(&[part]).unwrap_or_default().concat().len() < 24);
        }
    }
}
