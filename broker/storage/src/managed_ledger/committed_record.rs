//! The topic record as this owner last committed it, and the transaction that commits the next change.
//!
//! Only one other party may write the record while this broker owns the topic: the repair task. It replaces
//! ensemble members of closed ledgers and clears their repair ranges (entries that lack a copy). It leaves
//! everything else unchanged, including the op id, the random id of the owner's last write. The owner adopts
//! such a write, that is, copies the changes into memory, when one of its own transactions conflicts with it,
//! or when a read fails on all known bookies.

use super::commit::{Committed, Transaction};
use super::config::Config;
use super::context::Context;
use super::deps::Deps;
use super::event::RefreshedRecord;
use super::history::LayoutChange;
use super::jobs::OffloadChange;
use super::list_writes;
use super::open::Opened;
use super::record;
use super::side::objects;
use super::state::{Change, Segment, State};
use geminga_bookie_client::ledgers::{ClosePlan, CreatePlan};
use geminga_bookie_client::record::ClosedLedger;
use geminga_common::metadata::{Compare, Op, Revision, Txn};
use geminga_offload::key::ARCHIVE_NODE;
use geminga_offload::state::OffloadState;
use geminga_offload::state::Refused;
use geminga_offload::state::across_ledgers::{self, LedgerGarbage, unreferenced};

/// How long an offloaded object outlives its trimmed ledger if this broker has no object store configured, in
/// ms.
const GRACE_MS: u64 = 600_000;
/// The usual size of a page.
const PAGE_BYTES: usize = 5_000;
/// The most tombstones and pages that a change of offload states writes.
const OFFLOAD_OPS_MAX: usize = 120;

fn rolls(deps: &Deps, state: &State) -> Config {
    let config = &*deps.config;
    Config {
        idle_close: config.idle_close.max(config.idle_close_after(state.list.inline())),
        ..config.clone()
    }
}

/// How long an offloaded object is kept after its ledger is removed from the topic, in ms.
pub(super) fn removal_grace_ms(deps: &Deps) -> u64 {
    deps.tier.as_ref().map_or(GRACE_MS, |tier| tier.config.removal_grace_ms())
}

/// Ledgers and offloaded objects that a change of the topic record makes obsolete. They are deleted after the
/// change is committed.
#[derive(Debug, Default)]
pub(super) struct Obsolete {
    /// Ledgers to delete from bookies.
    ledgers: Vec<ClosedLedger>,
    /// Objects to delete, unless a remaining ledger still refers to them.
    garbage: Vec<LedgerGarbage>,
}

impl Obsolete {
    /// Adds the unarchived ledgers that an update removes, and the upload of a node that it abandons.
    fn add_removed(&mut self, state: &State, update: &Update, now_ms: u64, grace_ms: u64) {
        let list = &state.list;
        let removed = if update.deletes { list.count() } else { update.change.trim as u64 };
        for segment in list.within(list.unarchived()..list.start().ledgers + removed) {
            self.add(segment, now_ms, grace_ms);
        }
        if let Some(upload) = &list.layout().upload
            && (update.deletes || matches!(update.change.layout, Some(LayoutChange::Upload(_))))
        {
            let (garbage, _) = OffloadState::Prepared(upload.clone()).remove(now_ms, grace_ms);
            self.garbage.extend(garbage.map(|garbage| (ARCHIVE_NODE, garbage)));
        }
    }

    /// Adds the bookie copies and objects of a closed ledger that is removed from the topic.
    fn add(&mut self, segment: &Segment, now_ms: u64, grace_ms: u64) {
        let (garbage, on_bookies) = segment.offload.remove(now_ms, grace_ms);
        let key_ledger = segment.offload.key_ledger(segment.id());
        self.garbage.extend(garbage.map(|garbage| (key_ledger, garbage)));
        self.ledgers.extend(on_bookies.then(|| segment.ledger().clone()));
    }
}

/// Everything that one transaction on the topic's metadata record is to change.
#[derive(Debug, Default)]
pub(super) struct Update {
    pub(super) change: Change,
    pub(super) close: Option<ClosePlan>,
    pub(super) create: Option<CreatePlan>,
    /// Closes the side ledger that `change` adds.
    pub(super) side_close: Txn,
    /// Whether the transaction deletes the topic record and all ledgers, instead of writing the record.
    pub(super) deletes: bool,
}

/// An update of the topic's metadata record whose transaction is in flight.
#[derive(Debug)]
pub(super) struct PendingUpdate {
    pub(super) update: Update,
    /// The ledgers for which the transaction writes tombstones.
    pub(super) tombstoned: Vec<ClosedLedger>,
    op_id: u64,
    /// Size of the new topic record in bytes.
    record_bytes: usize,
}

/// The topic's state, with the version of the stored record that it is based on.
pub(super) struct CommittedRecord {
    /// The topic's ledger list as last committed, plus the progress of the open ledger.
    pub(super) state: State,
    pub(super) revision: Revision,
    /// The random id of this owner's last write, or of the version it loaded.
    op_id: u64,
    /// The rollover limits in force.
    pub(super) rolls: Config,
    /// A counter that increases with every committed change of the topic record, and every read of its list.
    pub(super) chain_version: u64,
    /// How often a repair was adopted.
    pub(super) repairs: u64,
    record_bytes: usize,
}

impl CommittedRecord {
    pub(super) fn new(opened: Opened, deps: &Deps) -> Self {
        let Opened { state, revision, op_id } = opened;
        let record_bytes = record::encode(&state, 0).len();
        let rolls = rolls(deps, &state);
        Self { state, revision, op_id, rolls, chain_version: 0, repairs: 0, record_bytes }
    }

    /// The approximate size of the transaction for a change.
    pub(super) fn bytes_for(&self, change: &Change) -> usize {
        self.record_bytes + list_writes::changed_pages(&self.state.list, change).len() * PAGE_BYTES
    }

    /// Copies into memory the changes that the repair task made to the topic record since this broker last
    /// wrote it. Returns false if `stored` differs in any other way.
    pub(super) fn adopt(&mut self, stored: &State, revision: Revision) -> bool {
        let ours = self.state.adopt(stored);
        if ours {
            self.revision = revision;
            self.repairs += 1;
        }
        ours
    }

    /// Copies the new ensembles from a record that was reloaded after a failed read, if only repair has
    /// changed it since our last write.
    pub(super) fn on_refreshed(&mut self, stored: &RefreshedRecord) {
        if stored.revision > self.revision && stored.op_id == self.op_id {
            self.adopt(&stored.state, stored.revision);
        }
    }

    /// Validates offload changes. Returns the change to commit and the data it makes obsolete.
    pub(super) fn plan_offload(&self, changes: &[OffloadChange]) -> Result<(Change, Obsolete), Refused> {
        let segments = self.state.segments().iter().map(|segment| (segment.id(), &segment.offload));
        let plan = across_ledgers::plan(segments, changes)?;
        let released = plan.tombstones.iter().filter_map(|ledger| self.state.segment(*ledger));
        let ledgers = released.map(|segment| segment.ledger().clone()).collect();
        let change = Change { offload: plan.next, ..Change::default() };
        let pages = list_writes::changed_pages(&self.state.list, &change).len();
        if plan.tombstones.len() == changes.len() && changes.len() + pages > OFFLOAD_OPS_MAX {
            // The other releases stay due.
            return self.plan_offload(&changes[..changes.len() / 2]);
        }
        Ok((change, Obsolete { ledgers, garbage: plan.garbage }))
    }

    /// Builds the transaction for `update`. It also writes the tombstones and garbage records (pending object
    /// deletions) for all data that the update makes obsolete, so that a crash cannot leak any.
    pub(super) fn prepare(
        &self,
        cx: &Context,
        mut update: Update,
        mut obsolete: Obsolete,
        op_id: u64,
    ) -> (Transaction, PendingUpdate) {
        let deps = &cx.deps;
        let deletes = update.deletes;
        let now = deps.clock.wall_ms();
        let grace_ms = removal_grace_ms(deps);
        let key = deps.keys.topic(&cx.topic);
        obsolete.add_removed(&self.state, &update, now, grace_ms);
        let mut tombstoned = obsolete.ledgers;
        let side = self.state.side.iter().map(|side| &side.ledger);
        tombstoned
            .extend(side.filter(|side| deletes || update.change.side_removed.contains(&side.id)).cloned());
        let mut txn = update.side_close.clone();
        txn.compares.extend(deps.guard.iter().cloned());
        txn.compares.push(Compare::ModRevision(key.clone(), self.revision));
        if let Some(close) = &update.close {
            txn.compares.extend(close.compares.iter().cloned());
            txn.ops.extend(close.ops.iter().cloned());
            if deletes || close.closed.last.is_none() {
                tombstoned.push(close.closed.clone());
            }
            update.change.close = Some((close.closed.clone(), now));
        }
        if let Some(plan) = &update.create {
            txn.compares.extend(plan.compares.iter().cloned());
            txn.ops.extend(plan.ops.iter().cloned());
        }
        for ledger in &tombstoned {
            let tombstone = record::encode_tombstone(ledger, self.state.topic_id, now);
            txn.ops.push(Op::put(deps.keys.tombstone(ledger.id), tombstone));
        }
        let mut next = self.state.clone();
        next.apply(&update.change);
        let kept = if deletes { &[] } else { &next.side_objects[..] };
        obsolete.garbage.extend(objects::removed(&self.state.side_objects, kept, now, grace_ms));
        txn.ops.extend(list_writes::ops(&deps.keys, &self.state, &next, &update.change, now + grace_ms));
        let remaining = if deletes { &[] } else { next.segments() };
        for (ledger, garbage) in
            unreferenced(obsolete.garbage, remaining.iter().map(|segment| &segment.offload))
        {
            let key = deps.keys.object_garbage(garbage.attempt.0);
            txn.ops.push(Op::put(key, garbage.encode(self.state.topic_id, ledger)));
        }
        let mut record_bytes = 0;
        if deletes {
            txn.ops.push(Op::delete(key.clone()));
            if cx.topic.partition_index().is_none() {
                txn.ops.push(Op::put(deps.keys.deleted_topic(&cx.topic), ""));
            }
        } else {
            next.writer_epoch = deps.owner_epoch;
            let record = record::encode(&next, op_id);
            record_bytes = record.len();
            txn.ops.push(Op::put(key.clone(), record));
        }
        let creates = update.create.as_ref().map(|plan| deps.keys.ledger(plan.id));
        // Appends wait for the outcome of a transaction that closes the ledger or deletes the topic, so only
        // other transactions may be retried past the deadline.
        let no_deadline_in_doubt = update.close.is_none() && !deletes;
        let over = Some((self.revision, self.op_id));
        let transaction = Transaction { key, op_id, over, creates, deletes, no_deadline_in_doubt, txn };
        (transaction, PendingUpdate { update, tombstoned, op_id, record_bytes })
    }

    /// Applies a committed update. Returns false if the record was read back and differs by more than a
    /// repair, which means that another owner wrote it.
    pub(super) fn apply(&mut self, deps: &Deps, done: &PendingUpdate, committed: &Committed) -> bool {
        self.revision = committed.record;
        self.op_id = done.op_id;
        self.state.apply(&done.update.change);
        self.rolls = rolls(deps, &self.state);
        self.record_bytes = done.record_bytes;
        self.chain_version += 1;
        self.state.writer_epoch = deps.owner_epoch;
        let stored = committed.stored.as_ref().filter(|_| !done.update.deletes);
        stored.is_none_or(|stored| self.adopt(stored, committed.record))
    }
}
