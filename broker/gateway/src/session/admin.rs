//! The administrative interface of the core.

use super::transaction_admin::TransactionAdmin;
use crate::cluster::Cluster;
use crate::core::Core;
use crate::inventory::Source;
use crate::session::{GroupAdmin, SearchRate};
use futures::StreamExt as _;
use geminga_bookie_client::ledgers::{StorageClass, StoreFailure};
use geminga_broker_auth::{Gate, RefusalCounts};
use geminga_broker_catalog::{Namespaces, NonPersistentRecords};
use geminga_broker_cluster::ownership::{BundleOwner, Member};
use geminga_broker_cluster::{ListenerUrls, UnknownListener};
use geminga_broker_rules::TopicError;
use geminga_broker_rules::format::EntryFormats;
use geminga_broker_schema::SchemaRegistry;
use geminga_broker_topic::loading::{deletion, survey};
use geminga_broker_topic::snapshot::Snapshot;
use geminga_broker_topic::unloaded_stats::{UnloadedTopic, UnloadedTopics};
use geminga_broker_topic::{AdminRequest, TopicHandle};
use geminga_common::clock::Clock;
use geminga_common::ids::LedgerId;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::metrics::{HistogramSnapshot, Labels, Page};
use geminga_common::names::{NamespaceName, TenantName, TopicName};
use geminga_offload::Tier;
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

/// The most topics that are asked for a stats snapshot at a time. Asking all at once would queue publishers
/// behind every topic.
const SNAPSHOT_CONCURRENCY: usize = 64;
/// How long [`Admin::snapshot_all`] waits for the next answer before it leaves out the remaining topics.
const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Unrestricted access to topics and metadata. For a client, only [`crate::Session::admin`] creates it, after an
/// authorization check, and its holder must use it only for the operation that was checked.
#[derive(Clone)]
pub struct Admin {
    core: Arc<Core>,
}

impl Admin {
    /// See [`Core::background`].
    #[must_use]
    pub fn background(&self) -> &geminga_common::low_priority::LowPriorityPool {
        self.core.background()
    }

    pub(super) fn new(core: Arc<Core>) -> Self {
        Self { core }
    }

    /// Access for the broker's own statistics. No request of a client may use it.
    #[must_use]
    pub fn of_broker(core: &Arc<Core>) -> Self {
        Self::new(core.clone())
    }

    /// Tenants, namespaces, policies and partition counts.
    #[must_use]
    pub fn namespaces(&self) -> &Namespaces {
        &self.core.topics.bundles.namespaces
    }

    /// Coordinators and their transactions.
    #[must_use]
    pub fn transactions(&self) -> TransactionAdmin<'_> {
        TransactionAdmin(&self.core.topics)
    }

    /// A protocol's sessions, queues or exchanges. `None` if the cluster cannot have any.
    pub fn inventory<T: 'static>(&self) -> Option<Arc<dyn Source<T>>> {
        self.core.inventory().get()
    }

    /// The connected subscribers whose sessions are on this broker; see [`Source::local_consumers`].
    #[must_use]
    pub fn session_consumers(&self) -> Vec<(TopicName, u64)> {
        self.core.inventory().local_consumers()
    }

    /// The mirrors, if this broker has a Kafka port.
    #[must_use]
    pub fn mirrors(&self) -> Option<Arc<dyn crate::mirrors::MirrorControl>> {
        self.core.mirrors.get()?.upgrade()
    }

    /// Consumer groups and their lag.
    #[must_use]
    pub fn groups(&self) -> GroupAdmin<'_> {
        GroupAdmin(&self.core)
    }

    /// The schema registry.
    #[must_use]
    pub fn schemas(&self) -> &SchemaRegistry {
        &self.core.schemas
    }

    /// The state of the cluster's brokers, bookies and ledger repair.
    #[must_use]
    pub fn cluster(&self) -> &Cluster {
        &self.core.cluster
    }

    /// The object store, if one is configured.
    #[must_use]
    pub fn tier(&self) -> Option<&Tier> {
        self.core.topics.context.tier.as_deref()
    }

    /// The entry formats of all protocols.
    #[must_use]
    pub fn formats(&self) -> &EntryFormats {
        &self.core.topics.context.formats
    }

    /// A histogram, over all topics, of the time from the arrival of consecutive sends to their last receipt.
    #[must_use]
    pub fn publish_latency(&self) -> HistogramSnapshot {
        self.core.topics.context.publish_latency.snapshot()
    }

    /// Adds the latencies of publishes, lookups, topic loads and the object store, and the size of the cache.
    pub fn add_metrics(&self, page: &mut Page, labels: &Labels) {
        self.core.topics.context.metrics.add_to(page, labels, self.clock().mono());
        let shards = self.core.topics.context.tables.loaded_count() as f64;
        page.gauge("geminga_state_shards", "Shards of state tables in memory.", labels, shards);
        let cached = self.core.topics.storage.cache.used() as f64;
        page.gauge("pulsar_ml_cache_used_size", "Bytes in the entry cache.", labels, cached);
        self.tier().into_iter().for_each(|tier| tier.meters.calls().add_to(page, labels));
    }

    /// How many requests were refused; `None` if authentication is off.
    #[must_use]
    pub fn refusals(&self) -> Option<RefusalCounts> {
        self.core.gate.as_ref().map(Gate::refusals)
    }

    /// The traffic on this broker of the tenants that were active in the last few seconds.
    #[must_use]
    pub fn recent_activity(&self) -> Vec<(TenantName, geminga_api::quotas::Activity)> {
        let quotas = &self.core.topics.context.quotas;
        quotas.storage.recent.list().into_iter().map(|it| (it.clone(), quotas.activity(&it))).collect()
    }

    /// The limits on a search in a namespace.
    #[must_use]
    pub fn search_rate(&self, namespace: &NamespaceName) -> SearchRate {
        SearchRate(self.core.topics.context.quotas.of_namespace(namespace))
    }

    /// The broker's clock.
    #[must_use]
    pub fn clock(&self) -> &dyn Clock {
        &**self.core.clock()
    }

    /// Fails unless the cluster is at the level that `feature` needs.
    pub async fn require_level(&self, needed: Level, feature: &str) -> Result<(), TopicError> {
        self.core.topics.context.level.require(needed, feature).await
    }

    /// The owner of a topic. Its bundle is assigned to a broker if it has no owner.
    pub async fn owner(&self, name: &TopicName) -> Result<Member, TopicError> {
        Ok(match self.core.topics.bundles.owner(name).await? {
            BundleOwner::Local(_) => self.core.cluster.member().clone(),
            BundleOwner::Remote(member) => member,
        })
    }

    /// The URLs of a broker's named listener.
    pub fn listener(&self, broker: &Member, name: &str) -> Result<ListenerUrls, UnknownListener> {
        self.core.peers().listener(&broker.id, name)
    }

    /// The topics that are loaded on this broker.
    #[must_use]
    pub fn loaded_topics(&self) -> Vec<TopicHandle> {
        self.core.topics.loaded()
    }

    /// The loaded and the unloaded topics that this broker reports, in one namespace or in all. Each topic of the
    /// cluster is reported by one broker. This takes at most a second.
    pub async fn reported_topics(&self, only: Option<&NamespaceName>) -> (Vec<TopicHandle>, UnloadedTopics) {
        survey::refresh(&self.core.topics).await;
        let loaded = only.map_or_else(|| self.loaded_topics(), |it| self.core.topics.loaded_of(it));
        let mut unloaded = self.core.topics.context.unloaded.known(only);
        let names: HashSet<_> = loaded.iter().map(TopicHandle::name).collect();
        unloaded.topics.retain(|topic| !names.contains(&topic.name));
        (loaded, unloaded)
    }

    /// The unloaded topics of these namespaces whose stats this broker knows to be current. It waits up to `limit` for them.
    pub async fn current_unloaded_topics(
        &self,
        namespaces: &[NamespaceName],
        limit: Duration,
    ) -> Vec<Arc<UnloadedTopic>> {
        let topics = &self.core.topics;
        let _may_be_incomplete = tokio::time::timeout(limit, survey::complete(topics)).await;
        let current = namespaces.iter().flat_map(|namespace| topics.context.unloaded.current(namespace));
        current.filter(|topic| topics.get(&topic.name).is_none()).collect()
    }

    /// Resolves the policies of topics.
    #[must_use]
    pub fn policies(&self) -> &geminga_broker_rules::policies::PolicyResolver {
        &self.core.topics.context.policies
    }

    /// A topic's backlog quota in bytes.
    #[must_use]
    pub fn backlog_quota(&self, name: &TopicName) -> Option<u64> {
        self.core.topics.context.policies.resolve(name).backlog.size.map(|quota| quota.limit)
    }

    /// A topic, if it is loaded on this broker.
    #[must_use]
    pub fn loaded_topic(&self, name: &TopicName) -> Option<TopicHandle> {
        self.core.topics.get(name)
    }

    /// Loads an existing topic.
    pub async fn topic(&self, name: &TopicName) -> Result<TopicHandle, TopicError> {
        self.core.topics.open(name, false).await
    }

    /// Fails if a topic of this broker would refuse its deletion.
    pub async fn check_deletion(&self, name: &TopicName, force: bool) -> Result<(), TopicError> {
        deletion::check(&self.core.topics, name, force).await
    }

    /// Deletes a topic of this broker if the deletion of its partitioned topic or namespace is decided.
    pub async fn complete_deletion(&self, name: &TopicName) -> Result<(), TopicError> {
        deletion::complete(&self.core.topics, name).await
    }

    /// The sorted names of the bookies that hold parts of a topic's ledger.
    pub async fn bookies_of(&self, name: &TopicName, ledger: LedgerId) -> Result<Vec<String>, TopicError> {
        let fragments =
            match self.topic(name).await?.admin(|reply| AdminRequest::Fragments(ledger, reply)).await? {
                Some(fragments) => fragments,
                None => self.cluster().fragments_of(ledger).await?,
            };
        let bookies = fragments.iter().flat_map(|fragment| &fragment.ensemble).flatten();
        Ok(bookies.map(|bookie| bookie.id.to_string()).collect::<BTreeSet<_>>().into_iter().collect())
    }

    /// The class of ledgers that no persistence policy applies to.
    #[must_use]
    pub fn default_class(&self) -> StorageClass {
        self.core.config().default_class()
    }

    /// The class of a topic's new ledgers. The topic need not exist.
    #[must_use]
    pub fn storage_class(&self, topic: &TopicName) -> StorageClass {
        self.core.topics.context.policies.resolve(topic).storage_class
    }

    /// The namespaces whose preferred zone has no running broker, with that zone.
    #[must_use]
    pub fn zones_without_brokers(&self) -> Vec<(NamespaceName, String)> {
        let peers = self.core.peers().all();
        let preferred = self.namespaces().placement().preferred_zones();
        let unserved = preferred.iter().filter(|(_, zone)| peers.iter().all(|peer| peer.zone != **zone));
        unserved.map(|(namespace, zone)| (namespace.clone(), zone.clone())).collect()
    }

    /// See [`Core::check_object_class`].
    pub async fn check_object_class(&self) -> Result<(), StoreFailure> {
        self.core.check_object_class().await
    }

    /// Loads a topic, and creates it if its namespace allows auto-creation.
    pub async fn topic_or_auto_create(&self, name: &TopicName) -> Result<TopicHandle, TopicError> {
        self.core.topics.open_or_auto_create(name).await
    }

    /// Creates a topic. Of several concurrent calls, all but one fail with [`TopicError::Conflict`].
    pub async fn create_topic(&self, name: &TopicName) -> Result<TopicHandle, TopicError> {
        let _lock = self.namespaces().lock_topic_creation(name).await;
        if self.namespaces().topic_stored(name).await.map_err(|error| TopicError::namespace(name, error))? {
            return Err(TopicError::Conflict("This topic already exists".to_owned()));
        }
        let topic = self.core.topics.open(name, true).await?;
        if !name.is_persistent() {
            let kept = NonPersistentRecords(self.namespaces()).keep(name).await;
            kept.map_err(|error| TopicError::namespace(name, error))?;
        }
        Ok(topic)
    }

    /// Passes the stats snapshot of each loaded topic to `each`. A topic that does not answer in time is left
    /// out.
    pub async fn snapshot_all(&self, each: impl FnMut(&TopicName, Snapshot)) {
        self.snapshot_each(self.loaded_topics(), each).await;
    }

    /// Like [`Self::snapshot_all`], for some of the loaded topics. Returns how many did not answer.
    pub async fn snapshot_each(
        &self,
        topics: Vec<TopicHandle>,
        mut each: impl FnMut(&TopicName, Snapshot),
    ) -> usize {
        let mut unanswered = topics.len();
        let requests =
            topics.into_iter().map(|topic| async move { (topic.admin(AdminRequest::Snapshot).await, topic) });
        let mut answers = futures::stream::iter(requests).buffer_unordered(SNAPSHOT_CONCURRENCY);
        while let Ok(Some((answer, topic))) =
            tokio::time::timeout(SNAPSHOT_IDLE_TIMEOUT, answers.next()).await
        {
            unanswered -= 1;
            // A topic that has been unloaded since it was listed returns an error.
            if let Ok(snapshot) = answer {
                each(topic.name(), snapshot);
            }
        }
        if unanswered > 0 {
            tracing::warn!(unanswered, "topics did not report their stats in time and are left out");
        }
        unanswered
    }

    /// This broker's `max_message_size`, in bytes.
    #[must_use]
    pub fn max_message_size(&self) -> usize {
        self.core.config().max_message()
    }

    /// Asks the process to shut down, as it does on SIGTERM.
    pub fn request_shutdown(&self) {
        self.core.shutdown_request.cancel();
    }

    /// For tests: adds a loaded topic that answers no request until the returned value is dropped.
    #[cfg(feature = "test-util")]
    pub fn add_stuck_topic(&self, name: TopicName) -> impl Sized + use<> {
        let (handle, inbox) = TopicHandle::stuck(name);
        self.core.topics.insert(handle);
        inbox
    }
}
