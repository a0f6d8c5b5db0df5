//! `geminga standalone`: a broker, a bookie and the metadata store in one process. It uses the same
//! components as a cluster, with metadata in redb and the bookie behind an in-process `BookieRpc`.
//!
//! Start-up order: configuration, directory lock, metadata, bookie, broker, listeners, ready line. On SIGTERM
//! or SIGINT, topics are unloaded, the bookie flushes and tasks end. Each phase has a deadline.

use crate::cli::StandaloneArgs;
use crate::config::standalone::{Config, SecureConfig};
use crate::data_dir_check::{CheckResult, DataDirCheck};
use crate::listeners::ready_line;
use crate::memory::MemoryLimit;
use crate::secure::{self, SecurityDir};
use crate::storage::Storage;
use crate::{config, failure, level_check, process, telemetry};
use anyhow::Context as _;
use geminga_bookie::{Bookie, Health, InProcess, OpenError};
use geminga_bookie_client::ledgers::{LedgerClient, LedgerClientDeps};
use geminga_bookie_client::placement::StaticPlacement;
use geminga_bookie_client::quorum::QuorumSpec;
use geminga_bookie_client::writer::state::Limits;
use geminga_broker::{Addresses, Broker, GatedStore};
use geminga_common::clock::{Clock, SystemClock};
use geminga_common::disk::{Disk, OpenMode, RealDisk};
use geminga_common::error::{Code, Coded as _};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::redb::{self, RedbStore};
use geminga_common::metadata::session::{self, Session};
use geminga_common::metadata::{MeasuredStore, MetadataStore, cluster_level as level};
use geminga_common::metrics::{self, Labels};
use geminga_common::rng::Rng;
use geminga_common::tasks::{TaskGroup, run_main};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// TTL of the broker's metadata lease. It can be long because no other process could take over.
const LEASE: Duration = Duration::from_secs(365 * 24 * 3600);

/// Runs the server until SIGTERM or SIGINT.
pub(crate) fn main(args: StandaloneArgs) -> anyhow::Result<()> {
    let mut config = load(&args)?;
    let _telemetry = telemetry::start(&telemetry_settings(&config))?;
    process::raise_open_files();
    let dir = process::absolute(&config.data_dir)?;
    let generated = prepare(&mut config, &args, &dir)?;
    // A path that is not UTF-8 has no JSON form.
    geminga_broker::http::support::set_settings(serde_json::to_value(&config).unwrap_or_default());
    let outcome = run_main(&process::server_runtime(config.threads)?, run(config, &dir, generated));
    outcome.map_err(|error| failure::explain(error, &dir))
}

/// Checks the settings for `check-config`.
pub(crate) fn check(file: &Path) -> anyhow::Result<()> {
    let args = StandaloneArgs { config: Some(file.to_owned()), ..StandaloneArgs::default() };
    let mut config = load(&args)?;
    telemetry::check(&telemetry_settings(&config))?;
    let dir = process::absolute(&config.data_dir)?;
    prepare(&mut config, &args, &dir)?;
    config.bookie.config(dir.join("bookie"), &config.broker.cluster, config.broker.max_message())?;
    process::runtime(config.threads).map(drop)
}

fn telemetry_settings(config: &Config) -> telemetry::Settings<'_> {
    telemetry::Settings {
        role: "standalone",
        cluster: &config.broker.cluster,
        instance: telemetry::Instance::Address(&config.advertised_host, config.ports.pulsar()),
        log: &config.log,
        log_format: config.log_format,
        otlp_endpoint: &config.otlp_endpoint,
    }
}

/// Derives the remaining settings, and validates all. It may log.
fn prepare(
    config: &mut Config,
    args: &StandaloneArgs,
    dir: &Path,
) -> anyhow::Result<Option<secure::Defaults>> {
    let file = config::read_table(args.config.as_deref())?;
    config.broker.is_message_size_explicit = config::is_set(&file, "standalone.broker.max_message_size");
    let is_set = |key: &str| config::is_set(&file, &format!("standalone.bookie.{key}"));
    config.bookie.fit_shards(&dir.join("bookie"), config::store::Machine::detect(), is_set);
    if let Some(limit) = MemoryLimit::detect(args.config.as_deref())?.map(MemoryLimit::halved) {
        limit.fit_broker("standalone.broker", &mut config.broker);
        limit.fit_offload("standalone.offload", &mut config.offload);
        limit.fit_store("standalone.bookie", &mut config.bookie);
    }
    let generated = config.secure.then(|| secure::Defaults::apply(dir, &mut config.tls, &mut config.auth));
    if !config.auth.is_enabled() && SecurityDir::within(dir).exists() {
        tracing::warn!("this data directory was used with --secure, but authentication is off now");
    }
    if config.all_protocols {
        open_usual_ports(config, args, &file)?;
    }
    config.client_ports().validate()?;
    config::check_auth_table(&config.client_ports(), "broker", args.config.as_deref())?;
    config
        .broker
        .validate()
        .map_err(|error| failure::coded(Code::CONFIG_INVALID, format_args!("[standalone.broker] {error}")))?;
    config.offload.validate().map_err(|error| {
        failure::coded(Code::CONFIG_INVALID, format_args!("[standalone.offload] {error}"))
    })?;
    process::require_object_store(config.broker.default_class(), &config.offload.url)?;
    Ok(generated)
}

fn load(args: &StandaloneArgs) -> anyhow::Result<Config> {
    let flags = [
        ("data_dir", args.data_dir.as_ref().map(|path| path.to_string_lossy().into_owned().into())),
        ("bind", args.bind.clone().map(Into::into)),
        ("advertised_host", args.advertised_host.clone().map(Into::into)),
        ("all_protocols", args.all_protocols.then_some(toml::Value::Boolean(true))),
        ("secure", args.secure.then_some(toml::Value::Boolean(true))),
        ("log", args.log.clone().map(Into::into)),
        ("log_format", args.log_format.map(Into::into)),
        ("insecure", args.insecure.then_some(toml::Value::Boolean(true))),
        ("serve_damaged", args.serve_damaged.then_some(toml::Value::Boolean(true))),
    ];
    let flags = [&flags[..], &args.ports.keys()].concat();
    let config: Config = config::load("standalone", args.config.as_deref(), &flags)?;
    if !config.secure {
        return Ok(config);
    }
    let SecureConfig(config) = config::load("standalone", args.config.as_deref(), &flags)?;
    anyhow::ensure!(
        config.ports.plain_ports
            || [args.ports.pulsar_port, args.ports.http_port].iter().flatten().all(|port| *port == 0),
        "GM-6004: --secure closes the ports that --pulsar-port and --http-port set. Pass --pulsar-tls-port \
         and --https-port"
    );
    Ok(config)
}

/// Applies `all_protocols`. The certificate must be final, because it decides whether TLS ports are opened.
fn open_usual_ports(config: &mut Config, args: &StandaloneArgs, file: &toml::Table) -> anyhow::Result<()> {
    let flags = config::table_of(&args.ports.keys());
    let is_set = |key: &str| flags.contains_key(key) || config::is_set(file, &format!("standalone.{key}"));
    config
        .ports
        .open_usual(config.tls.server().is_some(), &is_set)
        .map_err(|reason| failure::coded(Code::CONFIG_INVALID, format_args!("[standalone] {reason}")))
}

/// Opens the metadata of a stopped standalone server for an admin command.
pub(crate) fn storage(
    file: Option<&Path>,
    data_dir: Option<&Path>,
    tasks: &TaskGroup,
) -> anyhow::Result<Storage> {
    let dir = data_dir.map(|path| path.to_string_lossy().into_owned().into());
    let config: Config = config::load("standalone", file, &[("data_dir", dir)])?;
    let dir = process::absolute(&config.data_dir)?;
    let path = dir.join("metadata.redb");
    // Check that the metadata file exists, because opening it would create it.
    anyhow::ensure!(
        path.exists(),
        "GM-6009: {} holds no standalone server's data. Pass --data-dir, or start the server there once",
        dir.display()
    );
    let lock = Some(lock(&RealDisk, &dir)?);
    let metadata = RedbStore::open(RealDisk::shared(), &path, SystemClock::shared(), tasks)
        .map_err(|error| metadata_failure(&error, &path))?;
    let metadata = Arc::new(metadata);
    let cluster = config.broker.cluster;
    let offload = config.offload;
    Ok(Storage { metadata, cluster, offload, tables: config.broker.tables, lock })
}

/// A stopped standalone server whose metadata is open. Its bookie store is not open.
pub(crate) struct Offline {
    pub(crate) dir: PathBuf,
    pub(crate) settings: geminga_bookie::Config,
    pub(crate) metadata: Arc<dyn MetadataStore>,
    pub(crate) dir_check: DataDirCheck,
    pub(crate) checked: CheckResult,
    pub(crate) lock: Box<dyn std::any::Any + Send + Sync>,
}

/// Opens the metadata of a stopped standalone server, and checks that it matches the bookie store.
pub(crate) async fn offline(
    file: Option<&Path>,
    data_dir: Option<&Path>,
    tasks: &TaskGroup,
) -> anyhow::Result<Offline> {
    let data_dir = data_dir.map(|path| path.to_string_lossy().into_owned().into());
    let config: Config = config::load("standalone", file, &[("data_dir", data_dir)])?;
    let dir = process::absolute(&config.data_dir)?;
    // Check that the metadata file exists, because opening it would create it.
    if !dir.join("metadata.redb").exists() {
        return Err(failure::coded(
            Code::LOSS_NOT_ACCEPTED,
            format_args!(
                "{} has no metadata.redb, so it is not a standalone server's data directory. Pass the \
                 server's --data-dir. A bookie of a cluster has no loss to accept: start it, and it is \
                 repaired from the other bookies",
                dir.display()
            ),
        ));
    }
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let message_max = config.broker.max_message_size.0 as usize;
    let mut settings = config.bookie.config(dir.join("bookie"), &config.broker.cluster, message_max)?;
    settings.only_copy = true;
    let lock = lock(disk.as_ref(), &dir)?;
    let (metadata, dir_check, checked) =
        open_metadata(&settings, &disk, &SystemClock::shared(), &dir, tasks).await?;
    settings.known = DataDirCheck::expected_incarnation(&checked);
    settings.known_boot = DataDirCheck::expected_boots(&checked);
    Ok(Offline { dir, settings, metadata, dir_check, checked, lock })
}

async fn run(config: Config, dir: &Path, generated: Option<secure::Defaults>) -> anyhow::Result<()> {
    let mut signals = process::StopSignals::listen()?;
    let clock = SystemClock::shared();
    let storage_tasks = TaskGroup::new();
    let tasks = TaskGroup::new();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let message_max = config.broker.max_message_size.0 as usize;
    let mut settings = config.bookie.config(dir.join("bookie"), &config.broker.cluster, message_max)?;
    // A standalone server's bookie holds the only copy, so corrupt data cannot be repaired from a replica.
    settings.only_copy = true;
    settings.refuse_losses = !config.serve_damaged;
    let _lock = lock(disk.as_ref(), dir)?;
    let (metadata, bookie) = open_stores(settings, &disk, &clock, dir, &storage_tasks).await?;
    if let Some(generated) = &generated {
        generated.generate(config.bind, &config.advertised_host)?;
    }
    let labels = Labels::cluster(&config.broker.cluster);
    let store = bookie.clone();
    let _metrics = metrics::register(move |page| geminga_bookie::add_metrics(page, &labels, &store));
    let metadata = MeasuredStore::wrap(metadata, &config.broker.cluster, clock.clone());
    let (broker, addresses) = start_broker(&config, &bookie, metadata, clock, &tasks, &storage_tasks).await?;
    let line = ready_line(&addresses, format_args!("data {}", dir.display()));
    process::print_ready(format_args!("{line}"));
    process::print_console(&addresses.http);
    if let Some((generated, urls)) = generated.zip(addresses.tls.as_ref()) {
        let text = generated.instructions.text(&urls.pulsar, &urls.http);
        let _stdout_may_be_closed = writeln!(std::io::stdout(), "{text}");
    }
    let mut health = bookie.health();
    tokio::select! {
        () = signals.received() => {}
        () = broker.shutdown_requested() => {}
        _ = health.wait_for(|health| *health == Health::Failed) => anyhow::bail!(
            "{}: the store in {} has failed and accepts no more writes. Check the log, then restart the \
             server",
            Code::DISK_FAILED,
            dir.display()
        ),
    }
    process::stop(&broker, &tasks, &storage_tasks).await;
    Ok(())
}

/// Opens the metadata and the bookie store, and checks that they match.
async fn open_stores(
    mut settings: geminga_bookie::Config,
    disk: &Arc<dyn Disk>,
    clock: &Arc<dyn Clock>,
    dir: &Path,
    tasks: &TaskGroup,
) -> anyhow::Result<(Arc<dyn MetadataStore>, Bookie)> {
    let store_path = settings.data_dir.clone();
    let (metadata, dir_check, checked) = open_metadata(&settings, disk, clock, dir, tasks).await?;
    settings.known = DataDirCheck::expected_incarnation(&checked);
    settings.known_boot = DataDirCheck::expected_boots(&checked);
    // New metadata gets its level when the bookie registers.
    let stored_level = level::read(&*metadata, &dir_check.keys).await.map_err(level_check::failed)?;
    settings.apply_level(if settings.known.is_none() { level::Level::SUPPORTED } else { stored_level });
    let serves_damaged = !settings.refuse_losses;
    let bookie = Bookie::open(settings, disk.clone(), clock.clone(), tasks)
        .map_err(|error| store_failure(&error, &store_path))?;
    dir_check.register(&*metadata, checked, &bookie, serves_damaged).await?;
    level::raise_standalone(&*metadata, &dir_check.keys).await.map_err(level_check::failed)?;
    bookie.allow_bulk_files();
    Ok((metadata, bookie))
}

/// Opens the metadata, and runs the checks that are possible before the bookie store is opened.
async fn open_metadata(
    settings: &geminga_bookie::Config,
    disk: &Arc<dyn Disk>,
    clock: &Arc<dyn Clock>,
    dir: &Path,
    tasks: &TaskGroup,
) -> anyhow::Result<(Arc<dyn MetadataStore>, DataDirCheck, CheckResult)> {
    let path = dir.join("metadata.redb");
    let store_path = settings.data_dir.clone();
    let dir_check = DataDirCheck {
        metadata_path: path.clone(),
        store_path: store_path.clone(),
        keys: Keys::new(&settings.cluster),
        id: settings.id.clone(),
    };
    let whose = geminga_bookie::identify_store(settings, &**disk)
        .map_err(|error| failure::disk(&error, "reading the store in", &store_path))?;
    let names = disk.list(dir).map_err(|error| failure::disk(&error, "listing the data directory", dir))?;
    // An empty file counts as missing, because opening it would initialise new metadata.
    let has_metadata = names.iter().any(|name| name == "metadata.redb")
        && !disk
            .open(&path, OpenMode::Read)
            .and_then(|file| file.is_empty())
            .map_err(|error| failure::disk(&error, "reading the metadata in", &path))?;
    dir_check.check_files(has_metadata, &whose)?;
    let metadata = RedbStore::open(disk.clone(), &path, clock.clone(), tasks)
        .map_err(|error| metadata_failure(&error, &path))?;
    let metadata: Arc<dyn MetadataStore> = Arc::new(metadata);
    match level::check(&*metadata, &dir_check.keys).await {
        // The server raises the level once all other checks have passed.
        Ok(()) | Err(level::LevelError::TooLow(_)) => {}
        Err(error) => return Err(level_check::failed(error)),
    }
    let checked = dir_check.check(&*metadata, &whose).await?;
    Ok((metadata, dir_check, checked))
}

fn store_failure(error: &OpenError, path: &Path) -> anyhow::Error {
    let failure = failure::about(error, "opening the store in", path);
    match error {
        OpenError::Lost(_) => {
            anyhow::anyhow!(
                "{failure}. If there is no backup, `geminga admin accept-loss` shows what is lost and \
                 continues without it permanently; --serve-damaged starts the server to read the remaining \
                 data"
            )
        }
        _ => failure,
    }
}

fn metadata_failure(error: &redb::OpenError, path: &Path) -> anyhow::Error {
    match error {
        redb::OpenError::Disk(error) => failure::disk(error, "opening the metadata in", path),
        redb::OpenError::Database(_) => failure::coded(
            error.code(),
            format_args!(
                "opening the metadata in {}: {error}. Restore the file and the store from the same \
                 backup copy",
                path.display()
            ),
        ),
        redb::OpenError::FormatTooNew(_) => failure::about(error, "opening the metadata in", path),
    }
}

/// Creates the data directory and locks it against other processes.
fn lock(disk: &dyn Disk, dir: &Path) -> anyhow::Result<Box<dyn std::any::Any + Send + Sync>> {
    disk.create_dir_all(dir).map_err(|error| failure::disk(&error, "creating the data directory", dir))?;
    disk.lock(&dir.join("LOCK")).map_err(|error| match error.kind() {
        std::io::ErrorKind::WouldBlock => failure::coded(
            Code::DATA_DIRECTORY_LOCKED,
            format_args!(
                "another process uses the data directory {}; stop it or pass another --data-dir",
                dir.display()
            ),
        ),
        _ => failure::disk(&error, "locking the data directory", dir),
    })
}

async fn start_broker(
    config: &Config,
    bookie: &Bookie,
    metadata: Arc<dyn MetadataStore>,
    clock: Arc<dyn Clock>,
    tasks: &TaskGroup,
    storage_tasks: &TaskGroup,
) -> anyhow::Result<(Arc<Broker>, Addresses)> {
    let security = config.client_ports().security(&clock)?;
    let secret_keys = config.broker.secret_keys().map_err(|error| failure::coded(error.code(), error))?;
    let (listeners, addresses) = config.client_ports().listen().await?;
    // A standalone broker registers no keys under its metadata lease. The embedded metadata store (redb)
    // purges the leases of earlier processes when it opens.
    let session = session::Settings { ttl: LEASE, keys: Vec::new() };
    let session = Session::start(metadata.clone(), clock.clone(), session, storage_tasks).await?;
    let one = QuorumSpec::new(1, 1, 1).expect("1/1/1 is a quorum");
    for follow in [geminga_bookie::node::follow_watermark, geminga_bookie::node::report_scrubs] {
        follow(metadata.clone(), Keys::new(&config.broker.cluster), bookie, tasks);
    }
    let rpc = InProcess::new([bookie.clone()]);
    let bookies = rpc.refs();
    let ledgers = LedgerClient::new(LedgerClientDeps {
        placement: Arc::new(StaticPlacement::new(bookies.clone())),
        rpc: Arc::new(rpc),
        meta: Arc::new(GatedStore::new(metadata.clone(), session.clone())),
        keys: Keys::new(&config.broker.cluster),
        quorum: one,
        limits: Limits::for_entries(config.broker.max_entry()),
        recovery: Default::default(),
        rng: Rng::from_system(),
        tasks: tasks.clone(),
    });
    let gated = Arc::new(GatedStore::new(metadata.clone(), session.clone()));
    let tier =
        geminga_offload::Tier::open(&config.offload, &config.broker.cluster, clock.clone(), gated, tasks)
            .await
            .map_err(|error| failure::coded(error.code(), error))?;
    let deps = geminga_broker::Deps {
        tier,
        clock,
        full: {
            let bookie = bookie.clone();
            Arc::new(move || bookie.full())
        },
        lowest_entry_limit: Arc::new(|| None),
        metadata,
        metadata_url: "redb:metadata.redb".to_owned(),
        metadata_file: Some(process::absolute(&config.data_dir)?.join("metadata.redb")),
        session,
        ledgers: Arc::new(ledgers),
        tasks: tasks.clone(),
        catch_up: process::catch_up_pool(storage_tasks)?,
        bookies: bookies.iter().map(|bookie| bookie.id.to_string()).collect(),
        boot: Rng::from_system().next_u64() >> 32,
        addresses: addresses.clone(),
        security,
        secret_keys,
        in_cluster: false,
        link: None,
        repair: None,
    };
    let broker = Broker::start(config.broker.clone(), deps).await.context("starting the broker")?;
    process::check_default_class(&broker).await?;
    broker.serve(listeners, process::connection_limits());
    Ok((broker, addresses))
}
