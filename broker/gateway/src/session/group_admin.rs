//! Connects the REST API to the protocol that coordinates consumer groups.
//!
//! A query loads shards and assigns their bundles, so none is made in a cluster that never offered groups.

use crate::core::Core;
use crate::groups::{Deletion, Detail, GroupQuery, GroupSource, LocalGroups, ResetPlan, ResetRefusal};
use futures::StreamExt as _;
use geminga_api::groups::{GroupStatus, OffsetChange, ResetTarget};
use geminga_broker_rules::TopicError;
use geminga_common::names::{NamespaceName, TopicName};
use geminga_common::tasks::OnFailure;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How long a broker relies on having read that the cluster offers no groups.
const UNUSED_TTL: Duration = Duration::from_secs(30);
/// The shortest time between two measurements of the local groups.
const MEASUREMENT_TTL: Duration = Duration::from_secs(2);
/// How long [`GroupAdmin::local`] waits for a new measurement.
const MEASUREMENT_WAIT: Duration = Duration::from_millis(250);
/// How long a topic's stats or a page waits for information about groups.
const OPTIONAL_TIMEOUT: Duration = Duration::from_millis(500);
const NAMESPACE_CONCURRENCY: usize = 4;

/// Unrestricted access to consumer groups; see [`crate::session::Admin`].
#[derive(Clone, Copy)]
pub struct GroupAdmin<'a>(pub(crate) &'a Arc<Core>);

impl GroupAdmin<'_> {
    /// `None` if the cluster cannot have groups.
    async fn source(self) -> Result<Option<Arc<dyn GroupSource>>, TopicError> {
        let registry = &self.0.groups;
        let now = self.0.clock().mono();
        let Some(source) = registry.source.get().and_then(Weak::upgrade) else { return Ok(None) };
        let (mut is_used, valid_until) = *registry.is_used.lock();
        is_used = is_used || source.is_active();
        if !is_used && now >= valid_until {
            is_used = source.is_offered().await?;
            *registry.is_used.lock() = (is_used, now + UNUSED_TTL);
        }
        Ok(is_used.then_some(source))
    }

    /// Whether the cluster is known to offer consumer groups.
    pub async fn are_offered(self) -> bool {
        matches!(tokio::time::timeout(OPTIONAL_TIMEOUT, self.source()).await, Ok(Ok(Some(_))))
    }

    /// Whether a topic has no retention, and a group is known to read it.
    pub async fn is_read_without_retention(self, topic: &TopicName) -> bool {
        if !topic.is_persistent() || self.0.topics.context.policies.resolve(topic).keeps_entries() {
            return false;
        }
        let query = GroupQuery { group: None, topic: Some(topic.clone()), detail: Detail::Offsets };
        let groups = tokio::time::timeout(OPTIONAL_TIMEOUT, self.query(topic.namespace(), query)).await;
        matches!(groups, Ok(Ok(groups)) if !groups.is_empty())
    }

    /// The selected groups of a namespace, by name.
    pub async fn query(
        self,
        namespace: &NamespaceName,
        query: GroupQuery,
    ) -> Result<Vec<GroupStatus>, TopicError> {
        let Some(source) = self.source().await? else { return Ok(Vec::new()) };
        source.query(namespace, query).await
    }

    /// Deletes a group without members, and its offsets.
    pub async fn delete(self, namespace: &NamespaceName, group: &str) -> Result<Deletion, TopicError> {
        let Some(source) = self.source().await? else { return Ok(Deletion::NotFound) };
        source.delete(namespace, group).await
    }

    /// See [`GroupSource::plan_reset`].
    pub async fn plan_reset(
        self,
        namespace: &NamespaceName,
        group: &str,
        only: Option<TopicName>,
        target: ResetTarget,
    ) -> Result<Result<ResetPlan, ResetRefusal>, TopicError> {
        let Some(source) = self.source().await? else { return Ok(Err(ResetRefusal::NotFound)) };
        source.plan_reset(namespace, group, only, target).await
    }

    /// See [`GroupSource::reset`].
    pub async fn reset(
        self,
        namespace: &NamespaceName,
        group: &str,
        changes: Vec<OffsetChange>,
    ) -> Result<Result<(), ResetRefusal>, TopicError> {
        let Some(source) = self.source().await? else { return Ok(Err(ResetRefusal::NotFound)) };
        source.reset(namespace, group, changes).await
    }

    /// The groups that this broker coordinates. If measuring their lag is slow, this returns the previous
    /// measurement, and the new one continues in the background.
    pub async fn local(self) -> LocalGroups {
        let registry = &self.0.groups;
        let idle = registry.next_measurement.clone().try_lock_owned().ok();
        if let Some(mut next) = idle.filter(|next| **next <= self.0.clock().mono()) {
            let core = self.0.clone();
            self.0.tasks().spawn("consumer group lag", OnFailure::Log, async move {
                core.tasks().token().run_until_cancelled(GroupAdmin(&core).measure()).await;
                *next = core.clock().mono() + MEASUREMENT_TTL;
            });
            drop(tokio::time::timeout(MEASUREMENT_WAIT, registry.next_measurement.lock()).await);
        }
        registry.measured.lock().clone()
    }

    async fn measure(self) {
        let Ok(Some(source)) = self.source().await else { return };
        let stored = self.0.topics.context.unloaded.namespaces_with_groups();
        let namespaces: BTreeSet<_> = source.namespaces().into_iter().chain(stored).collect();
        let source = &source;
        let measurements = futures::stream::iter(namespaces).map(|namespace| async move {
            let groups = source.local(&namespace).await;
            (namespace, groups)
        });
        let measured = measurements.buffered(NAMESPACE_CONCURRENCY).collect().await;
        *self.0.groups.measured.lock() = Arc::new(measured);
    }
}
