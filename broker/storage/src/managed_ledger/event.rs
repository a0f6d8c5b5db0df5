//! The asynchronous interface of a managed ledger: events go in, outputs come out, and tokens match outputs
//! to requests.

use super::commit::Outcome;
use super::entry::ReadEntry;
use super::error::{AppendFailure, ChangeError, PoisonReason, ReadError};
use super::history::{Link, ListError, Lookup};
use super::state::{Segment, State};
use geminga_bookie_client::ledgers::{WriterEvent, WriterEvents};
use geminga_bookie_client::rpc::ReadClass;
use geminga_common::ids::{LedgerId, Position};
use geminga_common::metadata::Revision;
use std::sync::Arc;

/// Queues an event for the topic's task. Called from any thread; must not block.
pub type Events = Arc<dyn Fn(Event) + Send + Sync>;

/// Returns the callback that queues a ledger writer's events.
pub(super) fn writer_events(events: &Events) -> WriterEvents {
    let events = events.clone();
    Arc::new(move |event| events(Event(EventKind::Writer(event))))
}

/// The result of background work, to be passed to `ManagedLedger::on_event`. Opaque.
#[derive(Debug)]
pub struct Event(pub(super) EventKind);

#[derive(Debug)]
pub(super) enum EventKind {
    Writer(WriterEvent),
    Allocated(Result<LedgerId, AppendFailure>),
    Committed(Outcome),
    Fetched(Fetched),
    Points {
        token: Token,
        result: Result<Vec<ReadEntry>, ReadError>,
        /// The number of entries that were not cached.
        fetched: u64,
    },
    Found(Token, Result<Option<Position>, ReadError>),
    Refreshed(Arc<RefreshedRecord>),
    Listed(Box<Listed>),
    /// The upload of an archive node has ended.
    Archived(Option<Box<Link>>),
    /// The metadata store allows the next background change.
    Paced,
    /// Makes the topic's task call `on_event`, to collect outputs that a request has produced.
    Wake,
}

/// The result of a read of pages or archive nodes.
#[derive(Debug)]
pub(super) struct Listed {
    pub(super) lookup: Lookup,
    pub(super) is_background: bool,
    pub(super) result: Result<Vec<Segment>, ListError>,
}

/// The result of one read from storage.
#[derive(Debug)]
pub(super) struct Fetched {
    pub(super) from: Position,
    pub(super) class: ReadClass,
    /// Whether the ledger was in the object store when the read began.
    pub(super) had_object: bool,
    pub(super) result: Result<Vec<ReadEntry>, ReadError>,
}

/// The topic's metadata record, reloaded after a read from bookies failed, in case repair moved the ledger.
#[derive(Debug)]
pub(super) struct RefreshedRecord {
    pub(super) state: State,
    pub(super) op_id: u64,
    pub(super) revision: Revision,
}

/// Identifies a request whose result arrives as an [`Output`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Token(pub u64);

/// Issues the tokens that match one managed ledger's requests to their results.
#[derive(Debug, Default)]
pub(super) struct Tokens(u64);

impl Tokens {
    pub(super) fn issue(&mut self) -> Token {
        self.0 += 1;
        Token(self.0)
    }
}

/// The immediate result of a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadOutcome {
    /// The requested entries, from the cache and in order. Only `read_at` can return an empty list.
    Ready(Vec<ReadEntry>),
    /// The entries will arrive as [`Output::Read`].
    Pending(Token),
    /// No entry at or after the position is confirmed yet.
    AtEnd,
}

/// A result or notification that a managed ledger reports to the topic's task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Output {
    /// The oldest `count` pending entries are durable, at consecutive positions of one ledger.
    Appended {
        /// Position of the first entry that became durable.
        first: Position,
        /// The number of entries that became durable.
        count: u32,
    },
    /// `count` pending entries failed. They are always the most recently appended ones.
    AppendFailed {
        /// The number of entries that failed.
        count: u32,
        /// Why the entries could not be appended.
        error: AppendFailure,
    },
    /// The result of a `read` or `read_at` call that returned `ReadOutcome::Pending`.
    Read {
        /// The token that the read call returned.
        token: Token,
        /// The entries that were read, or why the read failed.
        result: Result<Vec<ReadEntry>, ReadError>,
    },
    /// The result of a search by publish time or by message index.
    Found {
        /// The token that `find_by_time` or `find_by_index` returned.
        token: Token,
        /// The first matching position, or `None` if every entry precedes the target.
        result: Result<Option<Position>, ReadError>,
    },
    /// A read of the ledger list has ended, so positions and counts may have become exact.
    Listed,
    /// Ledgers were trimmed.
    Trimmed {
        /// The topic's new first position.
        first: Position,
        /// Number of ledgers removed.
        ledgers: usize,
    },
    /// The result of a terminate, rollover, close or delete, or of a change of properties, epoch, offload
    /// state or side ledgers.
    RecordChanged {
        /// The token that was returned when the change was requested.
        token: Token,
        /// `Ok` once the change is durable.
        result: Result<(), ChangeError>,
    },
    /// The managed ledger has failed permanently. All pending appends were reported as failed before this.
    Poisoned(PoisonReason),
}
