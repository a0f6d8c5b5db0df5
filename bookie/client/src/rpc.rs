//! [`BookieRpc`]: the interface between the ledger protocol and the bookies that store entries. It has three
//! implementations: in-process (`geminga-bookie`), gRPC ([`crate::grpc`]) and in-memory (`in_memory_bookies`,
//! for tests). All must pass the `conformance` suite.
//!
//! Every call names the incarnation that it expects. A bookie with another incarnation answers
//! `WrongIncarnation`, which says nothing about whether an entry existed. Reads answer `Found`, `NotFound` or
//! `Unknown`. Every error path returns `Unknown`, and only an intact index can prove `NotFound`.

use crate::entry::{Entry, Header};
use crate::grpc::health::Health;
use crate::quorum::QuorumSpec;
use crate::record::{LedgerAttributes, LedgerKind};
pub use crate::skipped::Skipped;
use futures::future::BoxFuture;
use geminga_common::ids::{BookieId, EntryId, Incarnation, LedgerId, Term, TopicId};
use std::fmt;
use std::sync::Arc;

/// Identifies a *store*: the data of one bookie in one incarnation. A bookie that loses its data keeps its id
/// and gets a new incarnation.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct BookieRef {
    /// The bookie's name, which stays the same when it loses its data.
    pub id: BookieId,
    /// The incarnation of the bookie's data.
    pub incarnation: Incarnation,
}

impl fmt::Display for BookieRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.id, self.incarnation)
    }
}

/// A request to store entries of one ledger. The bookie acknowledges the whole request once the entries, the
/// term and the attributes are durable.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Add {
    /// The ledger to which the entries belong.
    pub ledger: LedgerId,
    /// The writer's term. The bookie rejects the add if it has seen a higher term for this ledger.
    pub term: Term,
    /// Last add confirmed; `None` until the first entry is acknowledged.
    pub lac: Option<EntryId>,
    /// Last add fully replicated: this entry and all earlier ones are on their whole write quorum or are
    /// recorded for repair.
    pub lafr: Option<EntryId>,
    /// Identifies the ledger's topic or cursor log. Sent until the bookie has acknowledged an add for this
    /// ledger.
    pub attributes: Option<Arc<LedgerAttributes>>,
    /// The entries in ascending id order. May be empty, to send only a term or LAC.
    pub entries: Vec<Entry>,
}

/// Why an add was not stored, or may not have been.
#[derive(Clone, PartialEq, Eq, Hash, Debug, thiserror::Error)]
pub enum AddError {
    /// A recovery with a higher term has fenced the ledger. The writer must stop.
    #[error("ledger is fenced by a recovery with term {0}")]
    StaleTerm(Term),
    /// The bookie's incarnation differs from the one in the request.
    #[error("bookie incarnation mismatch: the bookie's data was lost or replaced")]
    WrongIncarnation,
    /// The bookie was told that the ledger is closed at the given entry (sealed), and the add goes beyond it.
    #[error("ledger is closed and accepts no later entries (last entry: {0:?})")]
    Sealed(Option<EntryId>),
    /// The ledger has been deleted.
    #[error("ledger is deleted")]
    Tombstoned,
    /// The entry already exists with different content. This is a protocol violation; nothing was
    /// overwritten.
    #[error("entry {0} already exists with different content")]
    Conflict(EntryId),
    /// The bytes do not match their checksum.
    #[error("checksum mismatch in entry {0}")]
    Corrupt(EntryId),
    /// The entry exceeds this bookie's size limit.
    #[error("entry {id} of {size} bytes exceeds this bookie's limit of {limit} bytes")]
    TooLarge {
        /// The id of the oversized entry.
        id: EntryId,
        /// The entry's size in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The bookie's disk is full.
    #[error("disk is full")]
    DiskFull,
    /// The bookie's storage has failed, for example after an fsync error, and accepts no more writes.
    #[error("the bookie's store has failed; see its log")]
    Failed,
    /// The bookie was unreachable, timed out or shut down. The add may or may not be stored.
    #[error("outcome unknown: {0}")]
    Unknown(&'static str),
}

/// Callback invoked exactly once, from any thread, with the result of an add. It must not block.
pub type AddDone = Box<dyn FnOnce(Result<(), AddError>) + Send>;

/// The priority class of a read. Bookies use it to keep catch-up reads from delaying tailing reads.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ReadClass {
    /// A read of recent entries, near the end of the topic.
    Tail,
    /// A read of older entries, for a consumer that is far behind.
    CatchUp,
    /// A background read for repair or scrub.
    Repair,
}

/// A request for consecutive entries from `first`, limited by `last` and `bytes_max`. The first entry is
/// returned even if it exceeds `bytes_max`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Read {
    /// The ledger to read from.
    pub ledger: LedgerId,
    /// First entry id to read.
    pub first: EntryId,
    /// Last entry id to read, inclusive.
    pub last: EntryId,
    /// Stop after this many payload bytes.
    pub bytes_max: usize,
    /// Priority class.
    pub class: ReadClass,
    /// The entries that the answer may leave out.
    pub skipped: Skipped,
}

/// A token that shows that a bookie looked an entry up in an uncorrupted index and did not find it.
/// [`ReadAnswer::NotFound`] cannot be built without one.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct AbsenceProof(());

impl AbsenceProof {
    /// Creates the token. Call this only after an index lookup that has checked that its shard is intact and
    /// the range is not corrupt, or to relay such a result: the gRPC decoder relays "not found", and
    /// [`crate::rollback`] relays a bookie's tombstone.
    #[must_use]
    pub fn from_intact_index() -> Self {
        Self(())
    }
}

/// Why a read returned [`ReadAnswer::Unknown`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum UnknownReason {
    /// Reading failed or the bytes do not match their checksum.
    Damaged,
    /// The bookie lost data that it once held, so it cannot tell whether it had the entry.
    DataLoss,
    /// The bookie's incarnation differs from the one in the request.
    WrongIncarnation,
    /// The bookie was unreachable, timed out or shut down.
    Unreachable,
}

/// The answer to a read.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum ReadAnswer {
    /// Consecutive entries that start at the first requested id. Never empty, but may be fewer than
    /// requested. Only [`Read::skipped`] allows gaps.
    Found(Vec<Entry>),
    /// An intact index shows that this bookie does not have the first requested entry.
    NotFound(AbsenceProof),
    /// The bookie may or may not have stored the first requested entry.
    Unknown(UnknownReason),
    /// The only copy of the entries from the first requested id up to `last` was lost, and an operator has
    /// accepted the loss. This is not proof that they were never written. Only the in-process transport
    /// returns it.
    Lost {
        /// Last lost id within the requested range.
        last: EntryId,
    },
}

/// An inclusive range of entry ids.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct IdRange {
    /// First id.
    pub first: EntryId,
    /// Last id, inclusive.
    pub last: EntryId,
}

/// The response to a fence request: the entries that a bookie holds at the end of a ledger. The bookie sends
/// it only after it has durably recorded the new term.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Tail {
    /// Highest LAC that this bookie has received.
    pub lac: Option<EntryId>,
    /// Highest LAFR (last add fully replicated) that this bookie has received.
    pub lafr: Option<EntryId>,
    /// Ranges of entry ids that the bookie has, ascending, from the fence request's `from` id on.
    pub present: Vec<IdRange>,
    /// Ranges of entry ids that corruption makes neither readable nor provably absent, ascending, from the
    /// fence request's `from` id on.
    pub doubtful: Vec<IdRange>,
    /// Up to 1 MiB of the bookie's entries, starting at the fence request's `from` id or at `lac`, whichever
    /// is higher. Recovery never needs entries below this bookie's LAC. The entry at the LAC is included
    /// because it may be the ledger's last one.
    pub entries: Vec<Entry>,
    /// Identifies the ledger's topic or cursor log, if the bookie has received that from the writer.
    pub attributes: Option<Arc<LedgerAttributes>>,
    /// Whether this bookie has the only copy and lost data, and an operator has accepted the loss. An id that
    /// is in neither `present` nor `doubtful` may then have existed. Only the in-process transport sets this.
    pub loss_accepted: bool,
}

/// Makes a ping larger than an Ethernet frame, so that it fails on a link that drops only large packets.
pub static PING_PADDING: [u8; 1600] = [0; _];

/// The most ledgers in one [`BookieRpc::fence_many`].
pub const FENCES_MAX: usize = 1000;

/// The highest entry that a bookie holds of a ledger, without its payload.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct LastEntry {
    /// The entry's id.
    pub id: EntryId,
    /// The entry's header.
    pub header: Header,
    /// Header and payload, in bytes.
    pub size: u64,
}

impl LastEntry {
    /// The size of the ledger up to and including this entry.
    #[must_use]
    pub fn ledger_bytes(&self) -> u64 {
        self.header.bytes_before + self.size
    }
}

impl From<&Entry> for LastEntry {
    fn from(entry: &Entry) -> Self {
        Self { id: entry.id, header: entry.header, size: entry.size() as u64 }
    }
}

/// Where a ledger ends on one bookie. The bookie sends it only after it has durably raised the term.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct LedgerEnd {
    /// Highest LAC that this bookie has received.
    pub lac: Option<EntryId>,
    /// Highest LAFR that this bookie has received.
    pub lafr: Option<EntryId>,
    /// Ranges of entry ids that the bookie has, ascending. Those up to `lafr` may be left out.
    pub present: Vec<IdRange>,
    /// `None` if the bookie has no entry.
    pub last: Option<LastEntry>,
    /// False if the ledger is sealed, or any part of it is known to be corrupt. The other fields are then unreliable.
    pub is_intact: bool,
}

/// The answers to [`BookieRpc::fence_many`], in the order of its ledgers.
pub type LedgerEnds = Vec<Result<LedgerEnd, ControlError>>;

/// Why a control call (any call except an add or a read) did not succeed.
#[derive(Clone, PartialEq, Eq, Hash, Debug, thiserror::Error)]
pub enum ControlError {
    /// A recovery with a higher term has fenced the ledger.
    #[error("ledger is fenced by a recovery with term {0}")]
    StaleTerm(Term),
    /// The bookie's incarnation differs from the one in the request.
    #[error("bookie incarnation mismatch: the bookie's data was lost or replaced")]
    WrongIncarnation,
    /// The ledger has been deleted.
    #[error("ledger is deleted")]
    Tombstoned,
    /// The bookie's storage has failed, for example after an fsync error.
    #[error("the bookie's store has failed; see its log")]
    Failed,
    /// The call failed or timed out, and may or may not have taken effect.
    #[error("outcome unknown: {0}")]
    Unknown(&'static str),
}

/// A bookie's state for one ledger.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LedgerStat {
    /// Highest term that the bookie has seen for the ledger; 0 if it does not know the ledger.
    pub term: Term,
    /// `Some(last entry)` if the bookie was told that the ledger is closed.
    pub sealed: Option<Option<EntryId>>,
    /// Highest LAC received.
    pub lac: Option<EntryId>,
    /// Ranges of ids that the bookie has.
    pub present: Vec<IdRange>,
    /// Identifies the ledger's topic or cursor log, if the bookie has received that from the writer.
    pub attributes: Option<Arc<LedgerAttributes>>,
}

/// The most ledgers in one answer of [`BookieRpc::list_ledgers`].
pub const LISTED_MAX: usize = 50_000;

/// A ledger that a bookie holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ListedLedger {
    /// The ledger's id.
    pub id: LedgerId,
    /// What it stores.
    pub kind: LedgerKind,
    /// The id of its topic or cursor log.
    pub owner: TopicId,
}

/// Asks a bookie to copy entries of a closed ledger from the other bookies of an ensemble, for repair. It
/// copies the entries that belong at the ensemble position `slot`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Replicate {
    /// The ledger. It is closed, so its entries are final.
    pub ledger: LedgerId,
    /// The ledger's ensemble size, write quorum and ack quorum.
    pub quorum: QuorumSpec,
    /// The position in the ensemble that the destination bookie fills.
    pub slot: u32,
    /// The fragment's ensemble, from which the entries are read.
    pub ensemble: Vec<Option<BookieRef>>,
    /// The entry ids to copy. They lie within one fragment and do not go beyond the ledger's last entry.
    pub ids: IdRange,
    /// The bookie answers once it has copied this many bytes, even if entries remain.
    pub bytes_max: u64,
}

/// The result of one [`Replicate`] call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Replicated {
    /// The entry id at which the next repair RPC must continue; `None` if the whole range is copied.
    pub next: Option<EntryId>,
    /// Number of entries copied.
    pub entries: u64,
    /// Number of bytes copied.
    pub bytes: u64,
}

/// Why a bookie could not copy the entries that repair asked it to copy.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReplicateError {
    /// No ensemble member returned an intact copy of this entry.
    #[error("no bookie returned entry {0}")]
    Unreadable(EntryId),
    /// The destination rejected the entries.
    #[error("cannot store the copied entries: {0}")]
    Store(AddError),
    /// The destination is unreachable, has another incarnation, or rejected the call.
    #[error(transparent)]
    Call(#[from] ControlError),
}

/// The entries that a bookie durably holds within a requested range.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Presence {
    /// Ranges of durable ids, ascending.
    pub present: Vec<IdRange>,
    /// Ranges of ids whose presence is unknown because of corruption.
    pub doubtful: Vec<IdRange>,
}

/// Calls to bookies. Adds are pipelined: calls for one ledger reach one bookie in call order.
pub trait BookieRpc: Send + Sync + 'static {
    /// Stores entries without blocking. Calls `done` exactly once: when the entries are durable, are
    /// rejected, or the implementation's deadline expires.
    fn add(&self, to: &BookieRef, add: Add, done: AddDone);
    /// Returns the latencies and backlogs of the bookies, if this transport measures them. Writers wait for a
    /// lagging bookie only if they know that it is healthy.
    fn measured_health(&self) -> Option<&Health> {
        None
    }
    /// Reads consecutive entries of a ledger from one bookie.
    fn read(&self, to: &BookieRef, read: Read) -> BoxFuture<'static, ReadAnswer>;
    /// Fences the ledger by durably rejecting terms below `term`, then reports the entries from `from`
    /// onwards.
    fn fence_tail(
        &self,
        to: &BookieRef,
        ledger: LedgerId,
        term: Term,
        from: EntryId,
    ) -> BoxFuture<'static, Result<Tail, ControlError>>;
    /// Fences up to [`FENCES_MAX`] ledgers, and reports where each ends. A term that is not above the bookie's is
    /// stale, so each bookie answers only one fence per ledger and term.
    fn fence_many(
        &self,
        to: &BookieRef,
        fences: Vec<(LedgerId, Term)>,
    ) -> BoxFuture<'static, Result<LedgerEnds, ControlError>>;
    /// Informs the bookie that the ledger is closed at `last` (`None` if it is empty). The bookie drops any
    /// later entries. Idempotent.
    fn seal(
        &self,
        to: &BookieRef,
        ledger: LedgerId,
        last: Option<EntryId>,
    ) -> BoxFuture<'static, Result<(), ControlError>>;
    /// Deletes a ledger whose tombstone is committed. Idempotent, durable when answered.
    fn delete(&self, to: &BookieRef, ledger: LedgerId) -> BoxFuture<'static, Result<(), ControlError>>;
    /// Returns the bookie's state for a ledger. The listed entries are durable, so repair may count them as
    /// copies.
    fn stat(&self, to: &BookieRef, ledger: LedgerId) -> BoxFuture<'static, Result<LedgerStat, ControlError>>;
    /// Lists the bookie's next [`LISTED_MAX`] undeleted ledgers above `after`, in ascending order. It omits those
    /// that it has only received from repair.
    fn list_ledgers(
        &self,
        _to: &BookieRef,
        _after: LedgerId,
    ) -> BoxFuture<'static, Result<Vec<ListedLedger>, ControlError>> {
        Box::pin(async { Err(ControlError::Unknown("this transport cannot list ledgers")) })
    }
    /// Returns whether the bookie's process answers. A transport should not let this wait for the bookie's disk
    /// or for other calls, so that load does not look like a broken link.
    fn ping(&self, to: &BookieRef) -> BoxFuture<'static, bool> {
        let answer = self.stat(to, LedgerId(0));
        Box::pin(async { !matches!(answer.await, Err(ControlError::Unknown(_))) })
    }
    /// Makes the bookie copy the entries of a closed ledger that it lacks. The bookie stores them regardless
    /// of its term for the ledger, and leaves the term unchanged. May take seconds.
    fn replicate(
        &self,
        to: &BookieRef,
        request: Replicate,
    ) -> BoxFuture<'static, Result<Replicated, ReplicateError>>;
    /// Returns whether an operator has accepted a loss that may affect this ledger on this bookie. Applies to
    /// unreplicated ledgers and to ledgers from before a metadata rollback.
    fn has_accepted_loss(&self, _to: &BookieRef, _ledger: LedgerId) -> bool {
        false
    }
    /// Describes the location of known corruption in this ledger, if this bookie holds the only copy. It only
    /// explains an `Unknown` answer in error messages; no protocol decision depends on it.
    fn only_copy_damaged(&self, _to: &BookieRef, _ledger: LedgerId) -> Option<String> {
        None
    }
    /// Returns the ids in the range that the bookie durably holds. Repair uses it to verify a copy.
    fn presence(
        &self,
        to: &BookieRef,
        ledger: LedgerId,
        ids: IdRange,
    ) -> BoxFuture<'static, Result<Presence, ControlError>>;
}
