//! Quorum arithmetic. The writer, recovery and reads share these pure functions, so they agree on which
//! bookies store an entry and on how many answers are needed for a decision.
//!
//! Invariants: ensemble size (E) ≥ write quorum (Qw) ≥ ack quorum (Qa) ≥ 1, by construction. The write set of
//! entry `e` is the Qw consecutive slots that start at `e mod E`. Slot sets are bit masks because the writer
//! updates one per entry and per ack.

use geminga_common::ids::EntryId;

/// Maximum ensemble size.
pub const ENSEMBLE_MAX: u32 = 32;

/// A set of slots. A slot is a position in the ensemble.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct SlotSet(u32);

/// The slots (ensemble positions) whose bookies acknowledged an entry.
pub type AckSet = SlotSet;

impl SlotSet {
    /// The empty set.
    pub const EMPTY: SlotSet = SlotSet(0);

    /// Adds a slot.
    pub fn insert(&mut self, slot: u32) {
        self.0 |= 1 << slot;
    }

    /// Removes a slot.
    pub fn remove(&mut self, slot: u32) {
        self.0 &= !(1 << slot);
    }

    /// Returns whether the set contains `slot`. Returns false for an out-of-range slot number.
    #[must_use]
    pub fn contains(self, slot: u32) -> bool {
        1_u32.checked_shl(slot).is_some_and(|bit| self.0 & bit != 0)
    }

    /// Returns the number of slots in the set.
    #[must_use]
    pub fn len(self) -> u32 {
        self.0.count_ones()
    }

    /// Returns whether the set is empty.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Set intersection.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// Set union.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Set difference.
    #[must_use]
    pub fn minus(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Iterates over the slots in ascending order.
    pub fn iter(self) -> impl Iterator<Item = u32> {
        (0..ENSEMBLE_MAX).filter(move |slot| self.contains(*slot))
    }
}

impl FromIterator<u32> for SlotSet {
    fn from_iter<I: IntoIterator<Item = u32>>(slots: I) -> Self {
        let mut set = Self::EMPTY;
        slots.into_iter().for_each(|slot| set.insert(slot));
        set
    }
}

impl std::fmt::Debug for SlotSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

/// Ensemble size, write quorum and ack quorum of a ledger.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct QuorumSpec {
    ensemble: u32,
    write: u32,
    ack: u32,
}

/// An invalid combination of ensemble size, write quorum and ack quorum.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "ensemble {ensemble}, write quorum {write}, ack quorum {ack}: need 32 >= ensemble >= write >= ack >= 1"
)]
pub struct QuorumError {
    ensemble: u32,
    write: u32,
    ack: u32,
}

impl QuorumSpec {
    /// One copy on one bookie: standalone.
    pub const SINGLE: QuorumSpec = QuorumSpec { ensemble: 1, write: 1, ack: 1 };

    /// Validates the sizes and creates a quorum.
    ///
    /// # Errors
    /// The sizes do not satisfy 32 ≥ ensemble ≥ write ≥ ack ≥ 1.
    pub fn new(ensemble: u32, write: u32, ack: u32) -> Result<Self, QuorumError> {
        if ensemble <= ENSEMBLE_MAX && ensemble >= write && write >= ack && ack >= 1 {
            Ok(Self { ensemble, write, ack })
        } else {
            Err(QuorumError { ensemble, write, ack })
        }
    }

    /// Ensemble size: the number of bookies over which a ledger's entries are spread.
    #[must_use]
    pub fn ensemble(self) -> u32 {
        self.ensemble
    }

    /// Write quorum: the number of copies of each entry.
    #[must_use]
    pub fn write(self) -> u32 {
        self.write
    }

    /// Ack quorum: the number of copies that must be durable before an entry is acknowledged.
    #[must_use]
    pub fn ack(self) -> u32 {
        self.ack
    }

    /// The negative quorum: write quorum − ack quorum + 1. This many authoritative "not found" answers leave
    /// less than an ack quorum that could hold the entry, so it was never acknowledged. If the answering
    /// bookies are fenced, it never will be.
    #[must_use]
    pub fn negative(self) -> u32 {
        self.write - self.ack + 1
    }

    /// Returns the set of all slots (positions) of the ensemble.
    #[must_use]
    pub fn all(self) -> SlotSet {
        self.window(0, self.ensemble)
    }

    /// Returns an entry's write set: the slots (ensemble positions) whose bookies store it.
    #[must_use]
    pub fn write_set(self, entry: EntryId) -> SlotSet {
        self.window((entry.0 % u64::from(self.ensemble)) as u32, self.write)
    }

    /// Returns the slots (ensemble positions) that store an entry, in order from `entry` mod ensemble size.
    pub fn write_order(self, entry: EntryId) -> impl Iterator<Item = u32> {
        let start = (entry.0 % u64::from(self.ensemble)) as u32;
        (0..self.write).map(move |i| (start + i) % self.ensemble)
    }

    /// Returns whether the `unknown` slots (ensemble positions) cannot form an ack quorum for any entry. If
    /// all other slots are fenced, the old writer can then get no further entry acknowledged.
    #[must_use]
    pub fn covered(self, unknown: SlotSet) -> bool {
        (0..self.ensemble).all(|start| self.window(start, self.write).and(unknown).len() < self.ack)
    }

    /// Returns whether every entry can still reach an ack quorum without these slots (ensemble positions).
    #[must_use]
    pub fn writable_without(self, absent: SlotSet) -> bool {
        (0..self.ensemble).all(|start| self.window(start, self.write).minus(absent).len() >= self.ack)
    }

    fn window(self, start: u32, width: u32) -> SlotSet {
        (0..width).map(|i| (start + i) % self.ensemble).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn every_spec() -> impl Iterator<Item = QuorumSpec> {
        (1..=7)
            .flat_map(|e| (1..=e).flat_map(move |w| (1..=w).map(move |a| QuorumSpec::new(e, w, a).unwrap())))
    }

    #[test]
    fn invalid_quorum_sizes_are_rejected() {
        for (e, w, a) in [(0, 0, 0), (3, 3, 0), (3, 2, 3), (2, 3, 1), (33, 3, 2)] {
            assert!(QuorumSpec::new(e, w, a).is_err(), "{e}/{w}/{a}");
        }
    }

    #[test]
    fn write_sets_wrap_around_the_ensemble() {
        let spec = QuorumSpec::new(5, 3, 2).unwrap();
        assert_eq!(spec.write_order(EntryId(4)).collect::<Vec<_>>(), [4, 0, 1]);
        assert_eq!(spec.write_set(EntryId(9)), [0, 1, 4].into_iter().collect());
    }

    /// Checks the fencing rule against a brute-force search for an entry that the unfenced bookies alone
    /// could acknowledge.
    #[test]
    fn coverage_agrees_with_brute_force_for_every_ensemble_up_to_seven() {
        for spec in every_spec() {
            for mask in 0..(1_u32 << spec.ensemble()) {
                let unknown = SlotSet(mask);
                let hidden_ack = (0..u64::from(spec.ensemble())).any(|e| {
                    let holders = spec.write_order(EntryId(e)).filter(|s| unknown.contains(*s)).count();
                    holders as u32 >= spec.ack()
                });
                assert_eq!(spec.covered(unknown), !hidden_ack, "{spec:?} {unknown:?}");
                let starved = (0..u64::from(spec.ensemble())).any(|e| {
                    let alive = spec.write_order(EntryId(e)).filter(|s| !unknown.contains(*s)).count();
                    (alive as u32) < spec.ack()
                });
                assert_eq!(spec.writable_without(unknown), !starved, "{spec:?} {unknown:?}");
            }
        }
    }

    #[test]
    fn negative_quorum_and_ack_quorum_always_intersect() {
        for spec in every_spec() {
            assert_eq!(spec.negative() + spec.ack(), spec.write() + 1);
        }
    }
}
