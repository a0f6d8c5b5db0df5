//! `geminga broker`: a broker of a cluster. It keeps no state on local disk.
//!
//! Start-up order: configuration, metadata store (waits for etcd), listeners, lease, bookie registry, broker,
//! ready line. On SIGTERM or SIGINT, the broker hands its bundles over to other brokers, unloads any remaining
//! topics and revokes its lease.

use crate::admin::Storage;
use crate::broker_link::BoundLink;
use crate::cli::BrokerArgs;
use crate::client_ports::{self, ClientPorts};
use crate::log_format::LogFormat;
use crate::memory::MemoryLimit;
use crate::optional_ports::{self, PORT_OFF};
use crate::{cluster_level, compaction, failure, metadata, process, telemetry};
use anyhow::Context as _;
use geminga_bookie_client::grpc::link::MutualTls;
use geminga_bookie_client::grpc::{self, GrpcBookies};
use geminga_bookie_client::ledgers::{LedgerClient, LedgerClientDeps};
use geminga_bookie_client::placement::zones::ZonePlacement;
use geminga_bookie_client::quorum::{ENSEMBLE_MAX, QuorumSpec};
use geminga_bookie_client::registry::suspects::AbsenceTimeouts;
use geminga_bookie_client::registry::{Registry, rollback_detection};
use geminga_bookie_client::rollback::RollbackBookies;
use geminga_bookie_client::rpc::BookieRpc;
use geminga_bookie_client::writer::state::Limits;
use geminga_broker::link::Service;
use geminga_broker::peers::Peer;
use geminga_broker::{Addresses, AdvertisedListeners, Broker, GatedStore};
use geminga_common::clock::{Clock, SystemClock};
use geminga_common::error::{Code, Coded as _};
use geminga_common::metadata::MeasuredStore;
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::cluster_level::{self as level, Level};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::session::{self, Session};
use geminga_common::rng::Rng;
use geminga_common::tasks::TaskGroup;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Settings of `broker`, table `[broker]` of the configuration file.
#[derive(Clone, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Config {
    /// Name of the cluster. All brokers and bookies must use the same name. It is part of every metadata key,
    /// so it must never change. It overrides `service.cluster`.
    #[serde(deserialize_with = "geminga_common::names::deserialize_cluster")]
    cluster: String,
    /// Address to listen on. A non-loopback address needs either `insecure`, or TLS and authentication with
    /// `plain_ports = false`.
    bind: IpAddr,
    /// Host name or address that clients and other brokers connect to. If empty, `bind` is used. Required if
    /// `bind` is `0.0.0.0` or `::`.
    advertised_host: String,
    /// Port of the Pulsar protocol. 0 picks a free port.
    pulsar_port: u16,
    /// Port of the REST API and metrics. 0 picks a free port.
    http_port: u16,
    /// Port of the Pulsar protocol over TLS. It is opened if `tls.cert_file` is set. 0 picks a free port.
    pulsar_tls_port: u16,
    /// Port of the REST API and metrics over TLS. It is opened if `tls.cert_file` is set. 0 picks a free port.
    https_port: u16,
    /// Open `pulsar_port` and `http_port`, which do not use TLS.
    plain_ports: bool,
    /// Port of the Kafka protocol, usually 9092. 0 picks a free port, and -1 opens none. It needs `plain_ports`.
    kafka_port: i32,
    /// Port of the Kafka protocol over TLS. 0 picks a free port, and -1 opens none. It needs `tls.cert_file`.
    kafka_tls_port: i32,
    /// The namespace of Kafka clients that name none, as `tenant/namespace`.
    kafka_namespace: String,
    /// Port of the MQTT protocol, usually 1883. 0 picks a free port, and -1 opens none. It needs `plain_ports`.
    mqtt_port: i32,
    /// Port of the MQTT protocol over TLS. 0 picks a free port, and -1 opens none. It needs `tls.cert_file`.
    mqtt_tls_port: i32,
    /// The namespace of MQTT clients that name none, as `tenant/namespace`.
    mqtt_namespace: String,
    /// Port of the AMQP protocol, usually 5672. 0 picks a free port, and -1 opens none. It needs `plain_ports`.
    amqp_port: i32,
    /// Port of the AMQP protocol over TLS. 0 picks a free port, and -1 opens none. It needs `tls.cert_file`.
    amqp_tls_port: i32,
    /// The namespace of AMQP clients that name none, as `tenant/namespace`.
    amqp_namespace: String,
    /// Port of the NSQ protocol, usually 4150. 0 picks a free port, and -1 opens none. Without `plain_ports`, its
    /// clients must use TLS.
    nsq_port: i32,
    /// Port of NSQ's HTTP routes, usually 4151. 0 picks a free port, and -1 opens none. It needs `plain_ports`.
    nsq_http_port: i32,
    /// Port of NSQ's HTTP routes over TLS. 0 picks a free port, and -1 opens none. It needs `tls.cert_file`.
    nsq_https_port: i32,
    /// The namespace of all NSQ clients, as `tenant/namespace`.
    nsq_namespace: String,
    /// Port of the RocketMQ 5 protocol, usually 8081. 0 picks a free port, and -1 opens none. Without
    /// `plain_ports`, its clients must use TLS.
    rocketmq_port: i32,
    /// The namespace of RocketMQ clients that name none, as `tenant/namespace`.
    rocketmq_namespace: String,
    /// Port for other brokers. It uses mutual TLS if `tls.cluster_ca_file` is set. 0 picks a free port.
    link_port: u16,
    /// Tell clients to stay on the address by which they came, such as a load balancer. Their connections and
    /// admin requests are then relayed to the topic's owner.
    relay: bool,
    /// Further URLs of this broker, for clients that set a listener name. Each entry has the form
    /// `name:scheme://host:port`, with the scheme `pulsar`, `pulsar+ssl`, `http` or `https`. No port is opened.
    advertised_listeners: Vec<String>,
    /// Log filter: a level, or directives such as `info,geminga_broker=debug`.
    log: String,
    /// Format of the log: `text`, or `json` for one JSON object per line.
    log_format: LogFormat,
    /// URL of an OpenTelemetry collector that takes traces over OTLP/HTTP, such as `http://collector:4318`. If
    /// empty, `OTEL_EXPORTER_OTLP_ENDPOINT` is used. Without either, tracing is off.
    otlp_endpoint: String,
    /// Allow a non-loopback `bind` address, without TLS and authentication, or with plain ports.
    insecure: bool,
    /// Threads that serve connections and topics, at most 256. 0 uses half of the cores.
    threads: usize,
    /// The connection to etcd.
    metadata: metadata::Settings,
    /// Compaction of etcd's history.
    etcd_compaction: compaction::Settings,
    /// TTL of the broker's etcd lease in milliseconds, 3000 to 120000, and at least three times
    /// `metadata.call_timeout_ms`. A shorter lease detects a crash sooner, but also expires during shorter
    /// stalls.
    lease_ms: u64,
    /// Milliseconds after a bookie's lease ends before open ledgers replace it, 0 to 600000. With a short
    /// time, every bookie restart causes ensemble changes. With a long time, idle topics stay
    /// under-replicated for longer. Active topics detect the failure from their own writes.
    bookie_grace_ms: u64,
    /// Ensemble size, write quorum and ack quorum of new ledgers without a persistence policy. With fewer
    /// bookies than the ensemble size, ledgers are under-replicated and are repaired later. With fewer than the
    /// ack quorum, no message is acknowledged.
    quorum: String,
    /// Milliseconds that a bookie may be unreachable before its ledgers are re-replicated, 1000 to 86400000.
    /// A short time causes needless copying when a bookie restarts. A long time leaves ledgers
    /// under-replicated for longer.
    repair_after_ms: u64,
    /// TLS certificates, as PEM files. Changed files are reloaded within seconds.
    tls: geminga_common::tls::Settings,
    /// Authentication and authorization. Setting any key turns both on. Changed files are reloaded within seconds.
    auth: geminga_broker::auth::Config,
    /// Tiered storage. Offloading is disabled unless `url` is set.
    offload: geminga_offload::Config,
    /// Settings for topics and connections.
    service: geminga_broker::Config,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            cluster: "standalone".to_owned(),
            bind: IpAddr::from([127, 0, 0, 1]),
            advertised_host: String::new(),
            pulsar_port: 6650,
            http_port: 8080,
            pulsar_tls_port: client_ports::PULSAR_TLS_PORT,
            https_port: client_ports::HTTPS_PORT,
            plain_ports: true,
            kafka_port: PORT_OFF,
            kafka_tls_port: PORT_OFF,
            kafka_namespace: "public/default".to_owned(),
            mqtt_port: PORT_OFF,
            mqtt_tls_port: PORT_OFF,
            mqtt_namespace: "public/default".to_owned(),
            amqp_port: PORT_OFF,
            amqp_tls_port: PORT_OFF,
            amqp_namespace: "public/default".to_owned(),
            nsq_port: PORT_OFF,
            nsq_http_port: PORT_OFF,
            nsq_https_port: PORT_OFF,
            nsq_namespace: "public/default".to_owned(),
            rocketmq_port: PORT_OFF,
            rocketmq_namespace: "public/default".to_owned(),
            link_port: 0,
            relay: false,
            advertised_listeners: Vec::new(),
            log: "info".to_owned(),
            log_format: LogFormat::Text,
            otlp_endpoint: String::new(),
            insecure: false,
            threads: 0,
            metadata: metadata::Settings::default(),
            etcd_compaction: compaction::Settings::default(),
            lease_ms: 10_000,
            bookie_grace_ms: 5_000,
            quorum: "3/3/2".to_owned(),
            repair_after_ms: 600_000,
            tls: Default::default(),
            auth: Default::default(),
            offload: geminga_offload::Config::default(),
            service: geminga_broker::Config::default(),
        }
    }
}

impl Config {
    fn client_ports(&self) -> ClientPorts<'_> {
        ClientPorts {
            table: "broker",
            bind: self.bind,
            advertised_host: &self.advertised_host,
            insecure: self.insecure,
            plain: self.plain_ports.then_some([self.pulsar_port, self.http_port]),
            secure: [self.pulsar_tls_port, self.https_port],
            optional: optional_ports::all_of!(self),
            tls: &self.tls,
            auth: &self.auth,
        }
    }

    fn advertised_listeners(&self) -> anyhow::Result<AdvertisedListeners> {
        AdvertisedListeners::parse(&self.advertised_listeners).map_err(|reason| {
            failure::coded(Code::CONFIG_INVALID, format_args!("[broker] advertised_listeners: {reason}"))
        })
    }

    fn absence_timeouts(&self) -> AbsenceTimeouts {
        let [grace, repair_after] = [self.bookie_grace_ms, self.repair_after_ms].map(Duration::from_millis);
        AbsenceTimeouts { grace, repair_after }
    }

    fn bookie_client(&self, name: &str) -> anyhow::Result<grpc::Config> {
        let tls = MutualTls::load(&self.tls).map_err(|error| failure::coded(error.code(), error))?;
        let mut config = grpc::Config { tls, ..grpc::Config::new(&self.cluster, name) };
        // Leave room for cursor logs and recovery, which the publish budget does not cover.
        let from_producers = self.service.publish_budget.0 as usize + self.service.max_entry();
        config.window_bytes = config.window_bytes.max(from_producers + 2 * grpc::BACKLOG_BYTES);
        Ok(config)
    }

    fn quorum(&self) -> anyhow::Result<QuorumSpec> {
        let numbers: Option<Vec<u32>> = self.quorum.split('/').map(|part| part.trim().parse().ok()).collect();
        let spec = match numbers.as_deref() {
            Some([ensemble, write, ack]) => QuorumSpec::new(*ensemble, *write, *ack).ok(),
            _ => None,
        };
        spec.with_context(|| {
            format!(
                "GM-6004: quorum is `{}`; expected ensemble/write/ack, such as 3/3/2, with 1 <= ack <= write \
                 <= ensemble <= {ENSEMBLE_MAX}",
                self.quorum
            )
        })
    }

    fn validate(&self) -> anyhow::Result<()> {
        self.quorum()?;
        self.advertised_listeners()?;
        self.etcd_compaction.validate()?;
        self.service.validate().map_err(|error| {
            failure::coded(Code::CONFIG_INVALID, format_args!("[broker.service] {error}"))
        })?;
        self.offload.validate().map_err(|error| {
            failure::coded(Code::CONFIG_INVALID, format_args!("[broker.offload] {error}"))
        })?;
        anyhow::ensure!(
            (1_000..=86_400_000).contains(&self.repair_after_ms),
            "GM-6004: repair_after_ms is {}; it must be 1000 to 86400000",
            self.repair_after_ms
        );
        anyhow::ensure!(
            (3_000..=120_000).contains(&self.lease_ms) && self.lease_ms >= 3 * self.metadata.call_timeout_ms,
            "GM-6004: lease_ms is {}; it must be 3000 to 120000 and at least three times \
             metadata.call_timeout_ms",
            self.lease_ms
        );
        anyhow::ensure!(
            self.bookie_grace_ms <= 600_000,
            "GM-6004: bookie_grace_ms is {}; it must be 0 to 600000",
            self.bookie_grace_ms
        );
        Ok(())
    }
}

/// Runs the broker until SIGTERM or SIGINT.
pub(crate) fn main(args: BrokerArgs) -> anyhow::Result<()> {
    let mut config = load(&args)?;
    config.service.cluster.clone_from(&config.cluster);
    let _telemetry = telemetry::start(&telemetry::Settings {
        role: "broker",
        cluster: &config.cluster,
        log: &config.log,
        log_format: config.log_format,
        otlp_endpoint: &config.otlp_endpoint,
    })?;
    if let Some(limit) = MemoryLimit::detect(args.config.as_deref())? {
        limit.fit_broker("broker.service", &mut config.service);
        limit.fit_offload("broker.offload", &mut config.offload);
    }
    process::raise_open_files();
    config.client_ports().validate()?;
    client_ports::check_auth_table(&config.client_ports(), "standalone", args.config.as_deref())?;
    config.validate()?;
    process::server_runtime(config.threads)?.block_on(run(config))
}

fn load(args: &BrokerArgs) -> anyhow::Result<Config> {
    let metadata = args.metadata.clone().map(|url| {
        toml::Value::Table(toml::Table::from_iter([("url".to_owned(), toml::Value::String(url))]))
    });
    let flags = [
        ("cluster", args.cluster.clone().map(Into::into)),
        ("metadata", metadata),
        ("bind", args.bind.clone().map(Into::into)),
        ("advertised_host", args.advertised_host.clone().map(Into::into)),
        ("pulsar_port", args.pulsar_port.map(|port| i64::from(port).into())),
        ("http_port", args.http_port.map(|port| i64::from(port).into())),
        ("quorum", args.quorum.clone().map(Into::into)),
        ("pulsar_tls_port", args.tls_ports.pulsar_tls_port.map(|port| i64::from(port).into())),
        ("https_port", args.tls_ports.https_port.map(|port| i64::from(port).into())),
        ("plain_ports", args.tls_ports.no_plain_ports.then_some(toml::Value::Boolean(false))),
        ("link_port", args.link_port.map(|port| i64::from(port).into())),
        ("relay", args.relay.then_some(toml::Value::Boolean(true))),
        ("log", args.log.clone().map(Into::into)),
        ("log_format", args.log_format.map(Into::into)),
        ("insecure", args.insecure.then_some(toml::Value::Boolean(true))),
    ];
    let flags = flags.into_iter().chain(args.protocols.keys());
    process::load("broker", args.config.as_deref(), flags)
}

/// Opens a cluster's metadata for an admin command.
pub(crate) async fn storage(file: Option<&Path>, tasks: &TaskGroup) -> anyhow::Result<Storage> {
    let config: Config = process::load("broker", file, [])?;
    let metadata = metadata::open(&config.metadata, &config.cluster, tasks).await?;
    metadata::check_cluster_name(&metadata, &config.cluster, metadata::Expect::MaybeNew).await;
    Ok(Storage { metadata, cluster: config.cluster, offload: config.offload, lock: None })
}

async fn run(config: Config) -> anyhow::Result<()> {
    let mut signals = process::StopSignals::listen()?;
    let (tasks, base_tasks) = (TaskGroup::new(), TaskGroup::new());
    let start = async {
        let metadata = metadata::open(&config.metadata, &config.cluster, &base_tasks).await?;
        metadata::check_cluster_name(&metadata, &config.cluster, metadata::Expect::Bookies).await;
        let measured = MeasuredStore::wrap(metadata.clone(), &config.cluster, SystemClock::shared());
        let (broker, addresses, session) = start_broker(&config, measured, &tasks, &base_tasks).await?;
        let identity = (Keys::new(&config.cluster), addresses.member().id);
        compaction::start(&config.etcd_compaction, metadata.clone(), identity, SystemClock::shared(), &tasks);
        broker.announced().await;
        let line = client_ports::ready_line(&addresses, format_args!("metadata {}", config.metadata.url));
        process::print_ready(format_args!("{line}"));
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
        error = cluster_level::recheck_after_lease_loss(&*metadata, &keys, &session) => Err(error),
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
    let offloads = offloads || metadata.get(&keys.object_store()).await.context(doing)?.is_some();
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
    let (keys, member) = (Keys::new(&config.cluster), &peer.member);
    level::initialize(&**metadata, &keys).await.map_err(cluster_level::failed)?;
    level::check(&**metadata, &keys).await.map_err(cluster_level::failed)?;
    let mut leased = vec![
        (keys.live_broker(&member.id), member.encode()),
        (keys.broker_level(&member.id), Level::SUPPORTED.encode()),
        (keys.broker_link(&member.id), peer.encode()),
    ];
    leased.extend(peer.tls.iter().map(|urls| (keys.broker_tls_urls(&member.id), urls.encode())));
    let settings = session::Settings { ttl: Duration::from_millis(config.lease_ms), keys: leased };
    let session = Session::start(metadata.clone(), clock.clone(), settings, tasks).await;
    let session = session.context("GM-5001: getting a lease from the metadata store")?;
    if let Err(error) = level::confirm(&**metadata, &keys).await {
        session.end().await;
        return Err(cluster_level::failed(error));
    }
    Ok(session)
}

async fn start_broker(
    config: &Config,
    metadata: Arc<dyn MetadataStore>,
    tasks: &TaskGroup,
    base_tasks: &TaskGroup,
) -> anyhow::Result<(Arc<Broker>, Addresses, Session)> {
    let clock = SystemClock::shared();
    let security = config.client_ports().security(&clock)?;
    let (mut listeners, addresses) = config.client_ports().listen().await?;
    let addresses = Addresses { relay: config.relay, listeners: config.advertised_listeners()?, ..addresses };
    let link = BoundLink::bind(&config.client_ports(), config.link_port).await?;
    let peer = Peer::new(&addresses, link.address.clone(), Rng::from_system().next_u64());
    let (keys, member) = (Keys::new(&config.cluster), addresses.member());
    let session = take_lease(config, &metadata, &clock, &peer, base_tasks).await?;
    let (_, link) = listeners.link.insert(link.join(&*metadata, &config.cluster).await?);
    let registry = Registry::start(metadata.clone(), keys.clone(), tasks)
        .await
        .context("GM-5001: listing the bookies")?;
    let rpc = GrpcBookies::new(config.bookie_client(&member.id)?, registry.resolve(), tasks.clone());
    let quorum = config.quorum()?;
    let health = Some(rpc.health().clone());
    let placement = ZonePlacement::new(registry.clone(), health, quorum.write(), Rng::from_system());
    let (placement, rpc) = (Arc::new(placement), Arc::new(rpc));
    let repair = geminga_broker::repair::BookieAccess {
        rpc: rpc.clone(),
        registry: registry.clone(),
        placement: placement.clone(),
        grace: config.absence_timeouts().repair_after,
    };
    let ledgers = LedgerClient::new(LedgerClientDeps {
        placement,
        rpc: with_rollback_handling(rpc, &*metadata, &keys, config.offload.enabled()).await?,
        meta: Arc::new(GatedStore::new(metadata.clone(), session.clone())),
        keys,
        quorum,
        limits: Limits::for_entries(config.service.max_entry()),
        recovery: Default::default(),
        rng: Rng::from_system(),
        tasks: tasks.clone(),
    });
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
        session: session.clone(),
        ledgers: Arc::new(ledgers),
        tasks: tasks.clone(),
        catch_up: process::catch_up_pool(base_tasks)?,
        bookies: Vec::new(),
        boot: peer.process,
        addresses: addresses.clone(),
        security,
        in_cluster: true,
        link: Some(link.client(Service::Control)),
        repair: Some(repair),
    };
    let broker = Broker::start(config.service.clone(), deps).await.context("starting the broker")?;
    broker.follow_bookies(&registry, config.absence_timeouts());
    broker.serve(listeners, process::connection_limits());
    Ok((broker, addresses, session))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_invalid_key() {
        let refused = |config: Config| format!("{:#}", config.validate().unwrap_err());
        for quorum in ["3/2", "2/3/2", "a/b/c", "3/3/0", ""] {
            let config = Config { quorum: quorum.into(), ..Config::default() };
            assert!(refused(config).contains("quorum"), "{quorum}");
        }
        let lease = Config { lease_ms: 5_000, ..Config::default() };
        assert!(refused(lease).contains("lease_ms"));
        let grace = Config { bookie_grace_ms: 600_001, ..Config::default() };
        assert!(refused(grace).contains("bookie_grace_ms"));
        assert!(Config::default().validate().is_ok());
    }
}
