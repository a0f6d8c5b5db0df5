//! `geminga admin accept-metadata`: reports which bookies have detected a metadata rollback, lets them
//! resume, and corrects the metadata for the data that has moved or been deleted since the backup.

use crate::cli::{AcceptMetadataArgs, StorageArgs, StorageRole};
use crate::config::{self, broker::Config};
use crate::failure;
use crate::storage::Storage;
use anyhow::Context as _;
use geminga_bookie_client::grpc::GrpcBookies;
use geminga_bookie_client::record::OpId;
use geminga_bookie_client::registry::Registry;
use geminga_bookie_client::registry::rollback_detection::{self, Waiting};
use geminga_bookie_client::repair::locate::{Locator, wait_for_bookies};
use geminga_common::clock::SystemClock;
use geminga_common::error::{Code, Coded};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::session::{Session, Settings};
use geminga_common::metadata::{MetadataStore, clusters};
use geminga_common::rng::Rng;
use geminga_common::tasks::TaskGroup;
use geminga_offload::{OpenError, Tier};
use geminga_recovery::rollback::{
    self, Logs, Reconciliation, RelocateError, Relocation, Report, TableChange, View,
};
use std::fmt::Write as _;
use std::io::Write as _;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

const LEASE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(200);

/// Reports the metadata rollback that bookies detected, and accepts it if `--yes` was given.
pub(crate) async fn main(args: AcceptMetadataArgs) -> anyhow::Result<()> {
    let tasks = TaskGroup::new();
    let is_standalone = matches!(args.role, StorageRole::Standalone);
    if args.data_dir.is_some() && !is_standalone {
        return Err(failure::coded(Code::CONFIG_INVALID, "--data-dir needs --role standalone"));
    }
    let place = StorageArgs { role: args.role, config: args.config.clone(), data_dir: args.data_dir.clone() };
    let storage = place.open(&tasks).await?;
    if !args.yes || is_standalone {
        return accept(&args, &storage, &tasks).await;
    }
    let keys = vec![(correction_key(&Keys::new(&storage.cluster)), Default::default())];
    let lease = Session::start(
        storage.metadata.clone(),
        SystemClock::shared(),
        Settings { ttl: LEASE, keys },
        &tasks,
    )
    .await;
    let lease = lease.context("GM-5001: getting a lease from the metadata store")?;
    let accepted = accept(&args, &storage, &tasks).await;
    lease.end().await;
    tasks.stop();
    accepted
}

/// The key that exists while the command corrects the metadata.
fn correction_key(keys: &Keys) -> String {
    keys.cfg("rollback.correcting")
}

/// Keeps a broker from starting while the command runs. A supervisor may start it as soon as the bookies resume.
pub(crate) async fn wait_for_correction(metadata: &dyn MetadataStore, keys: &Keys) {
    let mut has_logged = false;
    // The broker's next steps handle a failure of the metadata store.
    while matches!(metadata.get(&correction_key(keys)).await, Ok(Some(_))) {
        if !std::mem::replace(&mut has_logged, true) {
            tracing::info!("waiting for `geminga admin accept-metadata` to end");
        }
        tokio::time::sleep(POLL).await;
    }
}

async fn accept(args: &AcceptMetadataArgs, storage: &Storage, tasks: &TaskGroup) -> anyhow::Result<()> {
    let is_standalone = matches!(args.role, StorageRole::Standalone);
    let meta = &*storage.metadata;
    let keys = Keys::new(&storage.cluster);
    let failed = |error: geminga_common::metadata::MetaError| {
        let doing = format!("reading the metadata of cluster {}", storage.cluster);
        failure::coded(error.code(), format_args!("{doing}: {error}"))
    };
    let all = rollback_detection::waiting(meta, &keys).await.map_err(failed)?;
    let mut out = std::io::stdout();
    // Without bookies, nothing detects a rollback, so one is assumed. A standalone server's is rolled back too.
    let has_bookies =
        !is_standalone && clusters::has_bookies(meta, &storage.cluster).await.map_err(failed)?;
    let has_store = storage.offload.enabled()
        || !meta.list_keys(&keys.object_store(), None, 1).await.map_err(failed)?.is_empty();
    let is_assumed = !has_bookies && has_store;
    if is_standalone && !is_assumed {
        return Ok(writeln!(out, "the server has no object store, so nothing needs to be corrected")?);
    }
    if all.is_empty() && !is_assumed {
        writeln!(out, "no bookie of cluster {} has detected a metadata rollback", storage.cluster)?;
        // A bookie that crashed can miss one, and an earlier run may have been interrupted. So `--yes` still acts.
        if !args.yes {
            return Ok(());
        }
    } else {
        write!(out, "{}", report(&all))?;
    }
    if !args.yes {
        return Err(failure::coded(
            Code::PRECONDITION_FAILED,
            "nothing was changed. Restore newer metadata if you have it, or pass --yes to accept the \
             rollback",
        ));
    }
    rollback::accept(meta, &keys, &all, SystemClock::shared().wall_ms()).await.map_err(|error| {
        let doing = format!("accepting the metadata of cluster {}", storage.cluster);
        failure::coded(error.code(), format_args!("{doing}: {error}"))
    })?;
    geminga_broker::skip_schema_versions(meta, &keys)
        .await
        .with_context(|| format!("GM-5001: cannot advance the schema versions; {AGAIN}"))?;
    if is_assumed {
        correct(args, storage, &all, tasks).await?;
        return Ok(writeln!(
            out,
            "accepted: start the {}",
            if is_standalone { "server" } else { "brokers" }
        )?);
    }
    writeln!(out, "accepted: running bookies resume within seconds, and stopped ones when they start")?;
    correct(args, storage, &all, tasks).await
}

const AGAIN: &str = "repeat this command before you start the brokers";

async fn adopt_logs(storage: &Storage, tasks: &TaskGroup) -> anyhow::Result<Logs> {
    let Storage { metadata, cluster, offload, .. } = storage;
    let logs = metadata.list_keys(&Keys::new(cluster).wals_prefix(), None, 1).await;
    if logs.with_context(|| format!("GM-5001: cannot list the write-ahead logs; {AGAIN}"))?.is_empty() {
        return Ok(Logs::default());
    }
    let clock = SystemClock::shared();
    let unopened = |error: OpenError| failure::coded(error.code(), format_args!("{error}; {AGAIN}"));
    let tier =
        Tier::open(offload, cluster, clock.clone(), metadata.clone(), tasks).await.map_err(unopened)?;
    let tier = tier.with_context(|| {
        format!("GM-6012: the cluster has write-ahead logs. Set offload.url, and {AGAIN}")
    })?;
    let blobs = tier.open_log_store(metadata, tasks).map_err(unopened)?.blobs;
    let deps = Arc::new(rollback::WalDeps::new(
        cluster,
        blobs,
        metadata.clone(),
        clock,
        rollback::WalConfig::default().with_times_of(offload),
    ));
    let logs = rollback::adopt_manifests(&deps).await;
    let logs = logs.map_err(|error| failure::coded(error.code(), format_args!("{error}; {AGAIN}")))?;
    writeln!(std::io::stdout(), "brought {} write-ahead logs up to date", logs.count())?;
    Ok(logs)
}

async fn correct(
    args: &AcceptMetadataArgs,
    storage: &Storage,
    waiting: &[Waiting],
    tasks: &TaskGroup,
) -> anyhow::Result<()> {
    let logs = adopt_logs(storage, tasks).await?;
    if matches!(args.role, StorageRole::Standalone) {
        return reconcile(args, storage, None, &logs).await;
    }
    let keys = Keys::new(&storage.cluster);
    let mut out = std::io::stdout();
    writeln!(out, "searching for ledgers that have moved")?;
    let config: Config = config::load("broker", args.config.as_deref(), &[])?;
    let registry = Registry::start(storage.metadata.clone(), keys.clone(), tasks).await;
    let registry = registry.with_context(|| format!("GM-5001: cannot list the bookies; {AGAIN}"))?;
    let rpc = GrpcBookies::new(config.bookie_client("accept-metadata")?, registry.resolve(), tasks.clone());
    let (bookies, silent) = wait_for_bookies(&rpc, &registry, waiting).await;
    let locator = Locator { rpc: &rpc, bookies, is_complete: silent.is_empty() };
    let op_id = OpId(Rng::from_system().next_u64());
    let relocation = Relocation { locator, metadata: &*storage.metadata, keys: &keys, op_id };
    let count = relocation.run().await.map_err(|error| {
        let code = match &error {
            RelocateError::Metadata(error) => error.code(),
            RelocateError::Bookie(_) => Code::NOT_ENOUGH_BOOKIES,
        };
        failure::coded(code, format_args!("{error}; {AGAIN}"))
    })?;
    writeln!(out, "corrected {count} ledger records")?;
    for bookie in silent {
        writeln!(
            out,
            "warning: bookie {bookie} did not answer. Unless it is lost, make it reachable and {AGAIN}"
        )?;
    }
    reconcile(args, storage, Some(&relocation.locator), &logs).await
}

async fn reconcile(
    args: &AcceptMetadataArgs,
    storage: &Storage,
    locator: Option<&Locator<'_>>,
    logs: &Logs,
) -> anyhow::Result<()> {
    let reconciliation = Reconciliation {
        meta: &*storage.metadata,
        cluster: &storage.cluster,
        stores: &storage.open_stores()?,
        locator,
        logs,
        clock: &*SystemClock::shared(),
        grace_ms: storage.offload.removal_grace_ms(),
        drops_missing: args.drop_missing,
        op_id: OpId(Rng::from_system().next_u64()),
    };
    let report = reconciliation.run().await;
    print_corrections(
        &report.map_err(|error| failure::coded(error.code(), format_args!("{error}; {AGAIN}")))?,
    )
}

/// Fails if a topic or cursor log could not be corrected.
fn print_corrections(report: &Report) -> anyhow::Result<()> {
    let mut out = std::io::stdout();
    for place in &report.adopted {
        writeln!(out, "adopted the object store {place}, which was first used after the backup")?;
    }
    for (topic, changes) in &report.topics {
        if changes.attached > 0 {
            writeln!(out, "{topic}: attached {} offloaded ledgers", changes.attached)?;
        }
        if changes.removed > 0 {
            writeln!(out, "{topic}: removed {} ledgers of which no copy remains", changes.removed)?;
        }
        match changes.view {
            View::Unchanged => {}
            View::Replaced => writeln!(out, "{topic}: attached a later compacted view")?,
            View::Lost => {
                writeln!(out, "warning: {topic}: its compacted view was deleted, and no later one was found")?
            }
        }
    }
    for (topic, change) in &report.tables {
        match change {
            TableChange::Advanced => writeln!(out, "{topic}: its table keeps the rows of later commits")?,
            TableChange::Dropped => {
                writeln!(out, "warning: {topic}: its table was dropped, and starts again")?
            }
        }
    }
    if report.continued_logs > 0 {
        writeln!(out, "continued {} cursor logs in later ledgers", report.continued_logs)?;
    }
    if report.lost_logs > 0 {
        writeln!(
            out,
            "warning: {} cursor logs were deleted. Their subscriptions start again at the earliest message when \
             their consumers connect",
            report.lost_logs
        )?;
    }
    for (name, error) in &report.failures {
        writeln!(out, "{name}: {}: {error}", error.code())?;
    }
    let Some((name, error)) = report.failures.first() else { return Ok(()) };
    let count = report.failures.len();
    Err(failure::coded(
        error.code(),
        format_args!("cannot correct {count} records, such as {name}: {error}; {AGAIN}"),
    ))
}

fn report(all: &[Waiting]) -> String {
    let mut text = String::from(match all {
        [] => {
            "without separate bookies, Geminga cannot detect a rollback. Continue only if the metadata was restored.\n"
        }
        _ => "the metadata is older than the version that these bookies have seen:\n",
    });
    for Waiting { bookie, saw, known } in all {
        let since = |ms| httpdate::fmt_http_date(SystemTime::UNIX_EPOCH + Duration::from_millis(ms));
        let known = if *known == 0 {
            "has no record of this bookie".to_owned()
        } else {
            format!("is from {}", since(*known))
        };
        let _infallible = writeln!(
            text,
            "  {bookie} saw the version of {}; the current metadata {known}",
            since(saw.count)
        );
    }
    text.push_str(
        "Accepting it discards all metadata changes made since then:\n\
         - Topics, subscriptions and ledgers created later are forgotten. Bookies keep their data.\n\
         - Messages that were acknowledged since then may be lost, also single ones of a transaction.\n\
         - Ledgers that were offloaded since then are attached again. Those that were deleted stay deleted.\n\
         - Every topic gets the subscription `lost-cursors`, which retains all messages until deleted.\n",
    );
    text
}
