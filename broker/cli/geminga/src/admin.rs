//! `geminga admin`: dispatches the subcommands, and implements `remove-bookie`, `storage fsck` and `storage
//! rebuild`.

use crate::cli::{AdminCommand, FsckArgs, RebuildArgs, RemoveBookieArgs, StorageArgs, StorageCommand};
use crate::storage::Storage;
use crate::{failure, process};
use geminga_bookie_client::repair::decommission::{self, Removed};
use geminga_common::clock::SystemClock;
use geminga_common::error::{Code, Coded};
use geminga_common::ids::BookieId;
use geminga_common::metadata::keys::Keys;
use geminga_common::tasks::TaskGroup;
use geminga_recovery::{Store, fsck, rebuild};
use std::io::Write as _;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// Runs one subcommand of `geminga admin`.
pub(crate) fn main(command: AdminCommand) -> anyhow::Result<ExitCode> {
    process::start_log("warn", Default::default())?;
    process::runtime(1)?.block_on(run(command))
}

async fn run(command: AdminCommand) -> anyhow::Result<ExitCode> {
    match command {
        AdminCommand::Rest(command) => command.run().await,
        AdminCommand::Storage(StorageCommand::Fsck(args)) => run_fsck(args).await,
        AdminCommand::Storage(StorageCommand::Rebuild(args)) => run_rebuild(args).await,
        AdminCommand::ClusterLevel(args) => crate::cluster_level::main(args).await,
        AdminCommand::RemoveBookie(args) => remove_bookie(args).await.map(|()| ExitCode::SUCCESS),
        AdminCommand::AcceptMetadata(args) => {
            crate::accept_metadata::main(args).await.map(|()| ExitCode::SUCCESS)
        }
        AdminCommand::AcceptLoss(args) => crate::accept_loss::main(args).await.map(|()| ExitCode::SUCCESS),
    }
}

async fn remove_bookie(args: RemoveBookieArgs) -> anyhow::Result<()> {
    let tasks = TaskGroup::new();
    let id = BookieId::new(&args.id).ok_or_else(|| {
        failure::coded(
            Code::INVALID_NAME,
            format_args!(
                "{:?} is not a valid bookie name: use 1 to 255 bytes, without white space or `/`",
                args.id
            ),
        )
    })?;
    let storage = crate::storage::of_cluster(args.config.as_deref(), &tasks).await?;
    let keys = Keys::new(&storage.cluster);
    let removed = decommission::remove(&*storage.metadata, &keys, &id, args.yes).await.map_err(|error| {
        failure::coded(
            error.code(),
            format_args!("removing bookie {id} of cluster {}: {error}", storage.cluster),
        )
    })?;
    tasks.stop();
    let (code, why) = match removed {
        Removed::Drained => {
            return Ok(writeln!(
                std::io::stdout(),
                "bookie {id} is removed; it was drained, so no repair is needed"
            )?);
        }
        Removed::Done => {
            writeln!(
                std::io::stdout(),
                "bookie {id} is removed; repair copies its ledgers to a spare bookie, so add one if there is none"
            )?;
            return Ok(());
        }
        Removed::OtherAway(other) => (
            Code::PRECONDITION_FAILED,
            format!(
                "bookie {other} is also unreachable or has lost data, and {id} may hold the only other \
                 copies. Restore {other} first, or pass --yes to remove {id} anyway"
            ),
        ),
        Removed::Unknown => (Code::NOT_FOUND, format!("cluster {} has no bookie {id}", storage.cluster)),
        Removed::Alive => (
            Code::PRECONDITION_FAILED,
            format!(
                "bookie {id} is running or has just stopped; stop it first, and wait for its lease to expire"
            ),
        ),
    };
    Err(failure::coded(code, why))
}

/// Exit codes of an `fsck` or `rebuild` that completed but found problems. A run that fails exits with 1.
const MESSAGES_AT_RISK: u8 = 3;
const SPACE_WASTED: u8 = 4;

fn exit_code(affects_messages: impl Iterator<Item = bool>) -> ExitCode {
    match affects_messages.max() {
        None => ExitCode::SUCCESS,
        Some(true) => MESSAGES_AT_RISK.into(),
        Some(false) => SPACE_WASTED.into(),
    }
}

/// Opens the metadata store and the object stores. Also returns their locations for use in output.
async fn open_storage(
    args: &StorageArgs,
    tasks: &TaskGroup,
) -> anyhow::Result<(Storage, Vec<Store>, String)> {
    let storage = args.open(tasks).await?;
    let stores = storage.open_stores()?;
    anyhow::ensure!(
        storage.offload.enabled(),
        "GM-6004: offload.url is not set. Pass the broker's or standalone server's configuration with \
         --config"
    );
    let places = stores.iter().map(|store| &store.place[..]).collect::<Vec<_>>().join(", ");
    Ok((storage, stores, places))
}

/// Runs `storage fsck` and prints the report to stdout.
async fn run_fsck(args: FsckArgs) -> anyhow::Result<ExitCode> {
    let tasks = TaskGroup::new();
    let (storage, stores, place) = open_storage(&args.storage, &tasks).await?;
    let report =
        fsck::fsck(&*storage.metadata, &storage.cluster, &stores, args.verify, Some(&storage.table_jobs()))
            .await;
    let report = report.map_err(|error| {
        let doing = format!("comparing {place} with the metadata of cluster {}", storage.cluster);
        failure::coded(error.code(), format_args!("{doing}: {error}"))
    })?;
    writeln!(std::io::stdout(), "{report}")?;
    tasks.stop();
    drop(storage.lock);
    Ok(exit_code(report.findings.iter().map(fsck::Finding::affects_messages)))
}

/// Runs `storage rebuild`. Prints the plan or the result to stdout, and progress to stderr.
async fn run_rebuild(args: RebuildArgs) -> anyhow::Result<ExitCode> {
    let tasks = TaskGroup::new();
    let (storage, stores, place) = open_storage(&args.storage, &tasks).await?;
    let failed = |error: rebuild::RebuildError| {
        let doing = format!("rebuilding topics of cluster {} from {place}", storage.cluster);
        failure::coded(error.code(), format_args!("{doing}: {error}"))
    };
    let options = rebuild::Options { read_back: args.verify, names: args.name.into_iter().collect() };
    let meta = storage.metadata.clone();
    let cluster = storage.cluster.clone();
    let progress = Progress::default();
    let report = |read, total| progress.report(read, total);
    let plan = rebuild::plan(&*meta, &cluster, &stores, &options, &report).await;
    let mut plan = plan.map_err(failed)?;
    if args.dry_run {
        writeln!(std::io::stdout(), "{plan}")?;
        let flags: Vec<_> = plan.to_adopt().iter().map(|id| format!("--adopt {id}")).collect();
        if !flags.is_empty() {
            writeln!(std::io::stdout(), "nothing was written. To apply this plan, pass {}", flags.join(" "))?;
        }
    } else {
        let alone = storage.lock.is_some();
        let clock = SystemClock::shared();
        let grace_ms = storage.offload.removal_grace_ms();
        let target = rebuild::Target { meta, cluster, stores, clock, grace_ms, adopt: args.adopt, alone };
        rebuild::apply(&target, &mut plan, &tasks).await.map_err(failed)?;
        writeln!(std::io::stdout(), "{plan}")?;
    }
    tasks.stop();
    drop(storage.lock);
    Ok(exit_code(plan.findings.iter().map(rebuild::Finding::affects_messages)))
}

/// Prints progress at most every two seconds.
struct Progress {
    begun: Instant,
    /// Seconds from the start to the last progress line.
    reported: AtomicU64,
}

impl Default for Progress {
    #[allow(clippy::disallowed_methods)] // only used for progress output
    fn default() -> Self {
        Self { begun: Instant::now(), reported: AtomicU64::new(0) }
    }
}

impl Progress {
    const EVERY_S: u64 = 2;

    fn report(&self, read: usize, total: usize) {
        let now = self.begun.elapsed().as_secs();
        if now >= self.reported.load(Ordering::Relaxed) + Self::EVERY_S {
            self.reported.store(now, Ordering::Relaxed);
            let _stderr_may_be_closed = writeln!(std::io::stderr(), "{read} of {total} objects read");
        }
    }
}
