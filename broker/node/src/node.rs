//! Starts a broker and its background tasks, and shuts them down in order.

use crate::backup::restore::Restore;
use crate::backup::steps::Backups;
use crate::balancing::service::Balancing;
use crate::health::{HealthCheck, Unhealthy};
use crate::maintenance;
use crate::usage::UsageTracker;
use futures::future::BoxFuture;
use geminga_api::quotas::TenantUsage;
use geminga_bookie_client::registry::Registry;
use geminga_bookie_client::registry::suspects::AbsenceTimeouts;
use geminga_broker_catalog::NamespaceError;
use geminga_broker_cluster::ownership::Member;
use geminga_broker_cluster::placement::requests::Status;
use geminga_broker_cluster::placement::{BrokerLoad, BundleError};
use geminga_broker_gateway::cluster::Cluster;
use geminga_broker_gateway::{Core, Internals, Owners};
use geminga_broker_iceberg::Tables;
use geminga_broker_rules::Config;
use geminga_broker_topic::loading::{Deps, Plugins, Topics};
use geminga_broker_topic::quota;
use geminga_common::metadata::MetaError;
use geminga_common::names::{NamespaceName, TenantName};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// The most operations that delay a shutdown at a time, and for how long they may.
const DELAYS_MAX: u32 = 1024;
const DELAY_TIMEOUT: Duration = Duration::from_secs(12);
/// The time allowed for handing all bundles over at shutdown. Kubernetes allows 30 s in total by default.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(20);

/// The time allowed for revoking the broker's metadata lease at shutdown.
const LEASE_END_TIMEOUT: Duration = Duration::from_secs(1);

/// A broker without its protocols. Its methods check no permission, so protocols get only its [`Core`].
pub struct Node {
    core: Arc<Core>,
    pub(crate) topics: Arc<Topics>,
    cluster: Arc<Cluster>,
    pub(crate) balancing: Arc<Balancing>,
    pub(crate) usage: Arc<UsageTracker>,
    tables: Arc<Tables>,
    health: HealthCheck,
    _owners: Arc<Owners>,
    in_cluster: bool,
    /// Notified when a bookie has returned or was decommissioned, so that waiting ledger deletions can finish.
    bookies_settled: Arc<Notify>,
    /// Each [`Self::delay_shutdown`] holds a permit.
    delays: Arc<Semaphore>,
}

impl Node {
    /// Starts to serve topics and other brokers.
    ///
    /// # Errors
    /// The metadata store cannot be read or written.
    pub fn start(
        config: Config,
        deps: Deps,
        plugins: Plugins,
    ) -> BoxFuture<'static, Result<Arc<Self>, NamespaceError>> {
        Box::pin(async {
            let in_cluster = deps.in_cluster;
            let (core, Internals { topics, cluster, isolated }) = Core::start(config, deps, plugins).await?;
            let usage = UsageTracker::start(topics.clone(), in_cluster).await?;
            let balancing = Balancing::new(topics.clone(), cluster.clone(), isolated);
            // The answers to control calls, and the calls about quotas, which only a cluster serves.
            core.rpc().describe::<(Status, BrokerLoad, Member, BundleError)>();
            core.rpc().describe::<quota::peers::Request>();
            core.rpc().serve_calls(&balancing, |balancing, request, _| async move {
                Some(balancing.handle(request).await)
            });
            Ok(Arc::new(Self {
                health: HealthCheck::new(topics.storage.clone()),
                tables: Tables::new(topics.clone(), core.rpc().clone()),
                _owners: Owners::start(&core),
                core,
                topics,
                cluster,
                balancing,
                usage,
                in_cluster,
                bookies_settled: Arc::default(),
                delays: Arc::new(Semaphore::new(DELAYS_MAX as usize)),
            }))
        })
    }

    /// The services that sessions share.
    pub fn core(&self) -> &Arc<Core> {
        &self.core
    }

    /// Starts the background tasks: recovery of unowned bundles, repair, balancing, deletion and policies of
    /// unloaded topics.
    pub fn start_maintenance(self: &Arc<Self>) {
        maintenance::start(&self.topics, &self.usage, self.in_cluster, self.bookies_settled.clone());
        self.cluster.start_repair();
        let cluster = self.cluster.clone();
        let is_leader_or_alone = move || cluster.repairs().is_none_or(|repairs| repairs.leader);
        self.tables.start(is_leader_or_alone.clone());
        maintenance::start_logs(&self.topics, is_leader_or_alone);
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
        if tokio::time::timeout(DELAY_TIMEOUT, self.delays.acquire_many(DELAYS_MAX)).await.is_err() {
            tracing::warn!("a redrive is still running; some of its messages may be sent again");
        }
        self.delays.close();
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

    /// Makes [`Self::drain`] wait for a short operation that would leave duplicates if it were interrupted. `None` once
    /// the broker is stopping.
    pub async fn delay_shutdown(&self) -> Option<OwnedSemaphorePermit> {
        self.delays.clone().acquire_owned().await.ok()
    }

    /// The Iceberg tables of topics.
    pub fn tables(&self) -> &Arc<Tables> {
        &self.tables
    }

    /// The steps of a backup.
    pub fn backups(&self) -> Backups<'_> {
        Backups(&self.topics)
    }

    /// The steps of a namespace's restore.
    pub fn restore<'a>(&'a self, name: &'a NamespaceName) -> Restore<'a> {
        Restore { topics: &self.topics, name }
    }

    /// Moves and splits bundles, and reports their load.
    #[must_use]
    pub fn balancing(&self) -> &Arc<Balancing> {
        &self.balancing
    }

    /// A tenant's usage in the whole cluster. The figures of other brokers are a few seconds old.
    pub async fn tenant_usage(&self, tenant: &TenantName) -> Result<TenantUsage, MetaError> {
        self.usage.in_cluster(tenant).await
    }

    /// Each tenant's traffic and connections on this broker, with its storage and topics in the whole
    /// cluster.
    #[must_use]
    pub fn tenant_usage_on_broker(&self) -> BTreeMap<TenantName, TenantUsage> {
        self.usage.on_broker()
    }

    /// Reads metadata, writes a message to the bookies and reads it back.
    pub async fn health(&self) -> Result<(), Unhealthy> {
        self.balancing.check_connected()?;
        self.health.run(self.core.is_draining()).await
    }

    /// Loads the unloaded topics whose policies are due.
    pub async fn scan_unloaded_topics(&self) -> Result<(), MetaError> {
        maintenance::apply_policies(&self.topics).await
    }
}
