//! The interface between a topic and the protocol that copies its messages to another cluster.

mod handle;

pub use crate::replication_feed::{FeedBudget, Outgoing, Progress};
pub use handle::{Attachment, Replicator};

use futures::future::BoxFuture;

/// Carries messages to other clusters.
pub trait Transport: Send + Sync {
    /// Copies one topic to one cluster, and retries after every failure. The topic drops the future to stop it.
    fn replicate(&self, replicator: Replicator) -> BoxFuture<'static, ()>;
}
