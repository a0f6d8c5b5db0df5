//! The interface between a topic and the protocol that copies its messages to another cluster.

pub(crate) mod feed;

pub use super::subscriptions::replication::{Attachment, Replicator};
pub use feed::{FeedBudget, Outgoing, Progress};

use futures::future::BoxFuture;

/// Carries messages to other clusters.
pub trait Transport: Send + Sync {
    /// Copies one topic to one cluster, and retries after every failure. The topic drops the future to stop it.
    fn replicate(&self, replicator: Replicator) -> BoxFuture<'static, ()>;
}
