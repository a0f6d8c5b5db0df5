//! A session's access to loaded topics, for protocols that keep their own state on a topic's owner.

use super::{Appender, Producer, Session, schemas};
use crate::core::Core;
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_bookie_client::entry::Kind;
use geminga_bookie_client::ledgers::{Ledgers as _, Target};
use geminga_broker_auth::{NamespaceOperation, Permission, Resource, TopicOperation};
use geminga_broker_catalog::kafka_configs;
use geminga_broker_rules::quota::{Arrival, Direction};
use geminga_broker_rules::{Client, TopicError};
use geminga_broker_topic::table::Rows;
use geminga_broker_topic::{Attach, DerivedState, LogReader, ProducerSpec, SubscriptionHandle, TopicHandle};
use geminga_common::names::{SubscriptionName, TenantName, TopicName};
use geminga_common::rng::Rng;
use std::sync::Arc;

impl Session {
    /// Checks a tenant's connection quota. The connection counts for as long as the returned handle exists.
    pub async fn admit(
        &self,
        tenant: &TenantName,
        client: &Arc<dyn Client>,
    ) -> Result<Arc<dyn Client>, TopicError> {
        Ok(self.core.topics.context.quotas.admit(tenant, client).await?)
    }

    /// The size limit that a topic's policies set for one entry.
    #[must_use]
    pub fn message_size_max(&self, name: &TopicName) -> Option<u64> {
        self.core.topics.context.policies.message_size_max(name)
    }

    /// Whether retention or compaction keeps a topic's entries when no subscription needs them.
    #[must_use]
    pub fn keeps_entries(&self, name: &TopicName) -> bool {
        self.core.topics.context.policies.resolve(name).keeps_entries()
    }

    /// Gives a topic the retention of a Kafka topic, unless it has it. The caller must check the permission to produce.
    pub async fn keep_kafka_records(&self, name: &TopicName) -> Result<(), TopicError> {
        let namespaces = &self.core.topics.context.namespaces;
        let topic = name.base();
        if namespaces.topic_record(&topic).is_some_and(|record| !record.kafka_configs.is_empty()) {
            return Ok(());
        }
        let adopted = Box::pin(kafka_configs::adopt(namespaces, &topic)).await;
        adopted.map_err(|error| TopicError::namespace(name, error))
    }

    /// The number of copies of a topic's new entries. An object store counts as one.
    #[must_use]
    pub fn copies(&self, name: &TopicName) -> u32 {
        let target = self.core.topics.context.policies.resolve(name).target;
        match target.unwrap_or_else(|| self.core.topics.storage.ledgers.default_target()) {
            Target::Bookies(quorum) => quorum.write(),
            Target::ObjectStore => 1,
        }
    }

    /// Whether a topic's policies let messages wait for their delivery time.
    #[must_use]
    pub fn delays_delivery(&self, name: &TopicName) -> bool {
        self.core.topics.context.policies.resolve(name).dispatch.delayed_delivery
    }

    /// Whether a topic, its resource group or its tenant has a publish rate.
    #[must_use]
    pub fn has_publish_rate(&self, name: &TopicName) -> bool {
        let context = &self.core.topics.context;
        context.policies.resolve(name).rates.publish.is_some()
            || context.quotas.of_namespace(name.namespace()).has_rate(Direction::Publish)
    }

    /// Whether a topic is loaded on this broker.
    #[must_use]
    pub fn is_loaded(&self, name: &TopicName) -> bool {
        self.core.topics.get(name).is_some()
    }

    /// Waits until a topic's readable end differs from `end`. It neither loads the topic nor keeps it loaded.
    /// Returns `false` when this broker does not own the topic, or its namespace is deleted.
    pub async fn changed_since(&self, name: &TopicName, end: u64) -> bool {
        let topics = &self.core.topics;
        let bundles = &self.core.topics.bundles;
        if self.check_topic(TopicOperation::GetStats, name).is_err() {
            return false;
        }
        let lifetime = bundles.namespaces.incarnations().lifetime(name.namespace());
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
        tokio::select! {
            biased;
            () = bundles.ownership.ended(&grant) => false,
            () = lifetime.cancelled() => false,
            () = changed => true,
        }
    }

    /// Loads a non-partitioned topic, which is created if its namespace allows that. Also returns whether it is new.
    pub async fn open_or_create_log(
        &self,
        name: &TopicName,
        client: Arc<dyn Client>,
    ) -> Result<(SharedLog, bool), TopicError> {
        self.check_topic(TopicOperation::Lookup, name)?;
        let (topic, is_new) = match self.core.topics.open(name, false).await {
            Err(TopicError::NotFound(_)) => (self.open_or_auto_create(name).await?, true),
            opened => (opened?, false),
        };
        Ok((SharedLog { core: self.core.clone(), session: self.clone(), topic, client }, is_new))
    }

    /// Loads a topic or partition. With `create`, a missing topic is created regardless of the namespace's policy.
    pub async fn load_log(
        &self,
        name: &TopicName,
        create: bool,
        client: Arc<dyn Client>,
    ) -> Result<SharedLog, TopicError> {
        self.check_topic(TopicOperation::Lookup, name)?;
        if create {
            let namespace = Resource::Namespace(name.namespace().clone());
            self.check(Permission::Namespace(NamespaceOperation::CreateTopic), &namespace)?;
        }
        // A partition exists before its first use.
        let is_partition =
            name.partition_index().is_some() && self.core.catalog().partition_count(&name.base()).is_some();
        Ok(SharedLog {
            core: self.core.clone(),
            session: self.clone(),
            topic: self.core.topics.open(name, create || is_partition).await?,
            client,
        })
    }

    /// Loads a partition of an existing topic. `client` stands for the protocol in the stats.
    pub async fn open_indexed_log(
        &self,
        partition: &TopicName,
        client: Arc<dyn Client>,
    ) -> Result<SharedLog, TopicError> {
        let log = self.load_log(partition, true, client).await?;
        log.topic.index_batches().await.map(|()| log)
    }
}

async fn differs_before_unload(topic: TopicHandle, end: u64) -> bool {
    // The topic may have been loaded only to be deleted, and the caller would create it again.
    let Ok(reader) = LogReader::open(topic, None).await else { return false };
    reader.into_wait(move |bounds| bounds.stable > end || bounds.end < end).await
}

/// One load of a topic. After the topic is unloaded every call fails, even if it has been loaded again.
#[derive(Clone)]
pub struct SharedLog {
    core: Arc<Core>,
    session: Session,
    topic: TopicHandle,
    client: Arc<dyn Client>,
}

impl SharedLog {
    /// The topic. Check each request with [`Session::check`] first.
    pub fn topic(&self) -> &TopicHandle {
        &self.topic
    }

    /// Loads the topic's rows.
    pub async fn state(&self) -> Result<(DerivedState, Rows), TopicError> {
        self.session.check_topic(TopicOperation::UpdateMetadata, self.topic.name())?;
        DerivedState::load(self.topic.clone()).await
    }

    /// Opens a durable subscription. A missing one is created at the end of the topic, unless cursors were lost.
    pub async fn cursor(&self, name: &SubscriptionName) -> Result<SubscriptionHandle, TopicError> {
        self.session.check_subscription(TopicOperation::Consume, self.topic.name(), name)?;
        let subscription = self.topic.subscription(name.clone());
        subscription.create_at_end().await.map(|()| subscription)
    }

    /// Splits a message that is too large for one entry into chunks in the native format. Empty if it must be appended as
    /// it is, also because the topic has a size limit.
    #[must_use]
    pub fn chunks(&self, kind: Kind, payload: &Bytes) -> Vec<Bytes> {
        let core = &self.core;
        let config = self.core.config();
        if payload.len() <= config.max_message() || self.session.message_size_max(self.topic.name()).is_some()
        {
            return Vec::new();
        }
        let id = Rng::from_system().next_u64();
        let formats = &core.topics.context.formats;
        formats.split(kind, payload, id, core.clock().wall_ms(), config.max_message() / 2)
    }

    /// Deletes the topic, unless it has a subscription or a client.
    pub fn delete_if_unused(&self) -> BoxFuture<'_, Result<(), TopicError>> {
        Box::pin(async move {
            self.session.check_topic(TopicOperation::Delete, self.topic.name())?;
            self.topic.delete_if_unused().await
        })
    }

    /// Opens a reader.
    pub async fn reader(&self) -> Result<LogReader, TopicError> {
        self.session.check_topic(TopicOperation::Consume, self.topic.name())?;
        LogReader::open(self.topic.clone(), Some(self.client.clone())).await
    }

    /// Adds a producer. It does not count as a connection of the tenant.
    pub async fn appender(&self, arrival: Arrival) -> Result<Appender, TopicError> {
        let appender = self.unindexed_appender(arrival).await?;
        appender.index_batches().await.map(|()| appender)
    }

    /// Like [`Self::appender`], but a batch with a sequence needs [`Appender::index_batches`] first.
    pub async fn unindexed_appender(&self, arrival: Arrival) -> Result<Appender, TopicError> {
        let context = &self.core.topics.context;
        let name = self.topic.name();
        self.session.check_topic(TopicOperation::Produce, name)?;
        let backoff =
            context.disk_full.lock().remaining(name, context.clock.mono(), &*self.core.is_disk_full);
        if let Some(remaining) = backoff {
            return Err(TopicError::DiskFull(remaining));
        }
        schemas::for_producer(&self.core, name, None).await?;
        let topic = self.topic.clone();
        let budget = context.quotas.budget_of(name.tenant());
        let add = |spec| async move {
            let rates = topic.publish_rates();
            match topic.add_producer(ProducerSpec { is_mover: arrival == Arrival::Moved, ..spec }).await? {
                Attach::Done(admitted) => Ok(Producer::new(topic, admitted, None, budget, rates.await?)),
                Attach::HeldBy(_) => Err(TopicError::NotReady),
            }
        };
        Appender::open(self.core.tasks(), self.client.clone(), Arc::default(), add).await
    }
}
