//! A copy of a topic's aborted entries in the metadata store, so that they stay hidden if the cursor log is lost.
//!
//! Its value has the format of [`Value::Aborted`], and covers all blocks.

use super::log_state::Cursors;
use super::record::{AttachmentKey, Record};
use super::transactions::{ABORTED_BLOCK, Key, Value, aborted_blocks};
use super::{DecodeError, Holes};
use bytes::Bytes;
use geminga_common::ids::{EntryId, LedgerId, Position, TopicId};

/// The most bytes of a copy, which bounds what a topic adds to the metadata store.
const BYTES_MAX: usize = 64 << 10;

/// Encodes the entries of as many of the newest ledgers as fit. `None` if there are none.
#[must_use]
pub fn encode(aborted: &Holes) -> Option<Bytes> {
    let ledgers: Vec<_> = aborted.ledgers().collect();
    let mut newest = Holes::default();
    let mut size = 0;
    for (ledger, entries) in ledgers.into_iter().rev() {
        size += 16 + entries.serialized_size();
        if size > BYTES_MAX {
            break;
        }
        newest.add(ledger, entries.clone());
    }
    (!newest.is_empty()).then(|| Value::Aborted(newest).encode())
}

fn decode(bytes: &[u8]) -> Result<Holes, DecodeError> {
    match Value::decode(Key::Aborted(Position::new(LedgerId(0), EntryId(0))), bytes)? {
        Value::Aborted(entries) => Ok(entries),
        _ => Err(DecodeError::Damaged("not a list of aborted entries")),
    }
}

/// Adds the entries of a copy to those that the cursor log still has.
pub(super) fn restore(cursors: &mut Cursors, topic: TopicId, copy: &[u8]) -> Result<(), DecodeError> {
    let copy = decode(copy)?;
    let surviving = cursors.attachments(topic);
    for first in copy.ledgers().flat_map(aborted_blocks) {
        let key = AttachmentKey::Transaction(Key::Aborted(first));
        let mut block = copy.slice(first.ledger, first.entry.0..first.entry.0 + ABORTED_BLOCK);
        if let Some(bytes) = surviving.get(&key) {
            block.merge(&decode(bytes)?);
        }
        // It belongs to no cursor, so it cannot be refused.
        let _taken = cursors.apply(&Record::Attach(topic, key, Value::Aborted(block).encode()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(ranges: &[(u64, u64, u64)]) -> Holes {
        let mut holes = Holes::default();
        ranges.iter().for_each(|&(ledger, from, to)| holes.insert_range(LedgerId(ledger), from..to));
        holes
    }

    #[test]
    fn a_copy_adds_to_the_surviving_entries() {
        let mut cursors = Cursors::default();
        for ranges in [&[(1, 7, 9)][..], &[(1, 2, 3), (2, 4090, 4100)]] {
            restore(&mut cursors, TopicId(1), &encode(&entries(ranges)).unwrap()).unwrap();
        }
        let blocks: Vec<_> = cursors.attachments(TopicId(1)).values().map(|it| decode(it).unwrap()).collect();
        let expected = [&[(1, 2, 3), (1, 7, 9)][..], &[(2, 4090, 4096)], &[(2, 4096, 4100)]];
        assert_eq!(blocks, expected.map(entries));
    }

    #[test]
    fn a_large_list_keeps_its_newest_ledgers() {
        let all: Vec<_> = (1..=100_000).map(|ledger| (ledger, 3, 4)).collect();
        let copy = encode(&entries(&all)).unwrap();
        assert!(copy.len() <= BYTES_MAX);
        assert_eq!(decode(&copy).unwrap().last(), Some(Position::new(LedgerId(100_000), EntryId(3))));
    }
}
