//! [`Members`], a subset of the messages of a batch, and the translation of bit sets to and from it.
//!
//! Bit sets have the wire format: a set bit is an unacknowledged message, and missing words are zero.

use std::sync::Arc;

/// Some of the messages of a batch, which a consumer receives as a batch of their own.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Members {
    bits: Arc<[u64]>,
    /// The number of messages in the whole batch.
    pub batch_size: u32,
    /// Whether acknowledged messages are left out, so that an earlier delivery to the same consumer may have
    /// numbered these differently.
    pub is_reduced: bool,
}

fn has(set: &[u64], index: u32) -> bool {
    set.get(index as usize / 64).is_some_and(|word| word >> (index % 64) & 1 == 1)
}

fn collect(size: u32, mut is_set: impl FnMut(u32) -> bool) -> Vec<u64> {
    let mut set = vec![0; size.div_ceil(64) as usize];
    (0..size).filter(|index| is_set(*index)).for_each(|index| set[index as usize / 64] |= 1 << (index % 64));
    set
}

impl Members {
    /// The messages that match and are unacknowledged. `remaining` is `None` if none is acknowledged.
    pub fn new(batch_size: u32, matches: impl Fn(u32) -> bool, remaining: Option<&[u64]>) -> Self {
        let is_acked = |index| remaining.is_some_and(|set| !has(set, index));
        Self {
            bits: collect(batch_size, |index| matches(index) && !is_acked(index)).into(),
            batch_size,
            is_reduced: (0..batch_size).any(|index| is_acked(index) && matches(index)),
        }
    }

    /// Whether the set has the message at this index of the batch.
    pub fn contains(&self, index: u32) -> bool {
        has(&self.bits, index)
    }

    /// The number of messages in the set.
    pub fn count(&self) -> u32 {
        self.count_in(&self.bits)
    }

    /// How many of the members are in a bit set over the whole batch.
    /// The number of messages in the set.
    pub fn count_in(&self, set: &[u64]) -> u32 {
        self.bits.iter().zip(set).map(|(a, b)| (a & b).count_ones()).sum()
    }

    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        self.count_in(&other.bits) > 0
    }

    /// Translates a bit set over the whole batch into one over the members.
    pub fn narrow(&self, set: &[u64]) -> Vec<u64> {
        let mut indexes = (0..self.batch_size).filter(|index| self.contains(*index));
        collect(self.count(), |_| indexes.next().is_some_and(|index| has(set, index)))
    }

    /// Translates a bit set over the members into one over the whole batch, in which all other messages stay
    /// unacknowledged.
    pub fn widen(&self, set: &[u64]) -> Vec<u64> {
        let mut nth = 0..;
        collect(self.batch_size, |index| !self.contains(index) || nth.next().is_some_and(|nth| has(set, nth)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bit_sets_are_translated_across_words() {
        let members = Members::new(66, |index| [0, 1, 63, 65].contains(&index), Some(&[!1, 0b11]));
        assert_eq!((members.count(), members.is_reduced), (3, true));
        assert_eq!(members.widen(&[]), [!(1 << 63 | 0b10), 0b01]);
        for set in 0..8 {
            assert_eq!(members.narrow(&members.widen(&[set])), [set]);
        }
    }
}
