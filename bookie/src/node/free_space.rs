//! Publishes the bookie's free disk space, which guides placement and rebalancing.

use super::{NodeDeps, on_thread};
use crate::OpenError;
use geminga_bookie_client::registry::settings::FreeSpace;
use geminga_common::metadata::Txn;
use geminga_common::metadata::keys::Keys;
use geminga_common::tasks::{OnFailure, TaskGroup};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(30);
/// A change is published once it exceeds this part of the last report. Every report wakes all nodes.
const STEP: u64 = 20;

/// Keeps the report up to date until `tasks` stop.
pub(super) fn spawn_reporter(
    config: &crate::Config,
    deps: &NodeDeps,
    bookie: &crate::Bookie,
    tasks: &TaskGroup,
) {
    let mut level = bookie.disk_space();
    let config = config.clone();
    let disk = deps.disk.clone();
    let metadata = deps.metadata.clone();
    let keys = Keys::new(&config.cluster);
    let threads = tasks.clone();
    let stop = tasks.token();
    let report = async move {
        let mut reported: Option<u64> = None;
        loop {
            let disk = disk.clone();
            let store = config.clone();
            match on_thread(&threads, "bookie-space", move || measure(&*disk, &store)).await {
                Ok(space) if reported.is_none_or(|last| last.abs_diff(space.bytes) > last / STEP) => {
                    let ops = vec![space.put(&keys, &config.id)];
                    match metadata.txn(Txn { compares: Vec::new(), ops }).await {
                        Ok(_) => reported = Some(space.bytes),
                        Err(error) => {
                            tracing::warn!(%error, "cannot publish the free disk space; will retry")
                        }
                    }
                }
                Ok(_) => {}
                Err(error) => tracing::warn!(%error, "cannot measure the free disk space; will retry"),
            }
            tokio::select! {
                () = tokio::time::sleep(INTERVAL) => {}
                Ok(()) = level.changed() => {}
            }
        }
    };
    tasks.spawn("bookie-free-space", OnFailure::Log, async move {
        stop.run_until_cancelled(report).await;
    });
}

/// Ledgers are spread evenly over the data directories, so the fullest one limits them all.
fn measure(disk: &dyn geminga_common::disk::Disk, config: &crate::Config) -> Result<FreeSpace, OpenError> {
    let mut fullest = disk.space(&config.data_dir)?;
    for dir in &config.more_data_dirs {
        fullest = std::cmp::min_by_key(fullest, disk.space(dir)?, |space| space.available);
    }
    let dirs = 1 + config.more_data_dirs.len() as u64;
    Ok(FreeSpace { bytes: fullest.available.saturating_mul(dirs), total: fullest.total.saturating_mul(dirs) })
}
