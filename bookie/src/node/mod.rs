//! A bookie as a cluster member: store, gRPC service, registration and liveness.
//!
//! Startup opens the store (unless it belongs to another cluster or bookie), binds the address, checks for a
//! metadata rollback ([`rollback_detection`]), registers ([`registration`]), starts the service and writes
//! the liveness key.
//!
//! Shutdown removes the liveness key first, so that no new ledgers are placed here. Streams then end after
//! their pending requests are answered, and the store closes.
//!
//! | File | Contents |
//! |---|---|
//! | `dead_ids` | applies the dead-id watermark |
//! | `error` | [`NodeError`] |
//! | `http` | the HTTP port: metrics, health and readiness |
//! | `membership` | checks the cluster id |
//! | `clone_detection` | detects another process with the same name or a clone of the store |
//! | `rollback_detection` | metadata rollback detection |
//! | `registration` | reconciles the store with its record `b/{id}` at startup |
//! | `status_report` | publishes corruption and disk usage in that record |
//! | `free_space` | publishes the free disk space |
//! | `scrub_report` | publishes what the scrubber has verified |
//! | `liveness` | the leased key `live/b/{id}` |

mod clone_detection;
mod dead_ids;
mod error;
mod free_space;
mod http;
mod liveness;
mod membership;
pub mod registration;
pub mod rollback_detection;
mod scrub_report;
mod status_report;

pub use dead_ids::follow_watermark;
pub use error::NodeError;
pub use http::{BrokerCheck, HttpServer};
pub use scrub_report::report_scrubs;

use crate::service::{self, Service};
use crate::{Bookie, Health, OpenError, StoreIdentity};
use clone_detection::Conflict;
use futures::future::LocalBoxFuture;
use geminga_bookie_client::grpc::link::MutualTls;
use geminga_bookie_client::grpc::{self, GrpcBookies};
use geminga_bookie_client::registry::record::{BookieRecord, Labels, LiveRecord, NodeState};
use geminga_bookie_client::registry::{Registry, View};
use geminga_common::clock::Clock;
use geminga_common::disk::Disk;
use geminga_common::error::Coded;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetadataStore, cluster_level as level};
use geminga_common::rng::Rng;
use geminga_common::tasks::{OnFailure, TaskGroup};
use membership::Membership;
use registration::with_retries;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

/// Settings of a node.
#[derive(Clone, Debug)]
pub struct Config {
    /// Settings of the store.
    pub store: crate::Config,
    /// Settings of the gRPC service.
    pub service: service::Config,
    /// Address to listen on; port 0 takes any free one.
    pub listen: SocketAddr,
    /// The `host:port` that other nodes connect to. Defaults to the listen address.
    pub advertised: Option<String>,
    /// The certificates for mutual TLS with brokers and other bookies. Without them, links are plain.
    pub tls: Option<MutualTls>,
    /// Placement labels, such as the zone.
    pub labels: Labels,
    /// Size of its data volume in bytes, 0 when not known.
    pub capacity_bytes: u64,
    /// Time to live of the liveness lease, 1 s to 60 s. Default 10 s. A shorter lease detects a dead node
    /// sooner, but also expires during shorter stalls.
    pub lease_ttl: Duration,
}

impl Config {
    /// Defaults for a store, listening on the loopback.
    #[must_use]
    pub fn new(store: crate::Config) -> Self {
        Self {
            service: service::Config::new(&store),
            store,
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            advertised: None,
            tls: None,
            labels: Labels::default(),
            capacity_bytes: 0,
            lease_ttl: Duration::from_secs(10),
        }
    }
}

/// The dependencies of a node.
#[derive(Clone)]
pub struct NodeDeps {
    /// Cluster metadata.
    pub metadata: Arc<dyn MetadataStore>,
    /// Disk.
    pub disk: Arc<dyn Disk>,
    /// Clock.
    pub clock: Arc<dyn Clock>,
}

/// How long shutdown waits for pending gRPC calls to finish.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay between attempts to reopen the store after a restart within this process, while the stopped node
/// still holds the directory lock.
const RENEW_PAUSE: Duration = Duration::from_millis(100);
/// How long shutdown waits for the store's threads to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A running node.
pub struct Node {
    bookie: Bookie,
    address: SocketAddr,
    /// The bookie's metadata record as this node wrote it at registration.
    registered: BookieRecord,
    metadata: Arc<dyn MetadataStore>,
    keys: Keys,
    liveness: liveness::Liveness,
    service_tasks: TaskGroup,
    storage_tasks: TaskGroup,
    ended: watch::Receiver<Option<String>>,
    registry: Registry,
    counting: rollback_detection::Counting,
    probe: Arc<http::Probe>,
}

/// Runs a node until `shutdown` or a failure. The node can restart within this call, for example to give a
/// store that lost data a new incarnation. `ready` is called each time it starts serving.
///
/// # Errors
/// It did not start, or its store failed.
pub async fn run(
    config: Config,
    parts: NodeDeps,
    ready: impl Fn(&Node),
    shutdown: CancellationToken,
) -> Result<(), NodeError> {
    // Attempts left to open a store that is in use. After a restart within this loop, the stopped node may
    // hold the directory lock for a moment.
    let mut retries_left = 0;
    loop {
        let started = tokio::select! {
            node = Node::start(config.clone(), parts.clone()) => node,
            () = shutdown.cancelled() => return Err(NodeError::Stopped),
        };
        let end = match started {
            Ok(node) => {
                ready(&node);
                let end = tokio::select! {
                    () = shutdown.cancelled() => Ok(()),
                    error = node.failure() => Err(error),
                };
                node.stop().await;
                end
            }
            Err(error) => Err(error),
        };
        match end {
            Err(NodeError::Released) => renew(&config.store, &parts).await?,
            Err(
                error @ (NodeError::MetadataRollback(_)
                | NodeError::MarkedDataLoss(_)
                | NodeError::Replaced(_)),
            ) => {
                tracing::error!(code = %error.code(), "{error}; restarting the bookie");
                if matches!(error, NodeError::Replaced(_)) {
                    // The other store's process shares this bookie's liveness key, which may have been
                    // deleted with this node's lease. Give that process time to write it again.
                    shutdown.run_until_cancelled(tokio::time::sleep(config.lease_ttl)).await;
                }
                retries_left = DRAIN_TIMEOUT.as_millis() / RENEW_PAUSE.as_millis();
            }
            Err(NodeError::Open(OpenError::InUse(_))) if retries_left > 0 => {
                retries_left -= 1;
                tokio::time::sleep(RENEW_PAUSE).await;
            }
            end => return end,
        }
    }
}

/// Gives a store that lost data a new incarnation (identity), and keeps its readable entries.
async fn renew(config: &crate::Config, parts: &NodeDeps) -> Result<(), NodeError> {
    // Retry while the store is in use: the node that just stopped may hold its directory lock for a moment.
    let mut left = DRAIN_TIMEOUT.as_millis() / RENEW_PAUSE.as_millis();
    loop {
        let tasks = TaskGroup::new();
        let config = config.clone();
        let disk = parts.disk.clone();
        let clock = parts.clock.clone();
        match on_thread(&tasks, "bookie-renew", move || crate::promote(config, disk, clock)).await {
            Err(OpenError::InUse(_)) if left > 0 => {
                left -= 1;
                tokio::time::sleep(RENEW_PAUSE).await;
            }
            renewed => {
                let incarnation = renewed?;
                tracing::warn!(
                    %incarnation,
                    "the store restarts under a new incarnation with its readable entries"
                );
                return Ok(());
            }
        }
    }
}

impl Node {
    /// Starts a node and returns when it is registered and serving. Waits indefinitely for the metadata
    /// store.
    ///
    /// # Errors
    /// See [`NodeError`].
    pub fn start(config: Config, parts: NodeDeps) -> LocalBoxFuture<'static, Result<Self, NodeError>> {
        Box::pin(async move {
            let service_tasks = TaskGroup::new();
            let storage_tasks = TaskGroup::new();
            let started = Self::start_in(config, parts, service_tasks.clone(), storage_tasks.clone()).await;
            if started.is_err() {
                service_tasks.stop();
                storage_tasks.stop();
                storage_tasks.join(STOP_TIMEOUT).await;
            }
            started
        })
    }

    async fn start_in(
        config: Config,
        parts: NodeDeps,
        service_tasks: TaskGroup,
        storage_tasks: TaskGroup,
    ) -> Result<Self, NodeError> {
        let membership = Membership::check(&config.store, &parts, &storage_tasks).await?;
        let keys = Keys::new(&config.store.cluster);
        let mut store = config.store.clone();
        store.apply_level(check_level(&*parts.metadata, &keys, membership.is_new()).await?);
        let bookie = open(&store, &parts, &storage_tasks).await?;
        let listen = |error| NodeError::Listen { address: config.listen, error };
        let listener = TcpListener::bind(config.listen).await.map_err(listen)?;
        let address = listener.local_addr().map_err(listen)?;
        let advertised = config.advertised.clone().unwrap_or_else(|| address.to_string());
        membership.check_registered(&keys, &bookie).await?;
        let mine = own_registration(&config, &bookie, &advertised);
        let live = LiveRecord {
            incarnation: bookie.incarnation(),
            address: advertised,
            process: Rng::from_system().next_u64(),
        };
        let detector =
            rollback_detection::RollbackDetector::new(&config.store, &parts, &bookie, &storage_tasks);
        let seen = detector.current().await?;
        clone_detection::wait_for_name(&*parts.metadata, &keys, bookie.id(), &live, config.lease_ttl).await?;
        membership.join().await?;
        let registered =
            BookieRecord { state: register(&detector, mine.clone(), seen).await?, ..mine.record };
        // Track the other bookies, because repair fetches copies of entries from them.
        let registry = Registry::start(parts.metadata.clone(), keys.clone(), &service_tasks).await?;
        let service = new_service(&config, &bookie, &registry, &service_tasks);
        let acceptor = config.tls.map(|tls| tls.acceptor);
        let (sender, ended) = watch::channel(None);
        service_tasks.spawn("bookie-service", OnFailure::StopProcess, async move {
            let why = service.serve(listener, acceptor).await.err().map(|error| error.to_string());
            sender.send_replace(Some(why.unwrap_or_else(|| "stopped".to_owned())));
        });
        let counting = detector.keep_counting(seen);
        status_report::spawn_reporter(parts.metadata.clone(), keys.clone(), &bookie, &service_tasks);
        free_space::spawn_reporter(&config.store, &parts, &bookie, &service_tasks);
        report_scrubs(parts.metadata.clone(), keys.clone(), &bookie, &service_tasks);
        follow_watermark(parts.metadata.clone(), keys.clone(), &bookie, &service_tasks);
        bookie.allow_bulk_files();
        let metadata = parts.metadata;
        let key = keys.live_bookie(bookie.id());
        let liveness =
            liveness::Liveness::start(metadata.clone(), key, live.encode(), config.lease_ttl, &storage_tasks);
        // A command that follows the ready line must find this bookie running.
        let is_live =
            |view: &View| view.bookies.get(bookie.id()).is_some_and(|it| it.live.as_ref() == Some(&live));
        let _serves_without_its_lease_too =
            tokio::time::timeout(config.lease_ttl, registry.until(is_live)).await;
        Ok(Self {
            probe: Arc::new(http::Probe {
                bookie: bookie.clone(),
                registry: registry.clone(),
                lease: liveness.status(),
            }),
            bookie,
            address,
            registered,
            metadata,
            keys,
            liveness,
            service_tasks,
            storage_tasks,
            ended,
            registry,
            counting,
        })
    }

    /// The storage engine that this node serves.
    #[must_use]
    pub fn bookie(&self) -> &Bookie {
        &self.bookie
    }

    /// The address on which this node's gRPC service listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The state that this node wrote to its metadata record when it registered.
    #[must_use]
    pub fn state(&self) -> NodeState {
        self.registered.state
    }

    /// Waits for an error that stops the node.
    pub async fn failure(&self) -> NodeError {
        let mut health = self.bookie.health();
        let mut ended = self.ended.clone();
        let id = self.bookie.id();
        let incarnation = self.bookie.incarnation();
        let is_released = |view: &View| {
            let record = view.bookies.get(id).and_then(|known| known.record.as_ref());
            record.is_some_and(|r| r.incarnation == incarnation && r.state == NodeState::Lost)
        };
        let released = async {
            if self.state() != NodeState::DataLoss || self.registry.until(is_released).await.is_none() {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            () = released => NodeError::Released,
            error = self.conflicted() => error,
            _ = health.wait_for(|health| *health == Health::Failed) => NodeError::Failed,
            () = self.counting.behind() => NodeError::MetadataRollback(id.to_string()),
            ended = ended.wait_for(Option::is_some) => {
                NodeError::Service(ended.ok().and_then(|why| why.clone()).unwrap_or_default())
            }
        }
    }

    /// Waits until the bookie's metadata record shows that this store was replaced, cloned or marked as
    /// having lost data, and returns the matching error.
    async fn conflicted(&self) -> NodeError {
        let id = self.bookie.id();
        let conflict =
            |view: &View| clone_detection::conflict(view.bookies.get(id)?.record.as_ref()?, &self.registered);
        match self.registry.until(|view| conflict(view).is_some()).await.and_then(|view| conflict(&view)) {
            None => std::future::pending().await,
            Some(Conflict::Replaced) => NodeError::Replaced(id.to_string()),
            Some(Conflict::DataLoss) => NodeError::MarkedDataLoss(id.to_string()),
            Some(Conflict::Twin(address)) => {
                // Record the data loss in the local store before the metadata. That step does not need the
                // metadata store, and takes effect in memory even if its disk write fails.
                let declared = declare_data_loss(&self.bookie, &self.storage_tasks).await;
                let receiver = clone_detection::mark_data_loss(
                    &*self.metadata,
                    &self.keys,
                    id,
                    self.bookie.incarnation(),
                )
                .await;
                declared
                    .and(receiver)
                    .err()
                    .unwrap_or(NodeError::CloneStarted { id: id.to_string(), address })
            }
        }
    }

    /// Shuts down gracefully. Each phase has a deadline, and tasks that miss it are logged.
    pub async fn stop(self) {
        self.liveness.end(DRAIN_TIMEOUT).await;
        self.service_tasks.stop();
        for late in self.service_tasks.join(DRAIN_TIMEOUT).await {
            tracing::warn!(task = %late, "task is still running at the shutdown deadline");
        }
        self.counting.end().await;
        self.storage_tasks.stop();
        for late in self.storage_tasks.join(STOP_TIMEOUT).await {
            tracing::warn!(task = %late, "task is still running at the shutdown deadline");
        }
    }
}

/// Dropping a node stops it immediately, like a kill, without waiting for pending calls.
impl Drop for Node {
    fn drop(&mut self) {
        self.service_tasks.stop();
        self.storage_tasks.stop();
    }
}

/// Creates the gRPC service, with a client for the other bookies.
fn new_service(config: &Config, bookie: &Bookie, registry: &Registry, tasks: &TaskGroup) -> Service<Bookie> {
    let cluster = &config.store.cluster;
    let calls = grpc::Config { tls: config.tls.clone(), ..grpc::Config::new(cluster, bookie.id().as_str()) };
    let peers = GrpcBookies::new(calls, registry.resolve(), tasks.clone());
    Service::new(bookie.clone(), cluster, config.service.clone(), Arc::new(peers), tasks.clone())
}

/// Builds the registration of a store that has just opened.
fn own_registration(config: &Config, bookie: &Bookie, advertised: &str) -> registration::LocalState {
    let record = BookieRecord {
        incarnation: bookie.incarnation(),
        boot: bookie.boot(),
        address: advertised.to_owned(),
        labels: config.labels.clone(),
        state: NodeState::ReadWrite,
        capacity_bytes: config.capacity_bytes,
        entry_bytes_max: Some(config.store.entry_bytes_max as u64),
        damage: *bookie.damage().borrow(),
        room: *bookie.disk_space().borrow(),
    };
    registration::LocalState { data_loss: *bookie.health().borrow() == Health::DataLoss, record }
}

async fn declare_data_loss(bookie: &Bookie, tasks: &TaskGroup) -> Result<(), NodeError> {
    let bookie = bookie.clone();
    Ok(on_thread(tasks, "bookie-loss", move || Ok(bookie.declare_data_loss()?)).await?)
}

/// Registers the bookie in the metadata store. `seen` is the rollback detection counter from its `SEEN` file.
/// If the metadata shows that the store has lost data, that is also recorded on its disk.
async fn register(
    detector: &rollback_detection::RollbackDetector,
    mut mine: registration::LocalState,
    seen: u64,
) -> Result<NodeState, NodeError> {
    let declare = || declare_data_loss(&detector.bookie, &detector.tasks);
    if !mine.data_loss && detector.volume_rolled_back(seen).await? {
        declare().await?;
        mine.data_loss = true;
    }
    let state = registration::register(&*detector.meta, &detector.keys, detector.bookie.id(), &mine).await?;
    if state == NodeState::DataLoss && !mine.data_loss {
        declare().await?;
    }
    with_retries(async || Ok(Some(level::confirm(&*detector.meta, &detector.keys).await?))).await?;
    Ok(state)
}

/// Refuses a cluster level that this build does not support, before the store is opened. A new store in an
/// empty cluster sets the level. A store that has joined a cluster before never sets it, because empty
/// metadata then means that the metadata is lost or is the wrong one.
async fn check_level(meta: &dyn MetadataStore, keys: &Keys, is_new: bool) -> Result<level::Level, NodeError> {
    with_retries(async || {
        if is_new {
            level::initialize(meta, keys).await?;
        }
        level::check(meta, keys).await?;
        Ok(Some(level::read(meta, keys).await?))
    })
    .await
}

/// Opens the store unless it belongs to another bookie. Uses a thread, because journal replay blocks.
async fn open(config: &crate::Config, parts: &NodeDeps, tasks: &TaskGroup) -> Result<Bookie, NodeError> {
    let keys = Keys::new(&config.cluster);
    let check_not_another_bookie =
        |store| registration::check_not_another_bookie(&*parts.metadata, &keys, &config.id, store);
    // Check whose store this is before opening it: opening with the wrong directories would record a data
    // loss in them.
    let looked_at = config.clone();
    let disk = parts.disk.clone();
    let whose =
        on_thread(tasks, "bookie-whose", move || Ok(crate::identify_store(&looked_at, &*disk)?)).await;
    if let Ok(StoreIdentity::Store { incarnation, .. }) = whose {
        check_not_another_bookie(incarnation).await?;
    }
    let opened = config.clone();
    let disk = parts.disk.clone();
    let clock = parts.clock.clone();
    let group = tasks.clone();
    let bookie = on_thread(tasks, "bookie-open", move || Bookie::open(opened, disk, clock, &group)).await?;
    // Check the store's owner again: the incarnation of a corrupt store may be known only after opening.
    check_not_another_bookie(bookie.incarnation()).await?;
    Ok(bookie)
}

/// Runs blocking disk work on a thread. If the start is cancelled, the store closes with its task group.
async fn on_thread<T: Send + 'static>(
    tasks: &TaskGroup,
    name: &'static str,
    work: impl FnOnce() -> Result<T, OpenError> + Send + 'static,
) -> Result<T, OpenError> {
    let (sender, receiver) = oneshot::channel();
    tasks.thread(name, OnFailure::StopProcess, move || drop(sender.send(work())));
    receiver.await.unwrap_or_else(|_| {
        Err(OpenError::Disk(std::io::Error::other("the thread that opens the store ended unexpectedly")))
    })
}
