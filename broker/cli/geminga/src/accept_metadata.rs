//! `geminga admin accept-metadata`: reports which bookies have detected a metadata rollback, lets them
//! resume, and finds the ledgers that have moved since the backup.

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
use geminga_common::error::{Code, Coded};
use geminga_common::metadata::keys::Keys;
use geminga_common::rng::Rng;
use geminga_common::tasks::TaskGroup;
use geminga_recovery::rollback::{self, AcceptError, RelocateError, Relocation};
use std::fmt::Write as _;
use std::io::Write as _;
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
    if all.is_empty() {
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
    writeln!(out, "accepted: running bookies resume within seconds, and stopped ones when they start")?;
    relocate(&args, &storage, &all, &tasks).await
}

async fn relocate(
    args: &AcceptMetadataArgs,
    storage: &Storage,
    waiting: &[Waiting],
    tasks: &TaskGroup,
) -> anyhow::Result<()> {
    const AGAIN: &str = "repeat this command before you start the brokers";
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
    let mut text = String::from("the metadata is older than the version that these bookies have seen:\n");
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
         - A topic whose open ledger was offloaded since then cannot be opened.\n\
         - Every topic gets the subscription `lost-cursors`, which retains all messages until deleted.\n",
    );
    text
}
