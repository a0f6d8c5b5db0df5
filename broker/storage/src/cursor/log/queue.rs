//! The command queue between a cursor log's handles and its task.

use super::error::{Failed, WriteError};
use crate::cursor::id::CursorId;
use crate::cursor::log_state::{Attachments, Cursors};
use crate::cursor::record::{CursorImage, Record};
use crate::cursor::state::Delta;
use geminga_bookie_client::ledgers::WriterEvent;
use geminga_bookie_client::registry::suspects::Suspect;
use geminga_common::ids::{LedgerId, TopicId};
use geminga_common::names::SubscriptionName;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::CancellationToken;

/// A completion callback. Called once, on the log's task or the caller's; must not block.
pub type Done = Box<dyn FnOnce(Result<(), WriteError>) + Send>;

/// A delta (a set of new acks) that was rejected because the queue is full. Pass it to
/// `AckState::restore_delta` and retry later.
pub struct QueueFull {
    /// The acks that were not queued.
    pub delta: Delta,
    /// The completion callback of the rejected acks. It has not been called.
    pub done: Done,
}

impl std::fmt::Debug for QueueFull {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("QueueFull").field("delta", &self.delta).finish_non_exhaustive()
    }
}

/// A callback that is always called. If it is dropped without a result, it reports that the log is closed.
pub(super) struct Reply(Option<Done>);

impl Reply {
    pub(super) fn new(done: Done) -> Self {
        Self(Some(done))
    }

    pub(super) fn send(mut self, result: Result<(), WriteError>) {
        if let Some(done) = self.0.take() {
            done(result);
        }
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        if let Some(done) = self.0.take() {
            done(Err(Failed::Closed.into()));
        }
    }
}

/// The cursors of a topic: name, id, state.
pub type Subscriptions = Vec<(SubscriptionName, CursorId, CursorImage)>;

pub(super) enum Command {
    Create {
        topic: TopicId,
        subscription: SubscriptionName,
        image: CursorImage,
        reply: oneshot::Sender<Result<CursorId, WriteError>>,
    },
    Write(Record, Reply),
    /// Attachment records. Those of a deleted cursor are skipped.
    AttachAll(Vec<Record>, Reply),
    Ledgers(oneshot::Sender<Vec<(LedgerId, u64, u64)>>),
    Query(TopicId, oneshot::Sender<Result<(Subscriptions, Attachments), WriteError>>),
    All(oneshot::Sender<Result<Cursors, WriteError>>),
    Close(Reply),
}

#[derive(Default)]
pub(super) struct Queue {
    pub(super) commands: Vec<Command>,
    pub(super) bytes: usize,
    pub(super) events: Vec<WriterEvent>,
    /// Bookies that are suspected to be down.
    pub(super) suspects: Vec<Arc<Vec<Suspect>>>,
    pub(super) failed: Option<Failed>,
    /// Whether every `CursorLog` handle of this log has been dropped.
    pub(super) abandoned: bool,
    /// Set by `CursorLog::close_idle_ledger`.
    pub(super) is_idle_check_due: bool,
}

/// The state that the `CursorLog` handles share with the log's task.
pub(super) struct Shared {
    pub(super) queue: Mutex<Queue>,
    pub(super) wake: Notify,
    pub(super) ended: CancellationToken,
    pub(super) bytes_max: usize,
}

impl Shared {
    pub(super) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            queue: Mutex::default(),
            wake: Notify::new(),
            ended: CancellationToken::new(),
            bytes_max,
        })
    }
}
