//! The ownership of a topic's bundle, and the terms that follow from its epoch.
//!
//! | Term | Used by |
//! |---|---|
//! | 1 | the writer that created the ledger |
//! | `epoch << 32` | the writer that resumed it at that epoch |
//! | any other above 0 | a recovery |

use crate::injected_bugs::{InjectedBug, active};
use geminga_common::ids::{OwnerEpoch, Term};
use geminga_common::metadata::Compare;

/// The term of a ledger whose tombstone a bookie has lifted. No writer or recovery reaches it.
pub const READMITTED_TERM: Term = Term(u64::MAX >> 2);
/// Higher epochs have no term, so that recoveries stay far below [`READMITTED_TERM`].
const EPOCH_MAX: u64 = 1 << 29;

/// Whether adds at `term` are the write-backs of a recovery.
#[must_use]
pub fn is_recovery(term: Term) -> bool {
    term > Term(1) && term.0 as u32 != 0
}

/// One broker's ownership of the bundle that a ledger belongs to. The default is for ledgers that are never resumed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Ownership {
    /// The bundle's epoch.
    pub epoch: OwnerEpoch,
    /// Conditions that hold until the ownership ends, and never again.
    pub guard: Vec<Compare>,
}

impl Ownership {
    /// The term at which this owner resumes ledgers.
    #[must_use]
    pub fn resume_term(&self) -> Option<Term> {
        (1..=EPOCH_MAX).contains(&self.epoch.0).then_some(Term(self.epoch.0 << 32))
    }

    /// The term of this owner's next recovery. `known` is the highest term in the record or reported by a bookie. The
    /// record does not show the term of a resumed writer.
    #[must_use]
    pub fn recovery_term(&self, known: Term) -> Term {
        known.max(self.resume_term().unwrap_or_default()).next()
    }

    /// The conditions of an ensemble change. They keep a former owner from using bookies that its successor has not
    /// fenced.
    #[must_use]
    pub fn change_guard(&self) -> &[Compare] {
        if active(InjectedBug::ChangeUnguarded) { &[] } else { &self.guard }
    }

    /// The conditions of a recovery's writes. They keep a former owner from closing a ledger that its successor
    /// resumes.
    #[must_use]
    pub fn recovery_guard(&self) -> &[Compare] {
        if active(InjectedBug::RecoveryUnguarded) { &[] } else { &self.guard }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovery_outranks_the_writers_of_its_epoch_but_not_of_the_next() {
        let at = |epoch| Ownership { epoch: OwnerEpoch(epoch), guard: Vec::new() };
        let resumed = at(5).resume_term().unwrap();
        let recovery = at(5).recovery_term(Term(1));
        assert!(resumed < recovery && Some(recovery) < at(6).resume_term());
        assert_eq!([Term(0), Term(1), resumed].map(is_recovery), [false; 3]);
        assert_eq!([Term(2), recovery].map(is_recovery), [true; 2]);
        assert_eq!(Ownership::default().recovery_term(Term(1)), Term(2));
        assert!(at(EPOCH_MAX).recovery_term(Term(1)) < READMITTED_TERM);
        assert_eq!((at(0).resume_term(), at(EPOCH_MAX + 1).resume_term()), (None, None));
    }
}
