//! A ledger's record in the metadata store, and the summary that its topic or cursor log keeps once the
//! ledger is closed. The `stored` submodule defines their encoding.

use crate::injected_bugs::{InjectedBug, active};
use crate::quorum::{QuorumSpec, SlotSet};
use crate::rpc::BookieRef;
use geminga_common::ids::{EntryId, LedgerId, MessageIndex, OwnerEpoch, Term, TopicId, WalId};
use geminga_common::metadata::{Compare, Op, Revision, Txn};
use std::sync::Arc;

mod stored;
#[cfg(test)]
mod tests;

pub use stored::DecodeError;

/// A random id for one write of a record. After an unknown outcome, the author reads the record back and
/// compares this id to learn whether its write was applied.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct OpId(pub u64);

/// A ledger's record in the metadata store. It exists while the ledger is open, recovering, or closed but
/// still in need of repair.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct LedgerRecord {
    /// The ledger's id.
    pub id: LedgerId,
    /// The ledger's current term. Every recovery raises it, which fences the earlier writer. A resumed
    /// writer has a higher term, which is not stored.
    pub term: Term,
    /// Open, recovering or closed.
    pub state: LedgerState,
    /// The ledger's ensemble size, write quorum and ack quorum.
    pub quorum: QuorumSpec,
    /// The ranges of entries that share an ensemble. Never empty; their first entry ids start at 0 and
    /// increase strictly.
    pub fragments: Vec<Fragment>,
    /// Entry ranges that may be under-replicated.
    pub repair: Vec<RepairRange>,
    /// Identifies the topic or cursor log to which the ledger belongs.
    pub attributes: Arc<LedgerAttributes>,
    /// The random id of the metadata write that produced this version of the record.
    pub op_id: OpId,
    /// Whether a later owner may resume the ledger. It is set at creation, and every later write clears it.
    pub resumable: bool,
}

impl LedgerRecord {
    /// Returns the last fragment, which receives new entries.
    ///
    /// # Panics
    /// If there are no fragments. Decoding rejects such a record.
    #[must_use]
    pub fn last_fragment(&self) -> &Fragment {
        self.fragments.last().expect("a ledger has at least one fragment")
    }

    /// Returns the summary that the ledger's topic or cursor log keeps, or `None` if the ledger is not
    /// closed.
    #[must_use]
    pub fn closed(&self) -> Option<ClosedLedger> {
        let LedgerState::Closed { last, length } = self.state else { return None };
        Some(ClosedLedger {
            id: self.id,
            last,
            length,
            term: self.term,
            quorum: self.quorum,
            fragments: self.fragments.clone(),
            repair: self.repair.clone(),
            wal: None,
        })
    }

    /// Returns this record with the end, the ensembles and the repair ranges of `closed`.
    #[must_use]
    pub fn closed_as(self, closed: ClosedLedger) -> Self {
        let state = LedgerState::Closed { last: closed.last, length: closed.length };
        Self { state, fragments: closed.fragments, repair: closed.repair, resumable: false, ..self }
    }

    /// Returns the summary of this ledger without its entries.
    #[must_use]
    pub fn emptied(&self) -> ClosedLedger {
        ClosedLedger {
            id: self.id,
            last: None,
            length: 0,
            term: self.term,
            quorum: self.quorum,
            fragments: self.fragments[..1].to_vec(),
            repair: Vec::new(),
            wal: None,
        }
    }
}

/// What a ledger is for.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum LedgerKind {
    /// Messages of one topic.
    TopicData,
    /// Cursors of one bundle.
    CursorLog,
}

/// Identifies the topic or cursor log to which a ledger belongs. The writer sends these attributes with its
/// first add to each bookie, which journals them and returns them in fence responses. They make it possible
/// to trace an orphaned ledger and to rebuild metadata.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct LedgerAttributes {
    /// What the ledger stores.
    pub kind: LedgerKind,
    /// Human-readable name of the owning topic or bundle.
    pub owner: String,
    /// The topic's id; for a cursor log the id of the log.
    pub topic: TopicId,
    /// Position among the ledgers of its topic or cursor log, from 0.
    pub ordinal: u64,
    /// The previous ledger of the same topic or cursor log.
    pub predecessor: Option<LedgerId>,
    /// The bundle's ownership epoch when the ledger was created.
    pub owner_epoch: OwnerEpoch,
    /// Topic-wide index of the ledger's first message.
    pub first_index: MessageIndex,
}

/// A range of entries stored on one ensemble. It starts at `first` and ends where the next fragment starts.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Fragment {
    /// First entry of the fragment.
    pub first: EntryId,
    /// The bookie in each slot (ensemble position). `None` is a vacant slot, which means that the fragment is
    /// under-replicated.
    pub ensemble: Vec<Option<BookieRef>>,
}

/// A range of entries that one slot (position in the ensemble) may be missing, and that repair must copy.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct RepairRange {
    /// First entry id of the range.
    pub first: EntryId,
    /// Last entry id of the range, inclusive; `None` while the range is still growing.
    pub last: Option<EntryId>,
    /// The position in the ensemble whose bookie may lack the entries.
    pub slot: u32,
}

/// State of a ledger.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum LedgerState {
    /// One writer may append at the record's term.
    Open,
    /// A recovery at the record's term is closing the ledger.
    Recovering,
    /// The ledger's last entry and length are final.
    Closed {
        /// Last entry; `None` if the ledger is empty.
        last: Option<EntryId>,
        /// Total size of all entries' headers and payloads, in bytes.
        length: u64,
    },
}

/// The summary of a closed ledger, stored in the record of its topic or cursor log.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct ClosedLedger {
    /// The ledger's id.
    pub id: LedgerId,
    /// Last entry; `None` if the ledger is empty.
    pub last: Option<EntryId>,
    /// Total size of all entries' headers and payloads, in bytes.
    pub length: u64,
    /// The term at which the ledger was closed.
    pub term: Term,
    /// Ensemble size, write quorum and ack quorum. Readers need them to locate an entry or prove it absent.
    pub quorum: QuorumSpec,
    /// The ensembles that store the entries.
    pub fragments: Vec<Fragment>,
    /// Entry ranges that may be under-replicated.
    pub repair: Vec<RepairRange>,
    /// The write-ahead log of a ledger on object storage. Such a ledger has no fragments, and the quorum 1/1/1.
    pub wal: Option<WalId>,
}

impl ClosedLedger {
    /// Returns whether `other` differs from this ledger at most in ensemble members and repair ranges, which
    /// are all that repair may change.
    #[must_use]
    pub fn differs_only_by_repair(&self, other: &Self) -> bool {
        let shape = |l: &Self| l.fragments.iter().map(|f| (f.first, f.ensemble.len())).collect::<Vec<_>>();
        (self.id, self.last, self.length, self.term, self.quorum, self.wal)
            == (other.id, other.last, other.length, other.term, other.quorum, other.wal)
            && shape(self) == shape(other)
    }
}

impl Fragment {
    /// Returns the slots (ensemble positions) that have no bookie.
    #[must_use]
    pub fn vacant(&self) -> SlotSet {
        (0..self.ensemble.len() as u32).filter(|slot| self.ensemble[*slot as usize].is_none()).collect()
    }
}

/// Truncates repair ranges, including open-ended ones, at the ledger's last entry. Drops ranges that start
/// after it.
#[must_use]
pub fn close_repair(repair: &[RepairRange], last: Option<EntryId>) -> Vec<RepairRange> {
    let end = |range: &RepairRange| match (range.last, last) {
        (Some(end), Some(last)) => Some(end.min(last)),
        (None, last) => last,
        (Some(_), None) => None,
    };
    let mut closed: Vec<RepairRange> = repair
        .iter()
        .filter_map(|range| {
            let end = end(range)?;
            (range.first <= end).then_some(RepairRange { last: Some(end), ..*range })
        })
        .collect();
    closed.sort_by_key(|range| (range.slot, range.first, range.last));
    closed.dedup();
    closed
}

impl LedgerRecord {
    /// Returns the transaction that writes this record if the stored one is still at revision `over`.
    #[must_use]
    pub fn replacing(&self, key: String, over: Revision) -> Txn {
        let unchanged = Compare::ModRevision(key.clone(), over);
        let compares = if active(InjectedBug::StaleWriter) { Vec::new() } else { vec![unchanged] };
        Txn { compares, ops: vec![Op::put(key, self.encode())] }
    }

    /// Returns the information needed to read this ledger.
    #[must_use]
    pub fn view(&self) -> crate::ledgers::LedgerView {
        crate::ledgers::LedgerView {
            id: self.id,
            quorum: self.quorum,
            fragments: self.fragments.clone(),
            wal: None,
        }
    }
}

#[cfg(test)]
impl LedgerRecord {
    /// Returns this record with its ensembles reordered, for the model checker: position `i` moves to
    /// `to[i]`.
    pub(crate) fn permuted(&self, to: &[u32]) -> Self {
        let mut next = self.clone();
        for (fragment, before) in next.fragments.iter_mut().zip(&self.fragments) {
            for (at, slot) in to.iter().enumerate() {
                fragment.ensemble[*slot as usize].clone_from(&before.ensemble[at]);
            }
        }
        next.repair.iter_mut().for_each(|range| range.slot = to[range.slot as usize]);
        next.repair.sort_by_key(|range| (range.slot, range.first, range.last));
        next
    }
}
