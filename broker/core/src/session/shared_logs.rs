//! Topics that a protocol writes and reads on behalf of many clients together. As with state tables, the protocol
//! must authorize its clients first. Policies and quotas apply as usual.

use super::{Appender, Producer, schemas};
use crate::core::Core;
use crate::error::TopicError;
use crate::quota::Direction;
use crate::table::Rows;
use crate::topic::{Attach, Client, DerivedState, LeasedTopic, LogReader, QueueCursor, TopicHandle};
use geminga_broker_catalog::{Changes, Namespaces};
use geminga_broker_cluster::ownership::{BundleOwner, Member};
use geminga_common::metadata::cluster_level::Level;
use geminga_common::names::{NamespaceName, SubscriptionName, TenantName, TopicName};
use std::sync::Arc;

/// A protocol's access to its own topics.
#[derive(Clone, Copy)]
pub struct SharedLogs<'a>(pub &'a Arc<Core>);

impl<'a> SharedLogs<'a> {
    /// Namespaces and partitioned topics.
    #[must_use]
    pub fn namespaces(self) -> &'a Namespaces {
        &self.0.topics.bundles.namespaces
    }

    /// Returns all namespaces now, and later each one whose record or owners have changed.
    #[must_use]
    pub fn namespace_changes(self) -> Arc<Changes<NamespaceName>> {
        self.0.topics.bundles.namespace_changes()
    }

    /// Whether the cluster level was at least `needed` when it was last read.
    #[must_use]
    pub fn has_level(self, needed: Level) -> bool {
        self.0.topics.context.level.allows(needed)
    }

    /// Checks a tenant's connection quota. The connection counts for as long as the returned handle exists.
    pub async fn admit(
        self,
        tenant: &TenantName,
        client: &Arc<dyn Client>,
    ) -> Result<Arc<dyn Client>, TopicError> {
        Ok(self.0.topics.context.quotas.admit(tenant, client).await?)
    }

    /// The owner of a topic, or `None` for this broker. Its bundle is assigned if it has no owner.
    pub async fn remote_owner(self, name: &TopicName) -> Result<Option<Member>, TopicError> {
        Ok(match self.0.topics.bundles.owner(name).await? {
            BundleOwner::Local(_) => None,
            BundleOwner::Remote(member) => Some(member),
        })
    }

    /// The size limit that a topic's policies set for one entry.
    #[must_use]
    pub fn message_size_max(self, name: &TopicName) -> Option<u64> {
        self.0.topics.context.policies.resolve(name).message_size_max
    }

    /// Whether a topic, its resource group or its tenant has a publish rate.
    #[must_use]
    pub fn has_publish_rate(self, name: &TopicName) -> bool {
        let context = &self.0.topics.context;
        context.policies.resolve(name).rates.publish.is_some()
            || context.quotas.of_namespace(name.namespace()).has_rate(Direction::Publish)
    }

    /// Whether a topic is loaded on this broker.
    #[must_use]
    pub fn is_loaded(self, name: &TopicName) -> bool {
        self.0.topics.get(name).is_some()
    }

    /// Waits until a topic's readable end differs from `end`. It neither loads the topic nor keeps it loaded.
    /// Returns `false` when this broker does not own the topic, or its namespace is deleted.
    pub async fn changed_since(self, name: &TopicName, end: u64) -> bool {
        let (topics, bundles) = (&self.0.topics, &self.0.topics.bundles);
        let mut deletions = bundles.namespaces.deletions();
        let Some(grant) = bundles.bundle_of(name).ok().and_then(|it| bundles.ownership.held(&it)) else {
            return false;
        };
        let changed = async {
            loop {
                let mut next_load = topics.next_load(name);
                if let Some(topic) = topics.get(name)
                    && Box::pin(differs_before_unload(topic, end)).await
                {
                    return;
                }
                let _closed_by_the_load = next_load.changed().await;
            }
        };
        let deleted = async {
            while bundles.namespaces.policies(name.namespace()).is_some() && deletions.changed().await.is_ok()
            {
            }
        };
        tokio::select! {
            biased;
            () = bundles.ownership.ended(&grant) => false,
            () = deleted => false,
            () = changed => true,
        }
    }

    /// Loads a non-partitioned topic, which is created if its namespace allows that. Also returns whether it is new.
    pub async fn open_or_create(
        self,
        name: &TopicName,
        client: Arc<dyn Client>,
    ) -> Result<(SharedLog, bool), TopicError> {
        let (topic, is_new) = match self.0.topics.open(name, false).await {
            Err(TopicError::NotFound(_)) => (self.0.topics.open_or_auto_create(name).await?, true),
            opened => (opened?, false),
        };
        Ok((SharedLog { core: self.0.clone(), topic, client }, is_new))
    }

    /// Loads a topic or partition. With `create`, a missing topic is created regardless of the namespace's policy.
    pub async fn load(
        self,
        name: &TopicName,
        create: bool,
        client: Arc<dyn Client>,
    ) -> Result<SharedLog, TopicError> {
        // A partition exists before its first use.
        let is_partition =
            name.partition_index().is_some() && self.namespaces().partition_count(&name.base()).is_some();
        Ok(SharedLog {
            core: self.0.clone(),
            topic: self.0.topics.open(name, create || is_partition).await?,
            client,
        })
    }

    /// Loads a partition of an existing topic. `client` stands for the protocol in the stats.
    pub async fn open(self, partition: &TopicName, client: Arc<dyn Client>) -> Result<SharedLog, TopicError> {
        let topic = self.0.topics.open(partition, true).await?;
        topic.index_batches().await?;
        Ok(SharedLog { core: self.0.clone(), topic, client })
    }
}

async fn differs_before_unload(topic: TopicHandle, end: u64) -> bool {
    // The topic may have been loaded only to be deleted, and the caller would create it again.
    let Ok(reader) = LogReader::open(topic, None).await else { return false };
    reader.into_wait(move |bounds| bounds.stable > end || bounds.end < end).await
}

/// One load of a topic. After the topic is unloaded every call fails, even if it has been loaded again.
pub struct SharedLog {
    core: Arc<Core>,
    topic: TopicHandle,
    client: Arc<dyn Client>,
}

impl SharedLog {
    /// The topic's subscriptions.
    #[must_use]
    pub fn leased(&self) -> LeasedTopic {
        LeasedTopic(self.topic.clone())
    }

    /// Loads the topic's rows.
    pub async fn state(&self) -> Result<(DerivedState, Rows), TopicError> {
        DerivedState::load(self.topic.clone()).await
    }

    /// Opens a durable subscription. A missing one is created at the end of the topic, unless cursors were lost.
    pub async fn cursor(&self, name: &SubscriptionName) -> Result<QueueCursor, TopicError> {
        QueueCursor::open(self.topic.clone(), name.clone(), self.core.topics.context.clone()).await
    }

    /// Opens a reader.
    pub async fn reader(&self) -> Result<LogReader, TopicError> {
        LogReader::open(self.topic.clone(), Some(self.client.clone())).await
    }

    /// Adds a producer. It does not count as a connection of the tenant.
    pub async fn appender(&self) -> Result<Appender, TopicError> {
        let appender = self.unindexed_appender().await?;
        appender.index_batches().await.map(|()| appender)
    }

    /// Like [`Self::appender`], but a batch with a sequence needs [`Appender::index_batches`] first.
    pub async fn unindexed_appender(&self) -> Result<Appender, TopicError> {
        let (context, name) = (&self.core.topics.context, self.topic.name());
        let backoff =
            context.disk_full.lock().remaining(name, context.clock.mono(), &*self.core.is_disk_full);
        if let Some(remaining) = backoff {
            return Err(TopicError::DiskFull(remaining));
        }
        schemas::for_producer(&self.core, name, None).await?;
        let (topic, budget) = (self.topic.clone(), context.quotas.budget_of(name.tenant()));
        let add = |spec| async move {
            let rates = topic.publish_rates();
            match topic.add_producer(spec).await? {
                Attach::Done(admitted) => Ok(Producer::new(topic, admitted, None, budget, rates.await?)),
                Attach::HeldBy(_) => Err(TopicError::NotReady),
            }
        };
        Appender::open(self.core.tasks(), self.client.clone(), Arc::default(), add).await
    }
}
