//! The writer state machine of an open ledger. It is pure: it takes events and returns ordered effects, which
//! [`super::LedgerWriter`] performs. See `docs/internals/ledger-protocol.md`.
//!
//! Entry ids have no gaps. An entry is *complete* once Qa distinct slots have acked it, and complete entries
//! are *acknowledged* in id order, which advances the LAC. An entry stays pending until all its slots have
//! acked it (which advances the LAFR, the last add fully replicated), because a replacement bookie may need
//! it resent. The LAC does not advance while an ensemble change is being committed, because the new fragment
//! starts at LAC + 1.
//!
//! Internal bounds are exclusive (`acked_end` = LAC + 1), so an empty ledger needs no special case. A slot's
//! *generation* increases whenever its bookie changes, which identifies late acks from an earlier occupant.
//!
//! A slot without a bookie is *vacant*. The fragment records the vacancy, and an open-ended repair range
//! covers it. The LAFR therefore ignores vacant slots.
//!
//! | File | Contents |
//! |---|---|
//! | `entries` | appends and acknowledgements |
//! | `ensemble_change` | ensemble changes |
//! | `symmetry` | slot renumbering for the exhaustive explorer |

mod ensemble_change;
mod entries;
#[cfg(test)]
mod symmetry;

use crate::entry::Entry;
use crate::injected_bugs::{InjectedBug, active};
use crate::ledgers::{AppendError, ReplicationStatus};
use crate::quorum::{AckSet, QuorumSpec, SlotSet};
use crate::record::{Fragment, LedgerRecord, LedgerState, RepairRange, close_repair};
use crate::rpc::{BookieRef, LastEntry};
use geminga_common::ids::{EntryId, LedgerId, Term};
use geminga_common::metadata::Revision;
use std::collections::VecDeque;

/// Limits of a writer.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Limits {
    /// Maximum size of one entry (header and payload), in bytes.
    pub entry_bytes_max: usize,
    /// Maximum bytes of acknowledged entries that one bookie may still lack. This bounds the writer's
    /// memory. At the limit, the writer waits for a healthy bookie and replaces any other ([`Pace`]).
    pub lag_bytes_max: usize,
    /// Maximum number of fragments in a ledger. A writer that needs more fails, which causes a rollover.
    pub fragments_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { entry_bytes_max: 16 << 20, lag_bytes_max: 32 << 20, fragments_max: 16 }
    }
}

impl Limits {
    /// Returns the default limits, raised if necessary for entries of `bytes` bytes. A bookie may lag by two
    /// such entries without being replaced.
    #[must_use]
    pub fn for_entries(bytes: usize) -> Self {
        let usual = Self::default();
        let entry_bytes_max = usual.entry_bytes_max.max(bytes);
        let lag_bytes_max = usual.lag_bytes_max.max(2 * bytes);
        Self { entry_bytes_max, lag_bytes_max, ..usual }
    }
}

/// The bookies that a writer waits for. It acknowledges an entry that a healthy bookie lacks only while that
/// bookie has no backlog and is within the lag limit. Producers then slow down to the bookie's speed, instead
/// of pushing it out of the ensemble. The wait ends with the bookie's response or the add's deadline.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Pace {
    /// The slots whose bookies are known not to be slow.
    pub healthy: SlotSet,
    /// The slots whose bookies have a backlog of adds, over all ledgers.
    pub backlogged: SlotSet,
}

/// One position in the ensemble and its current bookie.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Slot {
    /// The bookie at this position in the ensemble; `None` if the position is vacant.
    pub bookie: Option<BookieRef>,
    /// Incremented whenever the slot's bookie changes.
    pub generation: u32,
    /// Whether the bookie has acknowledged an add with the ledger's attributes, so that later adds can omit
    /// them.
    pub has_attributes: bool,
}

/// An entry that is unacknowledged or not yet fully replicated.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Pending {
    /// The entry.
    pub entry: Entry,
    /// The slots (ensemble positions) whose bookies have stored the entry durably.
    pub acked: AckSet,
}

/// The lifecycle state of a writer.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Status {
    /// Accepts appends.
    Open,
    /// Failed permanently with this error.
    Failed(AppendError),
    /// The ledger is being closed: the writer accepts no appends, and the LAC no longer advances.
    Closing,
}

/// An ensemble change in progress.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Change {
    /// Waiting for placement to choose bookies for these slots.
    Placing(SlotSet),
    /// Waiting for the outcome of the metadata transaction.
    Committing {
        /// The ledger's fragments once the ensemble change is committed.
        fragments: Vec<Fragment>,
        /// The entry ranges that need repair once the ensemble change is committed.
        repair: Vec<RepairRange>,
        /// The slots (ensemble positions) whose bookie changes.
        replaced: SlotSet,
    },
}

/// Entries to send to one bookie. Their ids are consecutive unless the ledger is striped (its ensemble is
/// larger than its write quorum).
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct SlotAdd {
    /// The destination bookie's position in the ensemble.
    pub slot: u32,
    /// A counter that changes when the bookie in `slot` is replaced. It identifies late acks from the earlier
    /// bookie.
    pub generation: u32,
    /// First entry id that the bookie's response will acknowledge.
    pub first: EntryId,
    /// Last entry id that the bookie's response will acknowledge. With striping, the response covers only the
    /// ids in the range that belong on this bookie.
    pub last: EntryId,
    /// The entries to send.
    pub entries: Vec<Entry>,
}

/// An I/O action that the writer state machine asks its caller to perform. Effects must be performed in
/// order.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Effect {
    /// Send entries to one bookie of the ensemble.
    Send(SlotAdd),
    /// Choose bookies for these ensemble positions, excluding [`State::members`], then call
    /// [`State::on_replacements`].
    Place(SlotSet),
    /// Write this ledger record if the stored one is at [`State::revision`], then call [`State::on_change`].
    /// The caller sets the record's `op_id`.
    Commit(Box<LedgerRecord>),
}

/// The outcome of a conditional write of the ledger record.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum ChangeOutcome {
    /// The write was committed at this revision.
    Committed(Revision),
    /// The write was not applied. Contains the current record, if it exists and could be read. If its revision is
    /// unchanged, the owner's guard has failed.
    Lost(Option<(Box<LedgerRecord>, Revision)>),
}

/// The writer state machine.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct State {
    pub(super) ledger: LedgerId,
    pub(super) term: Term,
    pub(super) quorum: QuorumSpec,
    pub(super) limits: Limits,
    pub(super) record: LedgerRecord,
    pub(super) revision: Revision,
    pub(super) slots: Vec<Slot>,
    pub(super) next: EntryId,
    pub(super) acked_end: EntryId,
    pub(super) full_end: EntryId,
    pub(super) pending: VecDeque<Pending>,
    /// Bytes appended. The next two fields count bytes acknowledged, and bytes acknowledged but not yet fully
    /// replicated.
    pub(super) bytes_sent: u64,
    pub(super) bytes_acked: u64,
    pub(super) bytes_lagging: usize,
    pub(super) pace: Pace,
    pub(super) failed: SlotSet,
    /// Slots whose bookie has lost its data. Cleared when an ensemble change replaces the bookie.
    pub(super) lost: SlotSet,
    /// Data losses that bookies reported while the ensemble change that removed them was being committed. The
    /// next ensemble change or the close records them for repair. They are kept as entry ranges because these
    /// bookies are no longer in the ensemble.
    pub(super) unrecorded_losses: Vec<RepairRange>,
    /// Recently replaced bookies, which may not rejoin until `on_readmit` clears the list. Without this list,
    /// two broken bookies would replace each other forever.
    pub(super) excluded: Vec<BookieRef>,
    pub(super) disk_full: bool,
    pub(super) change: Option<Change>,
    pub(super) status: Status,
}

impl State {
    /// Creates the state for a ledger that was just created at `revision`.
    ///
    /// # Panics
    /// If the record is not open, or its ensemble size does not match its quorum.
    #[must_use]
    pub fn new(mut record: LedgerRecord, revision: Revision, limits: Limits) -> Self {
        assert_eq!(record.state, LedgerState::Open, "only an open ledger has a writer");
        // An ensemble change must clear the flag: a replaced bookie may hold an entry whose id a resumed writer reuses.
        record.resumable &= active(InjectedBug::ResumeAfterChange);
        let fragment = record.last_fragment();
        assert_eq!(
            fragment.ensemble.len(),
            record.quorum.ensemble() as usize,
            "one bookie or vacancy per slot"
        );
        let slot = |bookie: &Option<BookieRef>| Slot {
            bookie: bookie.clone(),
            generation: 0,
            has_attributes: false,
        };
        Self {
            ledger: record.id,
            term: record.term,
            quorum: record.quorum,
            limits,
            slots: fragment.ensemble.iter().map(slot).collect(),
            revision,
            next: EntryId(0),
            acked_end: EntryId(0),
            full_end: EntryId(0),
            pending: VecDeque::new(),
            bytes_sent: 0,
            bytes_acked: 0,
            bytes_lagging: 0,
            pace: Pace::default(),
            failed: SlotSet::EMPTY,
            lost: SlotSet::EMPTY,
            unrecorded_losses: Vec::new(),
            excluded: Vec::new(),
            disk_full: false,
            change: None,
            status: Status::Open,
            record,
        }
    }

    /// Creates the state for a ledger whose members are all fenced at `term`, and have all entries up to `last`.
    ///
    /// # Panics
    /// As [`Self::new`].
    #[must_use]
    pub fn resumed(
        record: LedgerRecord,
        revision: Revision,
        limits: Limits,
        term: Term,
        last: Option<LastEntry>,
    ) -> Self {
        let (next, bytes) = last.map_or((EntryId(0), 0), |last| (last.id.next(), last.ledger_bytes()));
        let new = Self::new(record, revision, limits);
        Self { term, next, acked_end: next, full_end: next, bytes_sent: bytes, bytes_acked: bytes, ..new }
    }

    /// Returns the id of the ledger being written.
    #[must_use]
    pub fn ledger(&self) -> LedgerId {
        self.ledger
    }

    /// The writer's term.
    #[must_use]
    pub fn term(&self) -> Term {
        self.term
    }

    /// Last acknowledged entry.
    #[must_use]
    pub fn lac(&self) -> Option<EntryId> {
        self.acked_end.previous()
    }

    /// Last entry that is fully replicated or recorded for repair.
    #[must_use]
    pub fn lafr(&self) -> Option<EntryId> {
        self.full_end.previous()
    }

    /// Last entry id assigned.
    #[must_use]
    pub fn last_sent(&self) -> Option<EntryId> {
        self.next.previous()
    }

    /// Returns the ledger's metadata record as this writer knows it.
    #[must_use]
    pub fn record(&self) -> &LedgerRecord {
        &self.record
    }

    /// Returns the revision of the ledger's metadata record, as this writer last wrote or read it.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the state of one position in the ensemble, including its current bookie.
    #[must_use]
    pub fn slot(&self, slot: u32) -> &Slot {
        &self.slots[slot as usize]
    }

    /// The writer's lifecycle state.
    #[must_use]
    pub fn status(&self) -> &Status {
        &self.status
    }

    /// Whether a change of the ensemble is under way.
    #[must_use]
    pub fn changing(&self) -> bool {
        self.change.is_some()
    }

    /// Returns whether the bytes that are acknowledged but not fully replicated are within the lag limit,
    /// which bounds memory use (invariant I16 of `docs/internals/ledger-protocol.md`).
    #[must_use]
    pub fn lag_is_bounded(&self) -> bool {
        self.bytes_lagging <= self.limits.lag_bytes_max
    }

    /// Returns whether acknowledging all pending entries could exceed the lag limit.
    #[must_use]
    pub fn lag_limit_is_near(&self) -> bool {
        (self.bytes_sent - self.bytes_acked) as usize + self.bytes_lagging > self.limits.lag_bytes_max
    }

    /// Sets the bookies to wait for, from the next event on.
    pub fn set_pace(&mut self, pace: Pace) {
        self.pace = pace;
    }

    /// Returns the slots (ensemble positions) that have no bookie.
    #[must_use]
    pub fn vacant(&self) -> SlotSet {
        (0..self.quorum.ensemble()).filter(|s| self.slots[*s as usize].bookie.is_none()).collect()
    }

    /// Returns whether a failed bookie is excluded from the ensemble or a position has no bookie. The caller
    /// then starts the timer that calls [`State::on_readmit`].
    #[must_use]
    pub fn awaits_readmission(&self) -> bool {
        self.status == Status::Open && !(self.excluded.is_empty() && self.vacant().is_empty())
    }

    /// Returns the bookies that placement must exclude: the current ensemble and recently replaced members.
    pub fn members(&self) -> impl Iterator<Item = &BookieRef> {
        self.slots.iter().filter_map(|slot| slot.bookie.as_ref()).chain(&self.excluded)
    }

    /// Returns the bookies that stay in the ensemble when the slots in `leaving` are replaced.
    #[must_use]
    pub fn staying(&self, leaving: SlotSet) -> Vec<BookieRef> {
        let staying = (0..self.quorum.ensemble()).filter(|slot| !leaving.contains(*slot));
        staying.filter_map(|slot| self.slots[slot as usize].bookie.clone()).collect()
    }

    /// Returns the replication status of the acknowledged entries.
    #[must_use]
    pub fn copies(&self) -> ReplicationStatus {
        let none_due = self.record.repair.is_empty() && self.unrecorded_losses.is_empty();
        match (self.vacant().is_empty(), none_due) {
            (false, _) => ReplicationStatus::Vacant,
            (true, false) => ReplicationStatus::RepairDue,
            (true, true) => ReplicationStatus::Full,
        }
    }

    /// Stops accepting appends, freezes the LAC and returns the closed record.
    ///
    /// # Errors
    /// [`AppendError::Fenced`] if the writer was fenced. Only recovery may then close the ledger.
    pub fn close(&mut self) -> Result<LedgerRecord, AppendError> {
        if self.status == Status::Failed(AppendError::Fenced) {
            return Err(AppendError::Fenced);
        }
        self.status = Status::Closing;
        let last = self.lac();
        let repair = close_repair(&self.repair_with(self.vacant()), last);
        let fragments = self.record.fragments.clone();
        let state = LedgerState::Closed { last, length: self.bytes_acked };
        Ok(LedgerRecord { state, repair, fragments, ..self.record.clone() })
    }

    pub(super) fn fail(&mut self, error: AppendError) {
        if self.status == Status::Open {
            self.status = Status::Failed(error);
        }
    }
}
