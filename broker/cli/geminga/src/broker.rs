//! `geminga broker`: a broker of a cluster. It keeps no state on local disk.
//!
//! Start-up order: configuration, metadata store (waits for etcd), listeners, lease, bookie registry, broker,
//! ready line. On SIGTERM or SIGINT, the broker hands its bundles over to other brokers, unloads any remaining
//! topics and revokes its lease.

use crate::broker_link::BoundLink;
use crate::cli::BrokerArgs;
use crate::config::broker::Config;
use crate::listeners::ready_line;
use crate::memory::MemoryLimit;
use crate::{compaction, config, failure, level_check, metadata, process, telemetry};
use anyhow::Context as _;
use geminga_bookie_client::grpc::GrpcBookies;
use geminga_bookie_client::grpc::link::MutualTls;
use geminga_bookie_client::ledgers::{LedgerClient, LedgerClientDeps, StorageClass};
use geminga_bookie_client::placement::zones::ZonePlacement;
use geminga_bookie_client::registry::{Registry, rollback_detection};
use geminga_bookie_client::rollback::RollbackBookies;
use geminga_bookie_client::rpc::BookieRpc;
use geminga_bookie_client::writer::state::Limits;
use geminga_broker::Peer;
use geminga_broker::{Addresses, Broker, GatedStore};
use geminga_common::clock::{Clock, SystemClock};
use geminga_common::error::Coded as _;
use geminga_common::metadata::MeasuredStore;
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::cluster_level::{self as level, Level};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::session::{self, Session};
use geminga_common::metrics::{self, Labels};
use geminga_common::rng::Rng;
use geminga_common::tasks::{TaskGroup, run_main};
use geminga_common::zones::ZoneTraffic;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Runs the broker until SIGTERM or SIGINT.
pub(crate) fn main(args: BrokerArgs) -> anyhow::Result<()> {
    let mut config = load(&args)?;
    let _telemetry = telemetry::start(&telemetry_settings(&config))?;
    process::raise_open_files();
    prepare(&mut config, &args)?;
    geminga_broker::http::support::set_settings(serde_json::to_value(&config).unwrap_or_default());
    run_main(&process::server_runtime(config.threads)?, run(config))
}

/// Checks the settings for `check-config`.
pub(crate) fn check(file: &Path) -> anyhow::Result<()> {
    let args = BrokerArgs { config: Some(file.to_owned()), ..BrokerArgs::default() };
    let mut config = load(&args)?;
    telemetry::check(&telemetry_settings(&config))?;
    prepare(&mut config, &args)?;
    config.metadata.validate()?;
    MutualTls::load(&config.tls).map_err(|error| failure::coded(error.code(), error))?;
    process::runtime(config.threads).map(drop)
}

fn telemetry_settings(config: &Config) -> telemetry::Settings<'_> {
    telemetry::Settings {
        role: "broker",
        cluster: &config.cluster,
        instance: telemetry::Instance::Address(&config.advertised_host, config.ports.pulsar()),
        log: &config.log,
        log_format: config.log_format,
        otlp_endpoint: &config.otlp_endpoint,
    }
}

/// Derives the remaining settings, and validates all. It may log.
fn prepare(config: &mut Config, args: &BrokerArgs) -> anyhow::Result<()> {
    config.service.cluster.clone_from(&config.cluster);
    config.service.is_message_size_explicit =
        config::is_set(&config::read_table(args.config.as_deref())?, "broker.service.max_message_size");
    if let Some(limit) = MemoryLimit::detect(args.config.as_deref())? {
        limit.fit_broker("broker.service", &mut config.service);
        limit.fit_offload("broker.offload", &mut config.offload);
    }
    config.client_ports().validate()?;
    config::check_auth_table(&config.client_ports(), "standalone", args.config.as_deref())?;
    config.validate()?;
    process::require_object_store(config.service.default_class(), &config.offload.url)
}

fn load(args: &BrokerArgs) -> anyhow::Result<Config> {
    let metadata = config::table_of(&[("url", args.metadata.clone().map(Into::into))]);
    let service = config::table_of(&[("storage_class", args.storage_class.clone().map(Into::into))]);
    let flags = [
        ("service", Some(service.into())),
        ("zone", args.zone.clone().map(Into::into)),
        ("cluster", args.cluster.clone().map(Into::into)),
        ("metadata", Some(metadata.into())),
        ("bind", args.bind.clone().map(Into::into)),
        ("advertised_host", args.advertised_host.clone().map(Into::into)),
        ("quorum", args.quorum.clone().map(Into::into)),
        ("link_port", args.link_port.map(|port| i64::from(port).into())),
        ("relay", args.relay.then_some(toml::Value::Boolean(true))),
        ("log", args.log.clone().map(Into::into)),
        ("log_format", args.log_format.map(Into::into)),
        ("insecure", args.insecure.then_some(toml::Value::Boolean(true))),
    ];
    let flags = [&flags[..], &args.ports.keys()].concat();
    config::load("broker", args.config.as_deref(), &flags)
}

async fn run(config: Config) -> anyhow::Result<()> {
    let mut signals = process::StopSignals::listen()?;
    let tasks = TaskGroup::new();
    let base_tasks = TaskGroup::new();
    let traffic = ZoneTraffic::new(&config.zone);
    let labels = Labels::cluster(&config.cluster);
    let counted = traffic.clone();
    let _metrics = metrics::register(move |page| counted.add_to(page, &labels));
    let start = async {
        let metadata = metadata::open(&config.metadata, &config.cluster, &base_tasks).await?;
        if config.service.default_class() == StorageClass::Bookkeeper {
            metadata::check_cluster_name(&metadata, &config.cluster, metadata::Expect::Bookies).await;
        }
        crate::accept_metadata::wait_for_correction(&*metadata, &Keys::new(&config.cluster)).await;
        let measured = MeasuredStore::wrap(metadata.clone(), &config.cluster, SystemClock::shared());
        let (broker, addresses, session) =
            start_broker(&config, measured, &traffic, &tasks, &base_tasks).await?;
        let keys = Keys::new(&config.cluster);
        let member = addresses.member().id;
        compaction::start(
            &config.etcd_compaction,
            metadata.clone(),
            keys,
            member,
            SystemClock::shared(),
            &tasks,
        );
        broker.announced().await;
        let line = ready_line(&addresses, format_args!("metadata {}", config.metadata.url));
        process::print_ready(format_args!("{line}"));
        process::print_console(&addresses.http);
        anyhow::Ok((broker, metadata, session))
    };
    let (broker, metadata, session) = tokio::select! {
        started = start => started?,
        () = signals.received() => return Ok(()),
    };
    let keys = Keys::new(&config.cluster);
    let outcome = tokio::select! {
        () = signals.received() => Ok(()),
        () = broker.shutdown_requested() => Ok(()),
        error = level_check::recheck_after_lease_loss(&*metadata, &keys, &session) => Err(error),
    };
    process::stop(&broker, &tasks, &base_tasks).await;
    outcome
}

/// If an operator ever accepted a metadata rollback, wraps the bookie RPC client in one that handles the
/// ledgers from before it. Otherwise returns `rpc` unchanged.
async fn with_rollback_handling(
    rpc: Arc<GrpcBookies>,
    metadata: &dyn MetadataStore,
    keys: &Keys,
    offloads: bool,
) -> anyhow::Result<Arc<dyn BookieRpc>> {
    let doing = "GM-5001: checking for an accepted metadata rollback";
    let Some(up_to) = rollback_detection::accepted(metadata, keys).await.context(doing)? else {
        return Ok(rpc);
    };
    let offloads = offloads || !metadata.list(&keys.object_store(), None, 1).await.context(doing)?.is_empty();
    let end_empty = match offloads {
        true => Some(geminga_broker::cursor::open_cursor_logs(metadata, keys).await.context(doing)?),
        false => None,
    };
    Ok(Arc::new(RollbackBookies::new(rpc, up_to, end_empty)))
}

/// Takes the broker's etcd lease, if this build supports the cluster level. The returned `Session` renews the
/// lease and holds the keys that mark the broker as live and state its level, TLS ports and link.
async fn take_lease(
    config: &Config,
    metadata: &Arc<dyn MetadataStore>,
    clock: &Arc<dyn Clock>,
    peer: &Peer,
    tasks: &TaskGroup,
) -> anyhow::Result<Session> {
    let keys = Keys::new(&config.cluster);
    let member = &peer.member;
    level::initialize(&**metadata, &keys).await.map_err(level_check::failed)?;
    level::check(&**metadata, &keys).await.map_err(level_check::failed)?;
    let mut leased = vec![
        (keys.live_broker(&member.id), member.encode()),
        (keys.broker_level(&member.id), Level::SUPPORTED.encode()),
        (keys.broker_link(&member.id), peer.encode()),
    ];
    leased.extend(peer.tls.iter().map(|urls| (keys.broker_tls_urls(&member.id), urls.encode())));
    let settings = session::Settings { ttl: Duration::from_millis(config.lease_ms), keys: leased };
    let start = async || Session::start(metadata.clone(), clock.clone(), settings.clone(), tasks).await;
    let session = crate::metadata::until_available(&config.metadata, start).await;
    let session = session.context("GM-5001: getting a lease from the metadata store")?;
    if let Err(error) = level::confirm(&**metadata, &keys).await {
        session.end().await;
        return Err(level_check::failed(error));
    }
    Ok(session)
}

async fn connect_bookies(
    config: &Config,
    metadata: &Arc<dyn MetadataStore>,
    session: &Session,
    registry: &Registry,
    traffic: &Arc<ZoneTraffic>,
    name: &str,
    tasks: &TaskGroup,
) -> anyhow::Result<(LedgerClient, geminga_broker::repair::BookieAccess)> {
    let keys = Keys::new(&config.cluster);
    let bookies = registry.clone();
    let mut client = config.bookie_client(name)?;
    if !config.zone.is_empty() {
        client = client.metered(traffic.meters("bookie", move |address| bookies.view().zone_at(address)));
    }
    let rpc = GrpcBookies::new(client, registry.resolve(), tasks.clone());
    let quorum = config.quorum()?;
    let health = Some(rpc.health().clone());
    let placement = ZonePlacement::new(registry.clone(), health, quorum.write(), Rng::from_system());
    let placement = Arc::new(placement);
    let rpc = Arc::new(rpc);
    let repair = geminga_broker::repair::BookieAccess {
        rpc: rpc.clone(),
        registry: registry.clone(),
        placement: placement.clone(),
        grace: config.absence_timeouts().repair_after,
        rebalance_rate: config.rebalance_rate.bytes(),
    };
    let ledgers = LedgerClient::new(LedgerClientDeps {
        placement,
        rpc: with_rollback_handling(rpc, &**metadata, &keys, config.offload.enabled()).await?,
        meta: Arc::new(GatedStore::new(metadata.clone(), session.clone())),
        keys,
        quorum,
        limits: Limits::for_entries(config.service.max_entry()),
        recovery: Default::default(),
        rng: Rng::from_system(),
        tasks: tasks.clone(),
    });
    Ok((ledgers, repair))
}

async fn start_broker(
    config: &Config,
    metadata: Arc<dyn MetadataStore>,
    traffic: &Arc<ZoneTraffic>,
    tasks: &TaskGroup,
    base_tasks: &TaskGroup,
) -> anyhow::Result<(Arc<Broker>, Addresses, Session)> {
    let clock = SystemClock::shared();
    let security = config.client_ports().security(&clock)?;
    let secret_keys = config.service.secret_keys().map_err(|error| failure::coded(error.code(), error))?;
    let (mut listeners, addresses) = config.client_ports().listen().await?;
    let addresses = Addresses {
        relay: config.relay,
        listeners: config.advertised_listeners()?,
        zone: config.zone.clone(),
        ..addresses
    };
    let link = BoundLink::bind(&config.client_ports(), config.link_port).await?;
    let peer = Peer::new(&addresses, link.address.clone(), Rng::from_system().next_u64());
    let keys = Keys::new(&config.cluster);
    let member = addresses.member();
    let session = take_lease(config, &metadata, &clock, &peer, base_tasks).await?;
    let (_, link) = listeners.link.insert(link.join(&*metadata, &config.cluster).await?);
    let registry = Registry::start(metadata.clone(), keys.clone(), tasks)
        .await
        .context("GM-5001: listing the bookies")?;
    let (ledgers, repair) =
        connect_bookies(config, &metadata, &session, &registry, traffic, &member.id, tasks).await?;
    let gated = Arc::new(GatedStore::new(metadata.clone(), session.clone()));
    let tier =
        geminga_offload::Tier::open(&config.offload, &config.service.cluster, clock.clone(), gated, tasks)
            .await
            .map_err(|error| failure::coded(error.code(), error))?;
    let deps = geminga_broker::Deps {
        tier,
        clock,
        full: Arc::new(registry.full()),
        lowest_entry_limit: Arc::new(registry.lowest_entry_limit()),
        metadata,
        metadata_url: config.metadata.url.clone(),
        metadata_file: None,
        session: session.clone(),
        ledgers: Arc::new(ledgers),
        tasks: tasks.clone(),
        catch_up: process::catch_up_pool(base_tasks)?,
        bookies: Vec::new(),
        boot: peer.process,
        addresses: addresses.clone(),
        security,
        secret_keys,
        in_cluster: true,
        link: Some(Arc::new(link.clone())),
        repair: Some(repair),
    };
    let broker = Broker::start(config.service.clone(), deps).await.context("starting the broker")?;
    if let Err(error) = process::check_default_class(&broker).await {
        session.end().await;
        return Err(error);
    }
    let peers = broker.core().peers().clone();
    link.set_meters(traffic.meters("broker", move |address| peers.zone_at(address)));
    broker.follow_bookies(&registry, config.absence_timeouts());
    broker.serve(listeners, process::connection_limits());
    Ok((broker, addresses, session))
}
