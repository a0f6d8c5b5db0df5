//! [`Ledgers`]: the interface that a managed ledger uses to create, write, read, recover and delete ledgers.
//!
//! Metadata changes are returned as *plans* (conditions and writes). The ledger's owner commits a plan in the
//! same transaction as its own topic record.

pub(crate) mod client;
pub(crate) mod hedge;
mod ids;
pub mod read;
#[cfg(test)]
mod tests;

pub use client::{LedgerClient, LedgerClientDeps};
pub use ids::{ID_LIFETIME, next_unleased, raise as raise_ids};

use crate::entry::{Entry, Header, Payload};
use crate::ownership::Ownership;
use crate::quorum::QuorumSpec;
use crate::record::{ClosedLedger, Fragment, LedgerAttributes};
use crate::registry::suspects::Suspect;
use crate::rpc::{IdRange, LastEntry, ReadClass, Skipped};
use futures::future::BoxFuture;
use geminga_common::error::Code;
use geminga_common::ids::{EntryId, LedgerId, Term, WalId};
use geminga_common::metadata::{Compare, MetaError, Op, Revision};
use std::sync::Arc;

/// An entry to be appended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewEntry {
    /// Fixed header.
    pub header: Header,
    /// Payload.
    pub payload: Payload,
}

/// Where a ledger's entries are stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum StorageClass {
    /// On bookies.
    #[default]
    Bookkeeper,
    /// In a write-ahead log on object storage.
    Object,
}

impl StorageClass {
    /// The name in policies and settings.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Bookkeeper => "bookkeeper",
            Self::Object => "object",
        }
    }

    /// The class with this name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        [Self::Bookkeeper, Self::Object].into_iter().find(|it| it.name() == name)
    }
}

/// How a new ledger is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    /// On bookies, with this quorum.
    Bookies(QuorumSpec),
    /// In this process's write-ahead log.
    ObjectStore,
}

impl Target {
    /// The storage class of such ledgers.
    #[must_use]
    pub fn class(self) -> StorageClass {
        match self {
            Self::Bookies(_) => StorageClass::Bookkeeper,
            Self::ObjectStore => StorageClass::Object,
        }
    }
}

/// The metadata transaction that creates a ledger. Commit `compares` and `ops`, then call
/// [`Ledgers::writer`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CreatePlan {
    /// The id of the new ledger.
    pub id: LedgerId,
    /// The new ledger's ensemble size, write quorum and ack quorum.
    pub quorum: QuorumSpec,
    /// First fragment: the chosen ensemble. It has no members on object storage.
    pub fragment: Fragment,
    /// The write-ahead log of a ledger on object storage.
    pub wal: Option<WalId>,
    /// Identifies the topic or cursor log to which the new ledger belongs.
    pub attributes: Arc<LedgerAttributes>,
    /// Transaction conditions: the ledger has no metadata record yet, and its id is above the range of old
    /// ids for which bookies may reject adds.
    pub compares: Vec<Compare>,
    /// Transaction operations: they write the new ledger's metadata record, in the open state.
    pub ops: Vec<Op>,
    /// The creator's ownership, if a later owner may resume the ledger.
    pub resumable: Option<Ownership>,
}

impl CreatePlan {
    /// Returns the information needed to read the new ledger.
    #[must_use]
    pub fn view(&self) -> LedgerView {
        let fragments = self.wal.is_none().then(|| self.fragment.clone()).into_iter().collect();
        LedgerView { id: self.id, quorum: self.quorum, fragments, wal: self.wal }
    }
}

/// The object store cannot serve a ledger now.
#[derive(Clone, PartialEq, Eq, Hash, Debug, thiserror::Error)]
#[error("{reason}")]
pub struct StoreFailure {
    /// The error code.
    pub code: Code,
    /// What has failed.
    pub reason: String,
}

/// The metadata transaction that closes a ledger. Commit `compares` and `ops`, and store `closed` in the same
/// transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClosePlan {
    /// The summary of the closed ledger, to be stored in the metadata record of its topic or cursor log.
    pub closed: ClosedLedger,
    /// Condition: the ledger record is unchanged since this writer last wrote or read it.
    pub compares: Vec<Compare>,
    /// Deletes the ledger record, or stores it as closed if some entries need repair.
    pub ops: Vec<Op>,
}

/// Why a ledger could not be created.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CreateError {
    /// Too few writable bookies.
    #[error("too few writable bookies to create a ledger: {available} available, {needed} needed")]
    NotEnoughBookies {
        /// Number of writable bookies.
        available: usize,
        /// Number of writable bookies needed: the ack quorum.
        needed: usize,
    },
    /// The process has no write-ahead log on object storage.
    #[error("cannot create a ledger on object storage: {0}")]
    ObjectStore(StoreFailure),
}

/// Why an append failed. An error reported in [`Progress::failed`] is permanent for that writer.
#[derive(Clone, PartialEq, Eq, Hash, Debug, thiserror::Error)]
pub enum AppendError {
    /// Another broker has started to recover the ledger. Its recovery decides the outcome of pending appends.
    #[error("ledger fenced: another owner is recovering it")]
    Fenced,
    /// Too few bookies accept writes. The outcome of pending appends is unknown.
    #[error("ack quorum not reachable: too few bookies accept writes")]
    NotEnoughBookies,
    /// The entry exceeds the size limit; a retry cannot succeed.
    #[error("entry of {size} bytes exceeds the limit of {limit} bytes")]
    TooLarge {
        /// Size in bytes.
        size: usize,
        /// Limit in bytes.
        limit: usize,
    },
    /// A bookie's disk is full, and no other bookie can replace it.
    #[error("a bookie's disk is full, and no other bookie can replace it")]
    DiskFull,
    /// The write-ahead log has stored nothing for too long. The outcome of pending appends is unknown.
    #[error("the write-ahead log on object storage has not accepted writes in time")]
    Stalled,
    /// The writer was closed.
    #[error("cannot append: the ledger's writer is closed")]
    Closed,
}

/// Advice appended to errors about an unreplicated ledger that is corrupt.
const ONLY_COPY_DAMAGED: &str = "this is the only copy. Stop the server and restore the file from a \
    backup, or run `geminga admin accept-loss` to list the lost entries and continue without them";

/// Why a read failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReadError {
    /// Enough bookies reported the entry absent to prove that it does not exist. At or below the LAC, this
    /// means data loss.
    #[error("entry {0} does not exist")]
    NoSuchEntry(EntryId),
    /// No bookie returned the entry. Retry later.
    #[error("entry {0} is temporarily unavailable: no bookie returned it")]
    Unavailable(EntryId),
    /// The only copy is corrupt, so it cannot be repaired. The string describes the location of the
    /// corruption.
    #[error("entry {0} cannot be read: {1}; {ONLY_COPY_DAMAGED}")]
    Damaged(EntryId, String),
    /// The only copy of these entries was lost, and an operator has accepted the loss.
    #[error("entries {} to {} are permanently lost", .0.first, .0.last)]
    Lost(IdRange),
    /// The entry is in a write-ahead log that cannot be read now.
    #[error("entry {0} cannot be read: {1}")]
    ObjectStore(EntryId, StoreFailure),
}

/// Why a recovery did not close its ledger.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecoverError {
    /// The ledger has no metadata record of its own: it was deleted, or it was closed and is now described in
    /// the record of its topic or cursor log.
    #[error("ledger {0} has no record in the metadata store: it is already closed or deleted")]
    NoRecord(LedgerId),
    /// Too few bookies answered to determine the last entry. The string lists the bookies that failed. The
    /// ledger stays in the `Recovering` state; retry with backoff.
    #[error("cannot recover ledger {0} yet: {1}. Check these bookies and their logs")]
    Undecided(LedgerId, String),
    /// The last entry cannot be determined because the only copy is corrupt, and retrying does not help. The
    /// string describes the location of the corruption.
    #[error("cannot recover ledger {0}: {1}; {ONLY_COPY_DAMAGED}")]
    Damaged(LedgerId, String),
    /// The ledger is in a write-ahead log that cannot be recovered now.
    #[error("cannot recover ledger {0} yet: {1}")]
    ObjectStore(LedgerId, StoreFailure),
    /// Other recoveries kept changing the ledger record or fencing this one.
    #[error("recovery of ledger {0} was superseded by another recovery")]
    Superseded(LedgerId),
    /// The caller's ownership of the bundle has ended.
    #[error("cannot recover ledger {0}: this broker no longer owns its bundle")]
    NotOwner(LedgerId),
    /// The metadata store returned an error.
    #[error(transparent)]
    Metadata(#[from] MetaError),
}

/// The information needed to locate a ledger's entries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LedgerView {
    /// The ledger's id.
    pub id: LedgerId,
    /// The ledger's ensemble size, write quorum and ack quorum.
    pub quorum: QuorumSpec,
    /// The ledger's fragments (ranges of entries that share an ensemble), ordered by first entry id.
    pub fragments: Vec<Fragment>,
    /// The write-ahead log of a ledger on object storage, which has no fragments.
    pub wal: Option<WalId>,
}

impl ClosedLedger {
    /// Returns the information needed to read this ledger.
    #[must_use]
    pub fn view(&self) -> LedgerView {
        LedgerView { id: self.id, quorum: self.quorum, fragments: self.fragments.clone(), wal: self.wal }
    }
}

/// An opaque completion or timer event for a ledger writer. Pass it to [`Writer::on_event`] on the task that
/// owns the writer.
#[derive(Debug)]
pub struct WriterEvent {
    /// The ledger whose writer must receive the event.
    pub ledger: LedgerId,
    pub(crate) kind: crate::writer::EventKind,
}

impl WriterEvent {
    /// An event that only makes the writer's owner look at its progress.
    #[must_use]
    pub fn wake(ledger: LedgerId) -> Self {
        Self { ledger, kind: crate::writer::EventKind::Wake }
    }
}

/// The callback that receives a ledger writer's events. It is called from any thread, and must only queue the
/// event for the task that owns the writer.
pub type WriterEvents = Arc<dyn Fn(WriterEvent) + Send + Sync>;

/// Replication status of the acknowledged entries of an open ledger.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplicationStatus {
    /// No copies are known to be missing.
    Full,
    /// A position in the ensemble has no bookie. Entries stay under-replicated, including new ones, until a
    /// bookie fills it.
    Vacant,
    /// Entries may be under-replicated, and a bookie can take the copies; or a bookie is being drained.
    /// Repair starts once the ledger is closed.
    RepairDue,
}

/// A snapshot of a writer's progress.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Progress {
    /// Last add confirmed: this entry and all earlier ones are durable on an ack quorum.
    pub lac: Option<EntryId>,
    /// Last add fully replicated: this entry and all earlier ones are on their whole write quorum or are
    /// recorded for repair. Before closing, wait up to 1 s for it to reach `lac`. The close records any
    /// remaining gap for repair.
    pub lafr: Option<EntryId>,
    /// Last entry id assigned by `append`.
    pub last_sent: Option<EntryId>,
    /// Whether an ensemble change is being committed. Acknowledgements wait for it. Do not close the ledger
    /// now: both writes are conditional on the revision of the ledger's record, so one would fail.
    pub changing: bool,
    /// Replication status, based on the ledger record and on the possibly failed bookies passed to
    /// [`Writer::probe`].
    pub copies: ReplicationStatus,
    /// Set once the writer has failed permanently.
    pub failed: Option<AppendError>,
}

impl Progress {
    /// Returns whether no append and no ensemble change is in flight.
    #[must_use]
    pub fn drained(&self) -> bool {
        self.lac == self.last_sent && !self.changing
    }
}

/// The single writer of an open ledger. Owned by one task; never blocks.
pub trait Writer: Send {
    /// Returns the id of the ledger being written.
    fn ledger(&self) -> LedgerId;
    /// Returns where the ledger is stored.
    fn class(&self) -> StorageClass;
    /// Returns the current fragments, for reading the open ledger.
    fn view(&self) -> LedgerView;
    /// Assigns consecutive ids to the entries, sends them and returns the first id. An entry is acknowledged
    /// when [`Progress::lac`] reaches its id.
    ///
    /// # Errors
    /// The writer has failed or is closed, or an entry is too large. Nothing was sent.
    fn append(&mut self, entries: Vec<NewEntry>) -> Result<EntryId, AppendError>;
    /// Handles an event and returns the resulting progress.
    fn on_event(&mut self, event: WriterEvent) -> Progress;
    /// Returns the current progress.
    fn progress(&self) -> Progress;
    /// Sends an empty add to each suspect (a bookie that may have failed) in the current ensemble, and
    /// replaces those that fail, without waiting for the next append. The results arrive as events. If any
    /// fragment contains a suspect whose copies may be lost, [`Progress::copies`] reports that repair is due.
    /// So it does for a bookie that is being drained; call this without suspects when a drain begins or ends.
    fn probe(&mut self, suspects: &[Suspect]);
    /// Stops accepting appends and returns the metadata transaction that closes the ledger at the LAC. Call
    /// it when nothing is in flight or the writer has failed for lack of bookies. Only recovery may close a
    /// fenced ledger.
    ///
    /// # Errors
    /// [`AppendError::Fenced`] if the writer was fenced.
    fn plan_close(&mut self) -> Result<ClosePlan, AppendError>;
}

/// The result of recovery: a closed ledger whose record is stored at `revision`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recovered {
    /// The summary of the closed ledger, to be stored in the metadata record of its topic or cursor log.
    pub closed: ClosedLedger,
    /// The condition for committing `ops`: the ledger's metadata record is unchanged since recovery closed
    /// it.
    pub compares: Vec<Compare>,
    /// Deletes the ledger's own metadata record, unless the ledger needs repair. Commit these operations in
    /// the transaction that stores `closed` in the record of the topic or cursor log.
    pub ops: Vec<Op>,
    /// The closed record's revision.
    pub revision: Revision,
    /// The term at which the ledger was closed.
    pub term: Term,
    /// Header of the last entry, if any. The topic's message index continues from it.
    pub last_header: Option<Header>,
    /// Identifies the ledger's topic or cursor log. Taken from the bookies, or from the ledger's metadata
    /// record if no bookie returned the attributes.
    pub attributes: Option<Arc<LedgerAttributes>>,
    /// Ranges of entries that are known to have been acknowledged and are permanently lost, ascending. They
    /// may extend beyond the last entry.
    pub lost: Vec<IdRange>,
}

/// An open ledger that a new owner has taken over.
pub struct Resumed {
    /// The writer. Its LAC is `last`.
    pub writer: Box<dyn Writer>,
    /// The last entry of the earlier writers, if any.
    pub last: Option<LastEntry>,
    /// The writer refuses appends, so the ledger must close.
    pub has_ended: bool,
}

/// The operations with which topics and cursor logs create, write, read, recover and delete their ledgers.
pub trait Ledgers: Send + Sync + 'static {
    /// Returns an unused id greater than `above`, from the block of ids that this process has reserved. Use
    /// it within [`ID_LIFETIME`].
    fn allocate_id(&self, above: Option<LedgerId>) -> BoxFuture<'static, Result<LedgerId, MetaError>>;
    /// Completes when ledgers can be planned for `target`, which is at once unless a write-ahead log must be started.
    fn prepare(&self, _target: Target) -> BoxFuture<'static, Result<(), CreateError>> {
        Box::pin(std::future::ready(Ok(())))
    }
    /// Chooses where a new ledger is stored and returns the metadata transaction that creates the ledger.
    /// Nothing is written. Call [`Ledgers::prepare`] first.
    ///
    /// # Errors
    /// See [`CreateError`].
    fn plan_create(&self, id: LedgerId, attributes: LedgerAttributes) -> Result<CreatePlan, CreateError> {
        self.plan_create_with(id, attributes, self.default_target(), None)
    }
    /// As [`Ledgers::plan_create`], with another target than the default. With `resumable`, the creator's
    /// ownership, a later owner may [resume](Ledgers::resume) the ledger. Its close must then be committed under the guard.
    ///
    /// # Errors
    /// See [`CreateError`].
    fn plan_create_with(
        &self,
        id: LedgerId,
        attributes: LedgerAttributes,
        target: Target,
        resumable: Option<Ownership>,
    ) -> Result<CreatePlan, CreateError>;
    /// The quorum of new ledgers on bookies that no persistence policy applies to.
    fn default_quorum(&self) -> QuorumSpec;
    /// The target of new ledgers that no persistence policy applies to.
    fn default_target(&self) -> Target {
        Target::Bookies(self.default_quorum())
    }
    /// Returns the writer for a new ledger, once the transaction in `plan` has been committed at `revision`.
    fn writer(&self, plan: CreatePlan, revision: Revision, events: WriterEvents) -> Box<dyn Writer>;
    /// Fences a ledger that a former owner left open, and returns a writer that continues or only closes it. Commit its close under the
    /// guard. Returns `None` if the ledger must be recovered instead.
    fn resume(
        &self,
        id: LedgerId,
        owner: Ownership,
        events: WriterEvents,
    ) -> BoxFuture<'static, Result<Option<Resumed>, MetaError>>;
    /// Fences, recovers and closes a ledger. Idempotent; safe against a live writer and other recoverers.
    fn recover_as(
        &self,
        id: LedgerId,
        owner: Ownership,
    ) -> BoxFuture<'static, Result<Recovered, RecoverError>>;
    /// As [`Ledgers::recover_as`], for a ledger that was not created as resumable.
    fn recover(&self, id: LedgerId) -> BoxFuture<'static, Result<Recovered, RecoverError>> {
        self.recover_as(id, Ownership::default())
    }
    /// Reads consecutive entries from `first` up to at most `last` and verifies their checksums. Returns at
    /// least one entry.
    fn read(
        &self,
        view: &LedgerView,
        first: EntryId,
        last: EntryId,
        bytes_max: usize,
        class: ReadClass,
    ) -> BoxFuture<'static, Result<Vec<Entry>, ReadError>>;
    /// Like [`Ledgers::read`], but the result may lack the entries in `skipped`.
    fn read_skipping(
        &self,
        view: &LedgerView,
        ids: IdRange,
        _skipped: Skipped,
        bytes_max: usize,
        class: ReadClass,
    ) -> BoxFuture<'static, Result<Vec<Entry>, ReadError>> {
        self.read(view, ids.first, ids.last, bytes_max, class)
    }
    /// Returns whether an operator has accepted a loss that may affect this ledger, so that it may be
    /// incomplete.
    fn has_accepted_loss(&self, _view: &LedgerView) -> bool {
        false
    }
    /// Deletes a ledger whose tombstone is committed from all bookies in its fragments and from other bookies
    /// that may still have copies. Returns true once each of them has confirmed the deletion or has been
    /// permanently removed. An unreachable bookie does not count as confirmed.
    fn delete(&self, view: &LedgerView) -> BoxFuture<'static, bool>;
}
