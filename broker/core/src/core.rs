//! Assembles the components of the broker core, starts them and shuts them down in order.

use crate::balancing::Balancing;
use crate::bridge::Bridge;
use crate::bundles::Bundles;
use crate::cluster::Cluster;
use crate::config::Config;
use crate::deps::{Deps, IsDiskFull, Plugins};
use crate::error::TopicError;
use crate::groups::GroupSource;
use crate::health::HealthCheck;
use crate::inventory::Inventory;
use crate::level::LevelWatch;
use crate::membership::Members;
use crate::mirrors::MirrorControl;
use crate::policies::PolicyResolver;
use crate::quota::{Arrival, Quotas};
use crate::size_limits::SizeLimits;
use crate::slow_store::StorageTimer;
use crate::storage::Storage;
use crate::topic::context::TopicContext;
use crate::topics::Topics;
use crate::transaction_router::TransactionRouter;
use crate::usage::UsageTracker;
use crate::{maintenance, object_class};
use futures::future::BoxFuture;
use geminga_bookie_client::ledgers::StoreFailure;
use geminga_bookie_client::registry::Registry;
use geminga_bookie_client::registry::suspects::AbsenceTimeouts;
use geminga_broker_auth::Gate;
use geminga_broker_catalog::{Changes, Defaults, NamespaceError, Namespaces, TopicLists};
use geminga_broker_cluster::ownership::{self, Ownership};
use geminga_broker_cluster::placement::Assigner;
use geminga_broker_cluster::{Addresses, Assignment, Directory};
use geminga_broker_rpc::{Opaque, Rpc, encode_answer};
use geminga_broker_schema::SchemaRegistry;
use geminga_common::clock::Clock;
use geminga_common::error::Code;
use geminga_common::metadata::MetaError;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::metadata::keys::Keys;
use geminga_common::names::{NamespaceName, TenantName};
use geminga_common::rng::Rng;
use geminga_common::tasks::TaskGroup;
use geminga_common::tenant_pool::TenantPool;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, watch};
use tokio_util::sync::CancellationToken;

/// The time allowed for handing all bundles over at shutdown. Kubernetes allows 30 s in total by default.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(20);
/// The time allowed for revoking the broker's metadata lease at shutdown.
const LEASE_END_TIMEOUT: Duration = Duration::from_secs(1);

/// The most topics that are compacted at the same time.
const COMPACTIONS_MAX: usize = 2;
/// The most chunked messages that are joined at a time.
const JOINS_MAX: usize = 2;

/// The core of a broker. Its public methods give no access to topics; open a [`crate::Session`] for that.
pub struct Core {
    pub(crate) topics: Arc<Topics>,
    pub(crate) topic_lists: TopicLists,
    pub(crate) schemas: SchemaRegistry,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) balancing: Arc<Balancing>,
    pub(crate) health: HealthCheck,
    pub(crate) groups: crate::groups::Registry,
    pub(crate) mirrors: OnceLock<Weak<dyn MirrorControl>>,
    /// `None` if authentication is off.
    pub(crate) gate: Option<Gate>,
    pub(crate) usage: Arc<UsageTracker>,
    pub(crate) is_disk_full: IsDiskFull,
    /// Cancelled when an administrator asks this broker to shut down.
    pub(crate) shutdown_request: CancellationToken,
    peers: Directory,
    rpc: Arc<Rpc>,
    inventory: Inventory,
    bridge: Bridge,
    size_limits: SizeLimits,
    in_cluster: bool,
    metadata_file: Option<PathBuf>,
    tenant_pool: TenantPool,
    /// Notified when a bookie has returned or was decommissioned, so that waiting ledger deletions can finish.
    bookies_settled: Arc<Notify>,
}

impl Core {
    /// Loads the namespaces and starts to follow bundle ownership.
    ///
    /// # Errors
    /// The metadata store cannot be read or written.
    pub fn start(
        config: Config,
        deps: Deps,
        plugins: Plugins,
    ) -> BoxFuture<'static, Result<Arc<Self>, NamespaceError>> {
        Box::pin(async { Self::assemble(config, deps, plugins).await.inspect(|core| core.serve_peers()) })
    }

    fn serve_peers(&self) {
        TransactionRouter::install(&self.topics, &self.rpc);
        self.rpc.serve_calls(&self.balancing, |balancing, request, _| async move {
            Some(balancing.handle(request).await)
        });
        self.rpc.serve_calls(&self.topics, |topics, Opaque, call| async move {
            let request = Some(call.body).filter(|it| it.starts_with(crate::table::LINK_PREFIX))?;
            let answer = topics.context.tables.handle_forwarded(request).await;
            Some(encode_answer(&(), &answer.unwrap_or_default()))
        });
    }

    async fn assemble(config: Config, deps: Deps, plugins: Plugins) -> Result<Arc<Self>, NamespaceError> {
        let namespaces = start_catalog(&config, &deps, &plugins).await?;
        let (storage, peers, rpc) = connect(&config, &deps).await?;
        let (ownership, lost) = Ownership::start(ownership_deps(&deps, &storage), &deps.tasks);
        let _read_again_later = storage.level.refresh(Level::SUPPORTED).await;
        let tenant_pool = TenantPool::new(deps.catch_up.clone());
        let context = Arc::new(TopicContext {
            level: storage.level.clone(),
            rollback_boundary: storage.ledgers.rollback_boundary(),
            background: deps.catch_up.clone(),
            compactions: Semaphore::new(COMPACTIONS_MAX),
            joins: Semaphore::new(JOINS_MAX),
            clock: deps.clock.clone(),
            tasks: deps.tasks.clone(),
            draining: CancellationToken::new(),
            policies: PolicyResolver::new(namespaces.clone(), &config, deps.tier.as_deref()),
            namespaces: namespaces.clone(),
            schemas: SchemaRegistry::new(deps.metadata.clone(), &config.cluster, tenant_pool.clone())
                .within_quotas(namespaces.clone()),
            quotas: Quotas::new(namespaces.clone(), &config, deps.clock.clone()),
            formats: plugins.formats,
            conversions: Default::default(),
            replication: plugins.replication,
            tier: deps.tier.clone(),
            disk_full: Default::default(),
            transaction_transport: Default::default(),
            recorded_commits: Default::default(),
            tables: Default::default(),
            publish_latency: Default::default(),
            metrics: Default::default(),
            unloaded: Default::default(),
            holds: Default::default(),
            boot: deps.boot,
            ids: AtomicU64::new(1),
            config: config.clone(),
        });
        let start_gate =
            |it| Gate::start(it, namespaces.clone(), deps.clock.clone(), tenant_pool.clone(), &deps.tasks);
        let gate = deps.security.clone().map(start_gate);
        let assignment =
            Assignment::start(&deps.metadata, storage.keys.clone(), ownership.clone(), &deps.tasks).await?;
        let assigner = deps.link.clone().map(|link| {
            rpc.link.get_or_init(|| link);
            let id = ownership.member().id.clone();
            let clock = deps.clock.clone();
            Assigner::new(rpc.clone(), peers.clone(), id, namespaces.clone(), clock, assignment.clone())
        });
        let bundles = Bundles::new(namespaces, ownership, assignment, assigner, deps.tasks.clone());
        let topics = Topics::new(context, storage.clone(), bundles);
        let cluster = Arc::new(Cluster::new(storage.clone(), &deps));
        maintenance::follow_changes(&topics, lost);
        Ok(Arc::new(Self {
            topic_lists: TopicLists::new(
                topics.bundles.namespaces.clone(),
                deps.tasks.clone(),
                tenant_pool.clone(),
            ),
            usage: UsageTracker::start(topics.clone(), deps.in_cluster).await?,
            balancing: Balancing::new(topics.clone(), cluster.clone()),
            schemas: topics.context.schemas.clone(),
            topics,
            cluster,
            health: HealthCheck::new(storage),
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
            in_cluster: deps.in_cluster,
            metadata_file: deps.metadata_file,
            tenant_pool,
            bookies_settled: Arc::default(),
        }))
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

    /// Starts the background tasks: recovery of unowned bundles, repair, balancing, deletion and policies of
    /// unloaded topics.
    pub fn start_maintenance(self: &Arc<Self>) {
        maintenance::start(&self.topics, &self.usage, self.in_cluster, self.bookies_settled.clone());
        self.cluster.start_repair();
        let cluster = self.cluster.clone();
        maintenance::start_logs(&self.topics, move || cluster.repairs().is_none_or(|repairs| repairs.leader));
        if self.balancing.in_cluster() {
            let cluster = self.cluster.clone();
            let is_leader = move || cluster.repairs().is_some_and(|repairs| repairs.leader);
            maintenance::start_balancing(&self.topics, &self.balancing, is_leader);
        }
    }

    /// Replaces failed bookies in open ledgers, even in idle ones, and closes ledgers that may need repair.
    pub fn follow_bookies(&self, registry: &Registry, timeouts: AbsenceTimeouts) {
        maintenance::follow_bookies(&self.topics, registry, timeouts, self.bookies_settled.clone());
    }

    /// Hands the bundles over to other brokers, if there are any. Then unloads the remaining topics, closes
    /// the cursor logs and the write-ahead log, and ends the lease. Returns `false` if unloading and closing did not finish within `limit`.
    pub async fn drain(&self, limit: Duration) -> bool {
        let topics = &self.topics;
        if tokio::time::timeout(HANDOVER_TIMEOUT, self.balancing.leave()).await.is_err() {
            tracing::warn!("not all bundles were handed over in time; other brokers take the rest on demand");
        }
        topics.context.draining.cancel();
        let unload = async {
            for handle in topics.loaded() {
                handle.unload().await;
            }
            topics.cursor_logs.close_all().await;
            topics.storage.ledgers.close().await;
        };
        let in_time = tokio::time::timeout(limit, unload).await.is_ok();
        topics.cursor_logs.clear();
        topics.bundles.ownership.release_all();
        // End the lease even if unloading timed out: while it exists, other brokers keep redirecting the
        // clients of this broker's bundles here.
        if tokio::time::timeout(LEASE_END_TIMEOUT, topics.storage.lease.end()).await.is_err() {
            tracing::warn!("the metadata store did not revoke the lease in time; it will expire by itself");
        }
        in_time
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

    /// Whether [`Self::drain`] has been called.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.topics.context.draining.is_cancelled()
    }

    /// Whether this broker is outside the cluster because its links are broken. It can serve no client then.
    #[must_use]
    pub fn isolation(&self) -> watch::Receiver<bool> {
        self.balancing.isolated.subscribe()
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

    /// Returns a number that is unique within this process, such as for [`crate::topic::Client::id`].
    #[must_use]
    pub fn next_id(&self) -> u64 {
        self.topics.context.next_id()
    }

    /// The limits on message size.
    #[must_use]
    pub fn size_limits(&self) -> &SizeLimits {
        &self.size_limits
    }
}

/// Connects to the storage and to the other brokers.
async fn connect(config: &Config, deps: &Deps) -> Result<(Arc<Storage>, Directory, Arc<Rpc>), MetaError> {
    let keys = Arc::new(Keys::new(&config.cluster));
    let level = Arc::new(LevelWatch::new(deps.metadata.clone(), keys.clone()));
    let peers = Directory::start(&deps.metadata, keys.clone(), &deps.tasks).await?;
    let rpc = Rpc::new(deps.boot, Box::new(Members(peers.clone())), deps.tasks.clone());
    let ledgers = object_class::start(config, deps, &keys, &peers, &rpc).await?;
    Ok((Arc::new(Storage::new(config, deps, keys, level, ledgers)), peers, rpc))
}

fn ownership_deps(deps: &Deps, storage: &Storage) -> ownership::Deps {
    ownership::Deps {
        metadata: deps.metadata.clone(),
        keys: storage.keys.clone(),
        member: deps.addresses.member(),
        process: deps.boot,
        session: deps.session.clone(),
        rng: Rng::from_system(),
    }
}

async fn start_catalog(
    config: &Config,
    deps: &Deps,
    plugins: &Plugins,
) -> Result<Namespaces, NamespaceError> {
    let namespaces =
        Namespaces::start(deps.metadata.clone(), catalog_defaults(config, plugins), &deps.tasks).await?;
    if let Some(keys) = &deps.secret_keys {
        namespaces.secrets().use_keys(keys.clone());
    }
    namespaces.bootstrap().await.map(|()| namespaces)
}

fn catalog_defaults(config: &Config, plugins: &Plugins) -> Defaults {
    Defaults {
        partitioned_topics: plugins.partitioned_topics.clone(),
        replication_name: config.replication_name().to_owned(),
        ..Defaults::of_cluster(&config.cluster)
    }
}

#[cfg(test)]
mod tests;
