//! `geminga bookie`: a storage node of a cluster.
//!
//! Start-up order: configuration, HTTP port, metadata store, bookie store, registration, gRPC service, and
//! the `ready:` line on stdout. On SIGTERM or SIGINT, the etcd key that marks the bookie as live is deleted,
//! gRPC streams end after their pending requests are answered, and the store closes.

use crate::cli::{BookieArgs, BookieCommand};
use crate::log_format::LogFormat;
use crate::memory::{MIB, MemoryLimit};
use crate::{failure, metadata, process, telemetry};
use anyhow::Context as _;
use geminga_bookie::node::{self, HttpServer, Node, NodeError};
use geminga_bookie_client::grpc::link::MutualTls;
use geminga_bookie_client::registry::record::Labels;
use geminga_common::clock::SystemClock;
use geminga_common::config::ByteSize;
use geminga_common::disk::RealDisk;
use geminga_common::error::{Code, Coded as _};
use geminga_common::listener::Listener;
use geminga_common::metadata::MeasuredStore;
use geminga_common::tasks::TaskGroup;
use geminga_common::tls::Acceptor;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Settings of `bookie`, table `[bookie]` of the configuration file.
#[derive(Clone, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Config {
    /// Directory for the bookie's data. It is created if it is missing.
    data_dir: PathBuf,
    /// Name of the cluster. The bookie rejects a data directory or a broker of another cluster.
    #[serde(deserialize_with = "geminga_common::names::deserialize_cluster")]
    cluster: String,
    /// Address to listen on. A non-loopback address needs `tls.cluster_ca_file` or `insecure`.
    bind: IpAddr,
    /// Port of the bookie service. 0 picks a free port.
    port: u16,
    /// Port of `/metrics`, `/health` and `/ready`, on the `bind` address. 0 picks a free port, which is
    /// logged at start.
    http_port: u16,
    /// The same port with TLS. It is opened if `tls.cert_file` is set. 0 picks a free port.
    https_port: u16,
    /// Open `http_port`, which does not use TLS.
    plain_ports: bool,
    /// The `host:port` that brokers connect to. If empty, the listening address is used. Required if `bind`
    /// is `0.0.0.0` or `::`.
    advertised: String,
    /// Log filter: a level, or directives such as `info,geminga_bookie=debug`.
    log: String,
    /// Format of the log: `text`, or `json` for one JSON object per line.
    log_format: LogFormat,
    /// URL of an OpenTelemetry collector that takes traces over OTLP/HTTP, such as `http://collector:4318`. If
    /// empty, `OTEL_EXPORTER_OTLP_ENDPOINT` is used. Without either, tracing is off.
    otlp_endpoint: String,
    /// Allow a non-loopback `bind` address without mutual TLS.
    insecure: bool,
    /// Threads that serve connections, at most 256. 0 uses half of the cores. The storage engine has its own
    /// threads.
    threads: usize,
    /// Availability zone. A ledger's bookies are spread over zones first.
    zone: String,
    /// Rack within the zone. A ledger's bookies are spread over racks after zones.
    rack: String,
    /// Size of the data volume, or 0 if unspecified. Among equally suitable bookies, those with more free space
    /// get more ledgers, and no more than this size counts as free.
    capacity: ByteSize,
    /// TTL of the bookie's etcd lease in milliseconds, 1000 to 60000. A shorter lease detects a crash sooner,
    /// but also expires during shorter stalls.
    lease_ms: u64,
    /// Maximum message size. Use the same value as on the brokers. Brokers lower their limit to the smallest
    /// value of any bookie, and log that.
    max_message_size: ByteSize,
    /// Certificates for mutual TLS with brokers and other bookies, and for the HTTPS port.
    tls: geminga_common::tls::Settings,
    /// The connection to etcd.
    metadata: metadata::Settings,
    /// The storage engine, and the bookie's name (`id`).
    store: crate::bookie_settings::Settings,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            data_dir: PathBuf::from("data"),
            cluster: "standalone".to_owned(),
            bind: IpAddr::from([127, 0, 0, 1]),
            port: 3181,
            http_port: 0,
            https_port: 0,
            plain_ports: true,
            advertised: String::new(),
            log: "info".to_owned(),
            log_format: LogFormat::Text,
            otlp_endpoint: String::new(),
            insecure: false,
            threads: 0,
            zone: String::new(),
            rack: String::new(),
            capacity: ByteSize(0),
            lease_ms: 10_000,
            max_message_size: ByteSize(5 << 20),
            tls: Default::default(),
            metadata: metadata::Settings::default(),
            store: crate::bookie_settings::Settings::default(),
        }
    }
}

/// How long the remaining tasks may take to end at shutdown.
const STOP_DEADLINE: Duration = Duration::from_secs(1);

/// Runs the bookie until SIGTERM or SIGINT.
pub(crate) fn main(mut args: BookieArgs) -> anyhow::Result<()> {
    if let Some(BookieCommand::Inspect(args)) = args.command.take() {
        return crate::bookie_inspect::main(args);
    }
    let mut config = load(&args)?;
    let _telemetry = telemetry::start(&telemetry::Settings {
        role: "bookie",
        cluster: &config.cluster,
        log: &config.log,
        log_format: config.log_format,
        otlp_endpoint: &config.otlp_endpoint,
    })?;
    let limit = MemoryLimit::detect(args.config.as_deref())?;
    if let Some(limit) = &limit {
        config.store.fit("bookie.store", limit);
    }
    process::raise_open_files();
    config.validate()?;
    process::check_advertised(config.bind, &config.advertised, "'bookie.advertised' (--advertised)")?;
    process::server_runtime(config.threads)?.block_on(run(config, limit))
}

fn load(args: &BookieArgs) -> anyhow::Result<Config> {
    let text = |value: &Option<String>| value.clone().map(toml::Value::String);
    let table = |key: &str, value: Option<toml::Value>| {
        value.map(|value| toml::Value::Table(toml::Table::from_iter([(key.to_owned(), value)])))
    };
    let flags = [
        ("data_dir", args.data_dir.as_ref().map(|path| path.to_string_lossy().into_owned().into())),
        ("cluster", text(&args.cluster)),
        ("bind", text(&args.bind)),
        ("port", args.port.map(|port| i64::from(port).into())),
        ("http_port", args.http_port.map(|port| i64::from(port).into())),
        ("https_port", args.https_port.map(|port| i64::from(port).into())),
        ("plain_ports", args.no_plain_ports.then_some(toml::Value::Boolean(false))),
        ("advertised", text(&args.advertised)),
        ("log", text(&args.log)),
        ("log_format", args.log_format.map(Into::into)),
        ("insecure", args.insecure.then_some(toml::Value::Boolean(true))),
        ("zone", text(&args.zone)),
        ("rack", text(&args.rack)),
        ("metadata", table("url", text(&args.metadata))),
        ("store", store_flags(args)),
    ];
    process::load("bookie", args.config.as_deref(), flags)
}

fn store_flags(args: &BookieArgs) -> Option<toml::Value> {
    let paths = |dirs: &[PathBuf]| {
        let texts = dirs.iter().map(|dir| toml::Value::String(dir.to_string_lossy().into_owned()));
        (!dirs.is_empty()).then(|| toml::Value::Array(texts.collect()))
    };
    let flags = [
        ("id", args.id.clone().map(toml::Value::String)),
        ("shards", args.shards.map(|shards| i64::from(shards).into())),
        ("more_data_dirs", paths(&args.more_data_dir)),
        ("journal_dirs", paths(&args.journal_dir)),
    ];
    let given: toml::Table =
        flags.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect();
    (!given.is_empty()).then_some(toml::Value::Table(given))
}

impl Config {
    fn validate(&self) -> anyhow::Result<()> {
        let invalid = |error| failure::coded(Code::CONFIG_INVALID, format_args!("[bookie.tls] {error}"));
        self.tls.validate().map_err(invalid)?;
        anyhow::ensure!(
            self.tls.server().is_some() || self.plain_ports && self.https_port == 0,
            "GM-6004: [bookie] https_port and plain_ports = false need a certificate. Set tls.cert_file and \
             tls.key_file"
        );
        anyhow::ensure!(
            self.bind.is_loopback() || self.insecure || self.tls.cluster().is_some(),
            "{}: {} is not a loopback address, and peers are not authenticated. Set bookie.tls.cluster_ca_file, \
             pass --insecure or bind to 127.0.0.1",
            Code::INSECURE_BIND,
            self.bind
        );
        Ok(())
    }

    fn node(&self, dir: &Path) -> anyhow::Result<node::Config> {
        anyhow::ensure!(
            (1_000..=60_000).contains(&self.lease_ms),
            "GM-6004: bookie.lease_ms must be 1000 to 60000"
        );
        let port = self.advertised.rsplit_once(':').and_then(|(_, port)| port.parse::<NonZeroU16>().ok());
        anyhow::ensure!(
            self.advertised.is_empty() || port.is_some(),
            "GM-6004: bookie.advertised (--advertised) is `{}`; expected host:port",
            self.advertised
        );
        let message_max =
            usize::try_from(self.max_message_size.0).context("max_message_size is too large")?;
        // The directory layout is the same as a standalone server's, so that such a server's data can become
        // part of a cluster.
        let mut node =
            node::Config::new(self.store.config(dir.join("bookie"), &self.cluster, message_max)?);
        node.listen = SocketAddr::new(self.bind, self.port);
        node.advertised = Some(self.advertised.clone()).filter(|advertised| !advertised.is_empty());
        node.tls = MutualTls::load(&self.tls).map_err(|error| failure::coded(error.code(), error))?;
        node.labels = Labels { zone: self.zone.clone(), rack: self.rack.clone() };
        node.capacity_bytes = self.capacity.0;
        node.lease_ttl = Duration::from_millis(self.lease_ms);
        Ok(node)
    }
}

async fn run(config: Config, limit: Option<MemoryLimit>) -> anyhow::Result<()> {
    let mut signals = process::StopSignals::listen()?;
    let tasks = TaskGroup::new();
    let dir = process::absolute(&config.data_dir)?;
    let mut node = config.node(&dir)?;
    if let Some(limit) = limit {
        // Shrink each broker's credit with the total, so that as many brokers get a full one.
        let service = &mut node.service;
        let streams = service.add_bytes / service.add_stream_bytes;
        service.add_bytes = limit.share(4, 16 * MIB..=service.add_bytes);
        service.add_stream_bytes = service.add_bytes / streams;
    }
    let other_way = how_to_start_empty(&node.store);
    let http = serve_http(&config, &tasks).await?;
    let open = async {
        let store = metadata::open(&config.metadata, &config.cluster, &tasks).await?;
        metadata::check_cluster_name(&store, &config.cluster, metadata::Expect::MaybeNew).await;
        anyhow::Ok(store)
    };
    let metadata = tokio::select! {
        opened = open => opened?,
        () = signals.received() => return Ok(()),
    };
    let metadata = MeasuredStore::wrap(metadata, &config.cluster, SystemClock::shared());
    let parts = node::NodeDeps { metadata, disk: RealDisk::shared(), clock: SystemClock::shared() };
    let shutdown = CancellationToken::new();
    let running = node::run(node, parts, |node| ready(node, &http, &dir), shutdown.clone());
    tokio::pin!(running);
    let ended = tokio::select! {
        ended = &mut running => ended,
        () = signals.received() => {
            tracing::info!("stopping: closing the gRPC streams");
            shutdown.cancel();
            running.await
        }
    };
    tasks.stop();
    for late in tasks.join(STOP_DEADLINE).await {
        tracing::warn!(task = %late, "task is still running at the shutdown deadline");
    }
    match ended {
        // A signal arrived while the node was waiting for metadata. That is a clean exit.
        Ok(()) | Err(NodeError::Stopped) => Ok(()),
        Err(error) if error.code() == Code::DATA_LOSS => Err(failure::coded(
            error.code(),
            format_args!("bookie in {}: {error}; {other_way}", dir.display()),
        )),
        Err(error) => Err(failure::about(&error, "bookie in", &dir)),
    }
}

fn how_to_start_empty(store: &geminga_bookie::Config) -> String {
    let further: Vec<String> = store.directories().skip(1).map(|dir| dir.display().to_string()).collect();
    let with = if further.is_empty() {
        String::new()
    } else {
        format!(", together with {} (unless they hold another bookie's data)", further.join(", "))
    };
    format!(
        "or move the whole directory away{with}: the bookie then starts empty and is repaired from the other \
         bookies"
    )
}

/// Starts the HTTP ports before anything that can take long, so that a liveness probe succeeds during
/// start-up.
async fn serve_http(config: &Config, tasks: &TaskGroup) -> anyhow::Result<HttpServer> {
    let acceptor = config.tls.server().map(|own| Acceptor::load(&own, &config.tls.client_auth(), &[]));
    let acceptor = acceptor.transpose().map_err(|error| failure::coded(error.code(), error))?;
    let plain = config.plain_ports.then_some(("http", config.http_port, None));
    let secure = acceptor.map(|acceptor| ("https", config.https_port, Some(acceptor)));
    let mut listeners = Vec::new();
    for (scheme, port, acceptor) in plain.into_iter().chain(secure) {
        let socket = process::listen(config.bind, port).await?;
        tracing::info!("serving /metrics, /health and /ready on {scheme}://{}", socket.local_addr()?);
        listeners.push(Listener::new(socket, acceptor));
    }
    Ok(HttpServer::start(
        listeners,
        &config.cluster,
        process::connection_limits().http,
        SystemClock::shared(),
        tasks,
    ))
}

fn ready(node: &Node, http: &HttpServer, dir: &Path) {
    http.attach(node);
    let (id, address) = (node.bookie().id(), node.address());
    process::print_ready(format_args!("bookie {id} {address} data {}", dir.display()));
}
