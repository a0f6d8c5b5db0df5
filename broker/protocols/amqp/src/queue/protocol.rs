//! The interface between queues and the protocol that declares them.

use super::types::{QueueError, QueueSpec, Settings};
use bytes::Bytes;
use futures::future::BoxFuture;

pub(super) use geminga_broker_queue::DeathReason;

/// A message on its way out of its queue.
pub struct DeadLetter {
    /// The message.
    pub payload: Bytes,
    /// Why it leaves.
    pub reason: DeathReason,
    /// Whether an earlier attempt has failed.
    pub is_retry: bool,
    /// The ids of the queues that have taken it so far.
    pub taken_by: Vec<u64>,
    /// `None` if it was not admitted.
    pub(crate) index: Option<u64>,
}

/// The protocol's side of its queues. It is called on the broker that runs the queue.
pub trait Protocol: Send + Sync {
    /// The queue's current settings. Fails with `Deleted` if its declaration no longer exists.
    fn settings<'a>(&'a self, queue: &'a QueueSpec) -> BoxFuture<'a, Result<Settings, QueueError>>;

    /// Tries once to store messages elsewhere, and removes those that are done. The queue repeats the others.
    fn dead_letter<'a>(&'a self, queue: &'a QueueSpec, letters: &'a mut Vec<DeadLetter>)
    -> BoxFuture<'a, ()>;

    /// The home in the queue's current declaration.
    fn home<'a>(&'a self, queue: &'a QueueSpec) -> BoxFuture<'a, Result<u64, QueueError>>;

    /// Stores another home in the declaration, if it still has the home `from`.
    fn move_home<'a>(
        &'a self,
        queue: &'a QueueSpec,
        from: u64,
        to: u64,
    ) -> BoxFuture<'a, Result<(), QueueError>>;

    /// Reports that a queue has stopped. Its timers run again only when a handle attaches.
    fn interrupted(&self, _: &QueueSpec) {}

    /// Removes the declaration of a queue whose messages have been deleted.
    fn deleted<'a>(&'a self, queue: &'a QueueSpec) -> BoxFuture<'a, ()>;
}
