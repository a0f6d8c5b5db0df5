//! `geminga bookie`: a storage node of a cluster.
//!
//! Start-up order: configuration, HTTP port, metadata store, bookie store, registration, gRPC service, and
//! the `ready:` line on stdout. On SIGTERM or SIGINT, the etcd key that marks the bookie as live is deleted,
//! gRPC streams end after their pending requests are answered, and the store closes.

use crate::cli::{BookieArgs, BookieCommand};
use crate::config::bookie::Config;
use crate::config::store::Machine;
use crate::memory::{MIB, MemoryLimit};
use crate::{config, failure, metadata, process, telemetry};
use geminga_bookie::node::{self, BrokerCheck, HttpServer, Node, NodeError};
use geminga_broker::brokers_reach_bookie;
use geminga_common::clock::SystemClock;
use geminga_common::disk::RealDisk;
use geminga_common::error::{Code, Coded as _};
use geminga_common::listener::Listener;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MeasuredStore, MetadataStore};
use geminga_common::tasks::{TaskGroup, run_main};
use geminga_common::tls::Acceptor;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How long the remaining tasks may take to end at shutdown.
const STOP_DEADLINE: Duration = Duration::from_secs(1);

/// Runs the bookie until SIGTERM or SIGINT.
pub(crate) fn main(mut args: BookieArgs) -> anyhow::Result<()> {
    if let Some(BookieCommand::Inspect(args)) = args.command.take() {
        return crate::bookie_inspect::main(args);
    }
    let mut config = load(&args)?;
    let _telemetry = telemetry::start(&telemetry_settings(&config))?;
    process::raise_open_files();
    let limit = prepare(&mut config, &args)?;
    run_main(&process::server_runtime(config.threads)?, run(config, limit))
}

/// Checks the settings for `check-config`.
pub(crate) fn check(file: &Path) -> anyhow::Result<()> {
    let args = BookieArgs { config: Some(file.to_owned()), ..BookieArgs::default() };
    let mut config = load(&args)?;
    telemetry::check(&telemetry_settings(&config))?;
    prepare(&mut config, &args)?;
    config.node(&process::absolute(&config.data_dir)?)?;
    config.metadata.validate()?;
    process::runtime(config.threads).map(drop)
}

fn telemetry_settings(config: &Config) -> telemetry::Settings<'_> {
    telemetry::Settings {
        role: "bookie",
        cluster: &config.cluster,
        instance: telemetry::Instance::Id(&config.store.id),
        log: &config.log,
        log_format: config.log_format,
        otlp_endpoint: &config.otlp_endpoint,
    }
}

/// Derives the remaining settings, and validates all. It may log.
fn prepare(config: &mut Config, args: &BookieArgs) -> anyhow::Result<Option<MemoryLimit>> {
    let file = config::read_table(args.config.as_deref())?;
    let is_set = |key: &str| config::is_set(&file, &format!("bookie.store.{key}"));
    config.store.fit_shards(&config.data_dir.join("bookie"), Machine::detect(), is_set);
    let limit = MemoryLimit::detect(args.config.as_deref())?;
    if let Some(limit) = &limit {
        limit.fit_store("bookie.store", &mut config.store);
    }
    config.validate()?;
    process::check_advertised(config.bind, &config.advertised, "'bookie.advertised' (--advertised)")?;
    Ok(limit)
}

fn load(args: &BookieArgs) -> anyhow::Result<Config> {
    let text = |value: &Option<String>| value.clone().map(toml::Value::String);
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
        ("metadata", Some(config::table_of(&[("url", text(&args.metadata))]).into())),
        ("store", store_flags(args)),
    ];
    config::load("bookie", args.config.as_deref(), &flags)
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
    let given = config::table_of(&flags);
    (!given.is_empty()).then_some(toml::Value::Table(given))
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
    let parts =
        node::NodeDeps { metadata: metadata.clone(), disk: RealDisk::shared(), clock: SystemClock::shared() };
    let shutdown = CancellationToken::new();
    let ready = |node: &Node| {
        let id = node.bookie().id();
        http.attach(node, broker_check(metadata.clone(), Keys::new(&config.cluster), id.to_string()));
        process::print_ready(format_args!("bookie {id} {} data {}", node.address(), dir.display()));
    };
    let running = node::run(node, parts, ready, shutdown.clone());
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

/// The check for a bookie that has just registered.
fn broker_check(metadata: Arc<dyn MetadataStore>, keys: Keys, id: String) -> BrokerCheck {
    let registered = tokio::time::Instant::now();
    Arc::new(move || {
        let metadata = metadata.clone();
        let keys = keys.clone();
        let id = id.clone();
        Box::pin(async move {
            brokers_reach_bookie(&*metadata, &keys, &id, registered.elapsed()).await == Ok(true)
        })
    })
}
