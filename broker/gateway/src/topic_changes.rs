//! The changes to topics that the broker performs for its protocols.

use crate::session::Session;
use futures::future::BoxFuture;
use geminga_common::names::TopicName;

/// An error has an HTTP status and a reason.
pub type ChangeResult = Result<(), (u16, String)>;

/// Changes to topics that reach other brokers. The implementation authorizes and audits them.
pub trait TopicChanges: Send + Sync {
    /// Deletes a topic, even if clients are connected. Calling it again completes an interrupted deletion.
    fn delete<'a>(
        &'a self,
        session: &'a Session,
        topic: &'a TopicName,
        is_partitioned: bool,
    ) -> BoxFuture<'a, ChangeResult>;

    /// Raises the partition count, and copies the subscriptions to the new partitions.
    fn grow<'a>(
        &'a self,
        session: &'a Session,
        topic: &'a TopicName,
        partitions: u32,
    ) -> BoxFuture<'a, ChangeResult>;
}
