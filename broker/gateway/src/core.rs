//! The services that all sessions of a broker share.

use crate::bridge::Bridge;
use crate::cluster::Cluster;
use crate::groups::GroupSource;
use crate::inventory::Inventory;
use crate::mirrors::MirrorControl;
use crate::size_limits::SizeLimits;
use geminga_bookie_client::ledgers::StoreFailure;
use geminga_broker_auth::Gate;
use geminga_broker_catalog::{Changes, NamespaceError, Namespaces, PartitionWatches, TopicLists};
use geminga_broker_cluster::{Addresses, Directory};
use geminga_broker_rpc::{Encoding, Rpc};
use geminga_broker_rules::quota::Arrival;
use geminga_broker_rules::{BrokerClient, Client, Config, TopicError};
use geminga_broker_schema::SchemaRegistry;
use geminga_broker_topic::loading::{self, Deps, IsDiskFull, Plugins, Started, Topics};
use geminga_broker_topic::slow_store::StorageTimer;
use geminga_common::clock::Clock;
use geminga_common::framed::ReceiveBudget;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::names::{NamespaceName, TenantName};
use geminga_common::tasks::TaskGroup;
use geminga_common::tenant_pool::TenantPool;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Holds two of Kafka's largest requests.
const RECEIVE_RESERVE_MIN: usize = 256 << 20;

/// The core of a broker. Its public methods give no access to topics; open a [`crate::Session`] for that.
pub struct Core {
    pub(crate) topics: Arc<Topics>,
    pub(crate) topic_lists: TopicLists,
    pub(crate) partition_watches: PartitionWatches,
    pub(crate) schemas: SchemaRegistry,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) groups: crate::groups::Registry,
    pub(crate) mirrors: OnceLock<Weak<dyn MirrorControl>>,
    /// `None` if authentication is off.
    pub(crate) gate: Option<Gate>,
    pub(crate) is_disk_full: IsDiskFull,
    /// Cancelled when an administrator asks this broker to shut down.
    pub(crate) shutdown_request: CancellationToken,
    isolated: watch::Sender<bool>,
    peers: Directory,
    rpc: Arc<Rpc>,
    inventory: Inventory,
    bridge: Bridge,
    size_limits: SizeLimits,
    receive_budget: Arc<ReceiveBudget>,
    metadata_file: Option<PathBuf>,
    tenant_pool: TenantPool,
}

/// Unchecked access to the topics and the cluster. Only the node, which starts the core, gets it.
pub struct Internals {
    /// The table of topics.
    pub topics: Arc<Topics>,
    /// The brokers and bookies.
    pub cluster: Arc<Cluster>,
    /// Sets [`Core::isolation`].
    pub isolated: watch::Sender<bool>,
}

impl Core {
    /// Loads the namespaces and starts to follow bundle ownership.
    ///
    /// # Errors
    /// The metadata store cannot be read or written.
    pub async fn start(
        config: Config,
        deps: Deps,
        plugins: Plugins,
    ) -> Result<(Arc<Self>, Internals), NamespaceError> {
        let Started { topics, peers, rpc, tenant_pool } = loading::start(&config, &deps, plugins).await?;
        let namespaces = &topics.bundles.namespaces;
        let start_gate =
            |it| Gate::start(it, namespaces.clone(), deps.clock.clone(), tenant_pool.clone(), &deps.tasks);
        let gate = deps.security.clone().map(start_gate);
        let cluster = Arc::new(Cluster::new(topics.storage.clone(), &deps));
        let internals =
            Internals { topics: topics.clone(), cluster: cluster.clone(), isolated: Default::default() };
        let core = Arc::new(Self {
            topic_lists: TopicLists::new(
                topics.bundles.namespaces.clone(),
                deps.tasks.clone(),
                tenant_pool.clone(),
            ),
            partition_watches: PartitionWatches::new(topics.bundles.namespaces.clone()),
            isolated: internals.isolated.clone(),
            schemas: topics.context.schemas.clone(),
            topics,
            cluster,
            groups: Default::default(),
            mirrors: OnceLock::new(),
            gate,
            shutdown_request: CancellationToken::new(),
            rpc,
            inventory: Inventory::default(),
            bridge: Bridge::default(),
            peers,
            is_disk_full: deps.full,
            size_limits: SizeLimits::new(deps.lowest_entry_limit, config.max_message()),
            receive_budget: ReceiveBudget::new(
                config.publish_budget.0 as usize,
                RECEIVE_RESERVE_MIN.max(4 * config.max_entry()),
                deps.clock.clone(),
            ),
            metadata_file: deps.metadata_file,
            tenant_pool,
        });
        Ok((core, internals))
    }

    /// The file of a standalone server's metadata.
    #[must_use]
    pub fn metadata_file(&self) -> Option<&Path> {
        self.metadata_file.as_deref()
    }

    /// The pool for expensive work on a tenant's input.
    #[must_use]
    pub fn tenant_pool(&self) -> &TenantPool {
        &self.tenant_pool
    }

    /// How the storage quota treats a dead letter or retry that a client can cause without storing a new message. It is spared
    /// up to twice the quota.
    #[must_use]
    pub fn arrival_of_copy(&self, tenant: &TenantName) -> Arrival {
        let max = self.catalog().quotas().of_tenant(tenant).max_storage_bytes;
        let is_far_above =
            max.is_some_and(|max| self.topics.context.quotas.storage.stored(tenant) / 2 >= max.get());
        if is_far_above { Arrival::New } else { Arrival::Moved }
    }

    /// The threads for work that must not delay publishers.
    #[must_use]
    pub fn background(&self) -> &geminga_common::low_priority::LowPriorityPool {
        &self.topics.context.background
    }

    /// Limits an operation that waits for storage.
    #[must_use]
    pub fn storage_timer(&self) -> StorageTimer {
        self.topics.storage.timer()
    }

    /// Waits until an administrator asks this broker to shut down.
    pub async fn shutdown_requested(&self) {
        self.shutdown_request.cancelled().await;
    }

    /// Whether new consumers that support it receive the index and timestamp of each entry.
    #[must_use]
    pub fn exposes_entry_metadata(&self) -> bool {
        self.topics.context.namespaces.settings().get().exposes_entry_metadata
    }

    /// Whether the broker is shutting down.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.topics.context.draining.is_cancelled()
    }

    /// Whether this broker is outside the cluster because its links are broken. It can serve no client then.
    #[must_use]
    pub fn isolation(&self) -> watch::Receiver<bool> {
        self.isolated.subscribe()
    }

    /// A receiver that is notified when grants may have changed. Its value changes when keys or passwords do.
    /// `None` if authentication is off.
    #[must_use]
    pub fn access_changes(&self) -> Option<watch::Receiver<u64>> {
        self.gate.as_ref().map(Gate::changes)
    }

    /// The broker's settings.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.topics.context.config
    }

    /// The URLs under which clients reach this broker.
    #[must_use]
    pub fn addresses(&self) -> &Addresses {
        self.cluster.addresses()
    }

    /// The running brokers that have a link.
    #[must_use]
    pub fn peers(&self) -> &Directory {
        &self.peers
    }

    /// Calls and streams between brokers.
    #[must_use]
    pub fn rpc(&self) -> &Arc<Rpc> {
        &self.rpc
    }

    /// Namespaces, policies and partition counts, for reading. Changes go through [`crate::Session::admin`].
    #[must_use]
    pub fn catalog(&self) -> &Namespaces {
        &self.topics.bundles.namespaces
    }

    /// Returns all namespaces now, and later each one whose record or owners have changed.
    #[must_use]
    pub fn namespace_changes(&self) -> Arc<Changes<NamespaceName>> {
        self.topics.bundles.namespace_changes()
    }

    /// The places where protocols register their sessions and queues for administration.
    #[must_use]
    pub fn inventory(&self) -> &Inventory {
        &self.inventory
    }

    /// The way from one protocol to another.
    #[must_use]
    pub fn bridge(&self) -> &Bridge {
        &self.bridge
    }

    /// Installs the broker's control of mirrors. Only the first call has an effect.
    pub fn register_mirrors(&self, control: Weak<dyn MirrorControl>) {
        self.mirrors.get_or_init(|| control);
    }

    /// Installs the broker's source of consumer groups. Only the first call has an effect.
    pub fn register_groups(&self, source: Weak<dyn GroupSource>) {
        self.groups.source.get_or_init(|| source);
    }

    /// The source of consumer groups, if one is installed.
    pub fn group_source(&self) -> Option<Arc<dyn GroupSource>> {
        self.groups.source.get()?.upgrade()
    }

    /// Fails unless the cluster level is high enough for `feature`.
    pub async fn require_level(&self, needed: Level, feature: &str) -> Result<(), TopicError> {
        self.topics.context.level.require(needed, feature).await
    }

    /// Checks that this broker can store ledgers of the storage class `object`.
    ///
    /// # Errors
    /// The object store is not configured, is unreachable or ignores `If-None-Match`.
    pub async fn check_object_class(&self) -> Result<(), StoreFailure> {
        self.topics.storage.ledgers.probe().await
    }

    /// Whether the cluster level was at least `needed` when it was last read.
    #[must_use]
    pub fn has_level(&self, needed: Level) -> bool {
        self.topics.context.level.allows(needed)
    }

    /// The encoding that all brokers of the cluster read.
    #[must_use]
    pub fn encoding(&self) -> Encoding {
        Encoding::for_level(|level| self.has_level(level))
    }

    /// The id of this broker process, which changes with each start.
    #[must_use]
    pub fn process(&self) -> u64 {
        self.topics.context.boot
    }

    /// The broker's clock.
    #[must_use]
    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.topics.context.clock
    }

    /// The task group in which the broker spawns its async tasks.
    #[must_use]
    pub fn tasks(&self) -> &TaskGroup {
        &self.topics.context.tasks
    }

    /// Returns a number that is unique within this process, such as for [`geminga_broker_rules::Client::id`].
    #[must_use]
    pub fn next_id(&self) -> u64 {
        self.topics.context.next_id()
    }

    /// Describes a new connection, for stats and the tenant's connection quota.
    pub fn client(&self, address: &str, version: &str) -> Arc<dyn Client> {
        Arc::new(BrokerClient::new(self.next_id(), address, version))
    }

    /// The limits on message size.
    #[must_use]
    pub fn size_limits(&self) -> &SizeLimits {
        &self.size_limits
    }

    /// The memory for the partly received frames of all protocols.
    #[must_use]
    pub fn receive_budget(&self) -> &Arc<ReceiveBudget> {
        &self.receive_budget
    }
}
