//! The entries within a read that its caller does not need.

use bytes::Bytes;
use geminga_common::ids::EntryId;

const WORDS: usize = 64;

/// A bitmap of unwanted entries among the first 4 096 of a read. It never has the first one.
///
/// It is a hint: a store may return these entries too, and a bookie of release 0.3 always does.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Skipped([u64; WORDS]);

impl Skipped {
    /// All entries are wanted.
    pub const NONE: Self = Self([0; WORDS]);

    /// The gaps between ascending ids, and how many of those ids one read covers.
    #[must_use]
    pub fn between(ids: &[EntryId]) -> (Self, usize) {
        let mut skipped = Self::NONE;
        let Some(first) = ids.first() else { return (skipped, 0) };
        let covered = ids.partition_point(|id| id.0 - first.0 < WORDS as u64 * 64);
        let last = (ids[covered - 1].0 - first.0) as usize;
        skipped.0[..last / 64].fill(u64::MAX);
        skipped.0[last / 64] = (1 << (last % 64)) - 1;
        for offset in ids[..covered].iter().map(|id| id.0 - first.0) {
            skipped.0[offset as usize / 64] &= !(1 << (offset % 64));
        }
        (skipped, covered)
    }

    /// The first wanted id above `after`, in a read from `first`.
    #[must_use]
    pub fn next_wanted(&self, first: EntryId, after: EntryId) -> EntryId {
        let mut offset = after.next().0 - first.0;
        while let Some(word) = self.0.get((offset / 64) as usize) {
            let skipped = (word >> (offset % 64)).trailing_ones();
            offset += u64::from(skipped);
            if skipped == 0 || !offset.is_multiple_of(64) {
                break;
            }
        }
        EntryId(first.0 + offset)
    }

    /// How many of these ids are a valid answer to a read: they ascend from `first`, and lack no wanted one.
    pub fn valid_prefix(&self, first: EntryId, last: EntryId, ids: impl Iterator<Item = EntryId>) -> usize {
        let mut allowed = first..=first;
        ids.take_while(|id| {
            let is_valid = allowed.contains(id) && *id <= last;
            if is_valid {
                allowed = id.next()..=self.next_wanted(first, *id);
            }
            is_valid
        })
        .count()
    }

    /// The bitmap with the lowest bit first. It is empty if nothing is skipped.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let used = self.0.iter().rposition(|word| *word != 0).map_or(0, |last| last + 1);
        self.0[..used].iter().flat_map(|word| word.to_le_bytes()).collect()
    }

    /// The reverse of [`Self::encode`]. Surplus bytes are ignored.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Self {
        let mut skipped = Self::NONE;
        for (word, bytes) in skipped.0.iter_mut().zip(bytes.as_chunks().0) {
            *word = u64::from_le_bytes(*bytes);
        }
        skipped
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::rng::Rng;

    #[test]
    fn the_wanted_ids_are_those_that_were_given() {
        let mut rng = Rng::seeded(1);
        for _ in 0..200 {
            let spread = 1 + rng.below(100);
            let ids: Vec<_> =
                (7..6000).filter(|id| *id == 7 || rng.below(spread) == 0).map(EntryId).collect();
            let (skipped, covered) = Skipped::between(&ids);
            let skipped = Skipped::decode(&skipped.encode());
            let wanted = std::iter::successors(Some(ids[0]), |id| Some(skipped.next_wanted(ids[0], *id)));
            assert!(wanted.take(covered).eq(ids[..covered].iter().copied()));
            assert!(ids.get(covered).is_none_or(|id| id.0 >= 7 + 4096));
        }
    }

    #[test]
    fn an_answer_may_have_skipped_entries_but_must_not_lack_wanted_ones() {
        let (skipped, _) = Skipped::between(&[5, 8, 9].map(EntryId));
        for (ids, expected) in [
            (&[5, 8, 9][..], 3),
            (&[5, 6, 7, 8], 4),
            (&[5, 9], 1),
            (&[8], 0),
            (&[5, 7, 7], 2),
            (&[5, 8, 9, 10], 3),
        ] {
            assert_eq!(
                skipped.valid_prefix(EntryId(5), EntryId(9), ids.iter().copied().map(EntryId)),
                expected
            );
        }
    }
}
