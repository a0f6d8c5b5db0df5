//! The interface between queues and the protocol that declares them.

use crate::types::{QueueError, QueueSpec, Settings};
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_bookie_client::entry::Kind;

pub use geminga_broker_dispatch::work::{Attributes, DeathReason};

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
    /// The format of messages. Entries of other formats are converted to it.
    fn kind(&self) -> Kind;

    /// Passes the messages of an entry to `visit`, with their indexes in it. `None` if it turns out to be malformed.
    fn split(&self, entry: &Bytes, visit: &mut dyn FnMut(u32, Bytes)) -> Option<()>;

    /// Parses one message.
    fn attributes(&self, message: &[u8]) -> Attributes;

    /// The queue's current settings. Fails with `Deleted` if its declaration no longer exists.
    fn settings<'a>(&'a self, queue: &'a QueueSpec) -> BoxFuture<'a, Result<Settings, QueueError>>;

    /// Tries once to store messages elsewhere, and removes those that are done. The queue repeats the others.
    fn dead_letter<'a>(&'a self, queue: &'a QueueSpec, letters: &'a mut Vec<DeadLetter>)
    -> BoxFuture<'a, ()>;

    /// Reports that a queue has stopped. Its timers run again only when a handle attaches.
    fn interrupted(&self, _: &QueueSpec) {}

    /// Removes the declaration of a queue whose messages have been deleted.
    fn deleted<'a>(&'a self, queue: &'a QueueSpec) -> BoxFuture<'a, ()>;
}
