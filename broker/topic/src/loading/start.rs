//! Builds the services that topics need, and the table of topics.

use super::bundles::Bundles;
use super::deps::{Deps, Plugins};
use super::membership::Members;
use super::object_class;
use super::storage::Storage;
use crate::context::TopicContext;
use crate::level::LevelWatch;
use crate::loading::metadata_changes;
use crate::loading::topics::Topics;
use crate::loading::transaction_router::TransactionRouter;
use crate::quota::Quotas;
use futures::FutureExt as _;
use geminga_broker_catalog::{Defaults, NamespaceError, Namespaces};
use geminga_broker_cluster::ownership::Ownership;
use geminga_broker_cluster::placement::Assigner;
use geminga_broker_cluster::{Assignment, Directory, ownership};
use geminga_broker_rpc::{Rpc, encode_answer};
use geminga_broker_rules::Config;
use geminga_broker_rules::policies::PolicyResolver;
use geminga_broker_schema::SchemaRegistry;
use geminga_common::metadata::MetaError;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::metadata::keys::Keys;
use geminga_common::names::Bundle;
use geminga_common::rng::Rng;
use geminga_common::tasks::OnFailure;
use geminga_common::tenant_pool::TenantPool;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

/// The most topics that are compacted at the same time.
const COMPACTIONS_MAX: usize = 2;

/// The most chunked messages that are joined at a time.
const JOINS_MAX: usize = 2;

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

/// The result of [`start`].
pub struct Started {
    /// The table of topics.
    pub topics: Arc<Topics>,
    /// The running brokers.
    pub peers: Directory,
    /// Calls and streams between brokers.
    pub rpc: Arc<Rpc>,
    /// The pool for expensive work on a tenant's input.
    pub tenant_pool: TenantPool,
}

/// Loads the namespaces and starts to follow bundle ownership.
///
/// # Errors
/// The metadata store cannot be read or written.
pub async fn start(config: &Config, deps: &Deps, plugins: Plugins) -> Result<Started, NamespaceError> {
    let namespaces = start_catalog(config, deps, &plugins).await?;
    let (storage, peers, rpc) = connect(config, deps).await?;
    let (ownership, lost) = Ownership::start(ownership_deps(deps, &storage), &deps.tasks);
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
        policies: PolicyResolver::new(namespaces.clone(), config, deps.tier.as_deref()),
        namespaces: namespaces.clone(),
        schemas: SchemaRegistry::new(deps.metadata.clone(), &config.cluster, tenant_pool.clone())
            .within_quotas(namespaces.clone()),
        quotas: Quotas::new(namespaces.clone(), config, deps.clock.clone()),
        formats: plugins.formats,
        conversions: Default::default(),
        tier: deps.tier.clone(),
        disk_full: Default::default(),
        transaction_transport: Default::default(),
        recorded_commits: Default::default(),
        tables: Default::default(),
        table_copies: Default::default(),
        publish_latency: Default::default(),
        metrics: Default::default(),
        unloaded: Default::default(),
        holds: Default::default(),
        boot: deps.boot,
        ids: AtomicU64::new(1),
        config: config.clone(),
    });

    let assignment =
        Assignment::start(&deps.metadata, storage.keys.clone(), ownership.clone(), &deps.tasks).await?;
    let assigner = deps.link.clone().map(|link| {
        rpc.link.get_or_init(|| link);
        let id = ownership.member().id.clone();
        let clock = deps.clock.clone();
        Assigner::new(rpc.clone(), peers.clone(), id, namespaces.clone(), clock, assignment.clone())
    });
    let bundles = Bundles::new(namespaces, ownership, assignment, assigner, deps.tasks.clone());
    let topics = Topics::new(context, storage.clone(), bundles, plugins.replication);
    follow_changes(&topics, lost);
    serve_peers(&topics, &rpc);
    Ok(Started { topics, peers, rpc, tenant_pool })
}

fn serve_peers(topics: &Arc<Topics>, rpc: &Arc<Rpc>) {
    TransactionRouter::install(topics, rpc);
    rpc.serve_calls(topics, |topics, call, incoming| async move {
        let answer = topics.context.tables.handle_forwarded(call, incoming.body).await;
        Some(encode_answer(&(), &answer.unwrap_or_default()))
    });
}

/// Starts the tasks that tell loaded topics about lost bundles and changed policies, and lets sweeps free bundles.
fn follow_changes(topics: &Arc<Topics>, lost: mpsc::Receiver<Bundle>) {
    topics.bundles.namespaces.incarnations().register(Arc::<Topics>::downgrade(topics));
    let tasks = &topics.context.tasks;
    let bundles = metadata_changes::lost_bundles(topics.clone(), lost).boxed();
    let policies = metadata_changes::policies(topics.clone()).boxed();
    for (name, work) in [("lost bundles", bundles), ("policy changes", policies)] {
        tasks.spawn(name, OnFailure::StopProcess, tasks.token().run_until_cancelled_owned(work).map(drop));
    }
}
