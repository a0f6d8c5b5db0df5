//! The trait that a protocol with consumer groups implements, and the place where it registers.

use super::reset::{ResetPlan, ResetRefusal};
use super::status::{Deletion, GroupQuery};
use futures::future::BoxFuture;
use geminga_api::groups::{GroupStatus, OffsetChange, ResetTarget};
use geminga_broker_rules::TopicError;
use geminga_common::clock::Mono;
use geminga_common::names::{NamespaceName, TopicName};
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock, Weak};

/// The groups that one broker coordinates.
pub type LocalGroups = Arc<Vec<(NamespaceName, Vec<GroupStatus>)>>;

/// A protocol's consumer groups. Callers are already authorized.
pub trait GroupSource: Send + Sync {
    /// Whether a coordinator runs on this broker.
    fn is_active(&self) -> bool;

    /// Whether clients can create groups in this cluster, or ever could. It loads no coordinator.
    fn is_offered(&self) -> BoxFuture<'_, Result<bool, TopicError>>;

    /// The namespace of each coordinator on this broker that has groups.
    fn namespaces(&self) -> Vec<NamespaceName>;

    /// The selected groups on all brokers, by name. Fails if a coordinator does not answer.
    fn query<'a>(
        &'a self,
        namespace: &'a NamespaceName,
        query: GroupQuery,
    ) -> BoxFuture<'a, Result<Vec<GroupStatus>, TopicError>>;

    /// The groups that this broker coordinates, with their lag. Unavailable shards are left out.
    fn local<'a>(&'a self, namespace: &'a NamespaceName) -> BoxFuture<'a, Vec<GroupStatus>>;

    /// Deletes a group without members, on any broker.
    fn delete<'a>(
        &'a self,
        namespace: &'a NamespaceName,
        group: &'a str,
    ) -> BoxFuture<'a, Result<Deletion, TopicError>>;

    /// Finds the effect of a reset on one topic or partition, or else on all that the group has offsets for.
    fn plan_reset<'a>(
        &'a self,
        namespace: &'a NamespaceName,
        group: &'a str,
        only: Option<TopicName>,
        target: ResetTarget,
    ) -> BoxFuture<'a, Result<Result<ResetPlan, ResetRefusal>, TopicError>>;

    /// Stores the offsets of a plan, if the group has no members. It may be repeated.
    fn reset<'a>(
        &'a self,
        namespace: &'a NamespaceName,
        group: &'a str,
        changes: Vec<OffsetChange>,
    ) -> BoxFuture<'a, Result<Result<(), ResetRefusal>, TopicError>>;
}

#[derive(Default)]
pub(crate) struct Registry {
    pub(crate) source: OnceLock<Weak<dyn GroupSource>>,
    /// Whether the cluster can have groups, and the time until which that answer is used.
    pub(crate) is_used: Mutex<(bool, Mono)>,
    /// When the next measurement is due. Locked while one runs.
    pub(crate) next_measurement: Arc<tokio::sync::Mutex<Mono>>,
    pub(crate) measured: Mutex<LocalGroups>,
}
