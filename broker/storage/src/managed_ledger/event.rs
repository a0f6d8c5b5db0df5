//! The asynchronous interface of a managed ledger: events go in, outputs come out, and tokens match outputs
//! to requests.

use super::commit::Outcome;
use super::entry::ReadEntry;
use super::error::{AppendFailure, ChangeError, PoisonReason, ReadError};
use super::state::State;
use geminga_bookie_client::ledgers::WriterEvent;
use geminga_bookie_client::rpc::ReadClass;
use geminga_common::ids::{LedgerId, Position};
use geminga_common::metadata::{MetaError, Revision};
use std::sync::Arc;

/// Queues an event for the topic's task. Called from any thread; must not block.
pub type Events = Arc<dyn Fn(Event) + Send + Sync>;

/// The result of background work, to be passed to `ManagedLedger::on_event`. Opaque.
#[derive(Debug)]
pub struct Event(pub(super) EventKind);

#[derive(Debug)]
pub(super) enum EventKind {
    Writer(WriterEvent),
    Allocated(Result<LedgerId, MetaError>),
    Committed(Outcome),
    Fetched(Fetched),
    Points(Token, Result<Vec<ReadEntry>, ReadError>),
    Found(Token, Result<Option<Position>, ReadError>),
    Refreshed(Arc<RefreshedRecord>),
    /// Outputs are waiting to be collected.
    Wake,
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

/// The topic record as reloaded after a failed read.
#[derive(Debug)]
pub(super) struct RefreshedRecord {
    pub(super) state: State,
    pub(super) op_id: u64,
    pub(super) revision: Revision,
}

/// Identifies a request whose result arrives as an [`Output`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Token(pub u64);

/// Issues the tokens of one managed ledger.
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
    /// Cached entries, in order. Only a point read can return none.
    Ready(Vec<ReadEntry>),
    /// The entries will arrive as [`Output::Read`].
    Pending(Token),
    /// No entry at or after the position is confirmed yet.
    AtEnd,
}

/// A result for the topic's task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Output {
    /// The oldest `count` pending entries are durable, at consecutive positions of one ledger.
    Appended {
        /// Position of the first entry.
        first: Position,
        /// Number of entries.
        count: u32,
    },
    /// `count` pending entries failed. They are always the most recently appended ones.
    AppendFailed {
        /// Number of entries.
        count: u32,
        /// The cause.
        error: AppendFailure,
    },
    /// The result of a pending sequential or point read.
    Read {
        /// The request.
        token: Token,
        /// The entries.
        result: Result<Vec<ReadEntry>, ReadError>,
    },
    /// The result of a search.
    Found {
        /// The request.
        token: Token,
        /// The first matching position, or `None` if every entry precedes the target.
        result: Result<Option<Position>, ReadError>,
    },
    /// Ledgers were trimmed.
    Trimmed {
        /// The topic's new first position.
        first: Position,
        /// Number of ledgers removed.
        ledgers: usize,
    },
    /// The result of a terminate, rollover, close or delete, or of a change of properties, epoch or offload
    /// state.
    RecordChanged {
        /// The request.
        token: Token,
        /// `Ok` once the change is durable.
        result: Result<(), ChangeError>,
    },
    /// The managed ledger has failed permanently. All pending appends were reported as failed before this.
    Poisoned(PoisonReason),
}
