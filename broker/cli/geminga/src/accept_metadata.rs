//! `geminga admin accept-metadata`: reports which bookies have detected a metadata rollback, lets them
//! resume, and finds the ledgers and the manifests of write-ahead logs that have moved since the backup.

use crate::cli::AcceptMetadataArgs;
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
use geminga_common::metadata::clusters;
use geminga_common::metadata::keys::Keys;
use geminga_common::rng::Rng;
use geminga_common::tasks::TaskGroup;
use geminga_offload::{OpenError, Tier};
use geminga_recovery::rollback::{self, AcceptError, RelocateError, Relocation};
use std::fmt::Write as _;
use std::io::Write as _;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// Reports the metadata rollback that bookies detected, and accepts it if `--yes` was given.
pub(crate) async fn main(args: AcceptMetadataArgs) -> anyhow::Result<()> {
    let tasks = TaskGroup::new();
    let storage = crate::storage::of_cluster(args.config.as_deref(), &tasks).await?;
    let (meta, keys) = (&*storage.metadata, Keys::new(&storage.cluster));
    let failed = |error: geminga_common::metadata::MetaError| {
        let doing = format!("reading the metadata of cluster {}", storage.cluster);
        failure::coded(error.code(), format_args!("{doing}: {error}"))
    };
    let all = rollback_detection::waiting(meta, &keys).await.map_err(failed)?;
    let mut out = std::io::stdout();
    // Without bookies, nothing detects a rollback, so one is assumed.
    let has_bookies = clusters::has_bookies(meta, &storage.cluster).await.map_err(failed)?;
    let is_assumed =
        !has_bookies && !meta.list_keys(&keys.object_store(), None, 1).await.map_err(failed)?.is_empty();
    if all.is_empty() && !is_assumed {
        writeln!(out, "no bookie of cluster {} has detected a metadata rollback", storage.cluster)?;
        return match rollback::require_no_brokers(meta, &keys).await {
            // An earlier run may have been interrupted, or have missed a bookie.
            Ok(()) if args.yes => relocate(&args, &storage, &all, &tasks).await,
            Ok(()) | Err(AcceptError::Running(_)) => Ok(()),
            Err(error) => Err(failure::coded(error.code(), error)),
        };
    }
    write!(out, "{}", report(&all))?;
    if !args.yes {
        return Err(failure::coded(
            Code::PRECONDITION_FAILED,
            "nothing was changed. Restore newer metadata if you have it, or pass --yes to accept the \
             rollback",
        ));
    }
    rollback::accept(meta, &keys, &all).await.map_err(|error| {
        let doing = format!("accepting the metadata of cluster {}", storage.cluster);
        failure::coded(error.code(), format_args!("{doing}: {error}"))
    })?;
    if is_assumed {
        adopt_logs(&storage, &tasks).await?;
        return Ok(writeln!(out, "accepted: start the brokers")?);
    }
    writeln!(out, "accepted: running bookies resume within seconds, and stopped ones when they start")?;
    relocate(&args, &storage, &all, &tasks).await
}

const AGAIN: &str = "repeat this command before you start the brokers";

async fn adopt_logs(storage: &Storage, tasks: &TaskGroup) -> anyhow::Result<()> {
    let Storage { metadata, cluster, offload, .. } = storage;
    let logs = metadata.list_keys(&Keys::new(cluster).wals_prefix(), None, 1).await;
    if logs.with_context(|| format!("GM-5001: cannot list the write-ahead logs; {AGAIN}"))?.is_empty() {
        return Ok(());
    }
    let (clock, unopened) = (SystemClock::shared(), |error: OpenError| {
        failure::coded(error.code(), format_args!("{error}; {AGAIN}"))
    });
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
        rollback::WalConfig::default(),
    ));
    let count = rollback::adopt_manifests(&deps).await;
    let count = count.map_err(|error| failure::coded(error.code(), format_args!("{error}; {AGAIN}")))?;
    Ok(writeln!(std::io::stdout(), "brought {count} write-ahead logs up to date")?)
}

async fn relocate(
    args: &AcceptMetadataArgs,
    storage: &Storage,
    waiting: &[Waiting],
    tasks: &TaskGroup,
) -> anyhow::Result<()> {
    adopt_logs(storage, tasks).await?;
    let (keys, mut out) = (Keys::new(&storage.cluster), std::io::stdout());
    writeln!(out, "searching the bookies for ledgers that have moved")?;
    let config: Config = config::load("broker", args.config.as_deref(), &[])?;
    let registry = Registry::start(storage.metadata.clone(), keys.clone(), tasks).await;
    let registry = registry.with_context(|| format!("GM-5001: cannot list the bookies; {AGAIN}"))?;
    let rpc = GrpcBookies::new(config.bookie_client("accept-metadata")?, registry.resolve(), tasks.clone());
    let (bookies, silent) = wait_for_bookies(&rpc, &registry, waiting).await;
    let locator = Locator { rpc: &rpc, bookies, is_complete: silent.is_empty() };
    let op_id = OpId(Rng::from_system().next_u64());
    let count = Relocation { locator, metadata: &*storage.metadata, keys: &keys, op_id }.run().await;
    tasks.stop();
    let count = count.map_err(|error| {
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
    Ok(())
}

fn report(all: &[Waiting]) -> String {
    let mut text = String::from(match all {
        [] => {
            "the cluster has no bookies, so it cannot detect a rollback. Continue only if the metadata was restored.\n"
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
         - Messages that were acknowledged since then may be lost.\n\
         - A subscription positioned in a ledger that was deleted since then waits until you skip it ahead.\n\
         - A topic whose open ledger was offloaded since then cannot be opened. In the storage class `object`\n  \
         it opens without that ledger's messages.\n\
         - Every topic gets the subscription `lost-cursors`, which retains all messages until deleted.\n",
    );
    text
}
