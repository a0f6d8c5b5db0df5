//! Assigns ledgers to the shards of a store.
//!
//! A ledger never changes its shard, because only that shard can prove that an entry is absent. Added shards therefore take
//! only ledgers with higher ids than any that the store knew.

use geminga_common::ids::LedgerId;

/// The most shards that a store can have.
pub(crate) const SHARDS_MAX: u16 = 64;

/// The numbers of shards that a store has had.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ShardMap {
    /// The number at the store's creation.
    pub(crate) initial: u16,
    /// Oldest first.
    pub(crate) increases: Vec<Increase>,
}

/// Ledgers with an id above `above` are spread over `shards` shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Increase {
    pub(crate) above: LedgerId,
    pub(crate) shards: u16,
}

impl ShardMap {
    pub(crate) fn new(shards: u16) -> Self {
        Self { initial: shards, increases: Vec::new() }
    }

    pub(crate) fn count(&self) -> u16 {
        self.increases.last().map_or(self.initial, |increase| increase.shards)
    }

    pub(crate) fn shard_of(&self, ledger: LedgerId) -> usize {
        let increase = self.increases.iter().rfind(|increase| ledger > increase.above);
        (ledger.0 % u64::from(increase.map_or(self.initial, |increase| increase.shards))) as usize
    }

    /// Whether all numbers are within the limits, and each is higher than the one before.
    pub(crate) fn is_valid(&self) -> bool {
        let counts =
            [0, self.initial].into_iter().chain(self.increases.iter().map(|increase| increase.shards));
        counts.is_sorted_by(|before, after| before < after) && self.count() <= SHARDS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_increase_moves_no_earlier_ledger() {
        let shards = |map: &ShardMap| Vec::from_iter((0..12).map(|id| map.shard_of(LedgerId(id))));
        let mut map = ShardMap::new(1);
        map.increases.push(Increase { above: LedgerId(3), shards: 2 });
        assert_eq!(shards(&map), [0, 0, 0, 0, 0, 1, 0, 1, 0, 1, 0, 1]);
        map.increases.push(Increase { above: LedgerId(7), shards: 4 });
        assert_eq!(shards(&map), [0, 0, 0, 0, 0, 1, 0, 1, 0, 1, 2, 3]);
        assert!(map.is_valid() && map.count() == 4);
        map.increases.push(Increase { above: LedgerId(9), shards: 4 });
        assert!(!map.is_valid() && !ShardMap::new(0).is_valid() && !ShardMap::new(65).is_valid());
    }
}
