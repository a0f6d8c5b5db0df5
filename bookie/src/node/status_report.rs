//! Publishes status changes in the bookie's record `b/{id}`: corruption, which triggers repair, and disk
//! usage, which steers placement.

use super::NodeError;
use super::registration::{BACKOFF, amend};
use crate::{Bookie, DiskSpace};
use geminga_bookie_client::registry::record::BookieRecord;
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::keys::Keys;
use geminga_common::rng::Rng;
use geminga_common::tasks::{OnFailure, TaskGroup};
use std::sync::Arc;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct StatusReport {
    damage: u64,
    room: DiskSpace,
}

/// Keeps corruption and disk usage up to date in the bookie's metadata record, until `tasks` stop.
pub(super) fn spawn_reporter(meta: Arc<dyn MetadataStore>, keys: Keys, bookie: &Bookie, tasks: &TaskGroup) {
    let mut damage = bookie.damage();
    let mut room = bookie.disk_space();
    let bookie = bookie.clone();
    let stop = tasks.token();
    tasks.spawn("bookie-news", OnFailure::Log, async move {
        let reporting = async {
            // Report before waiting for a change: the status may have changed since registration.
            loop {
                let report =
                    StatusReport { damage: *damage.borrow_and_update(), room: *room.borrow_and_update() };
                with_retries(&*meta, &keys, &bookie, report).await;
                let over = tokio::select! {
                    changed = damage.changed() => changed.is_err(),
                    changed = room.changed() => changed.is_err(),
                };
                if over {
                    return;
                }
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = reporting => {}
        }
    });
}

async fn with_retries(meta: &dyn MetadataStore, keys: &Keys, bookie: &Bookie, report: StatusReport) {
    let mut rng = Rng::from_system();
    let mut failures = 0;
    loop {
        match publish(meta, keys, bookie, report).await {
            Ok(Some(())) => return,
            Ok(None) => {}
            Err(error) => {
                tracing::warn!(%error, news = ?report, "cannot publish the bookie's status; will retry");
                failures += 1;
            }
        }
        tokio::time::sleep(BACKOFF.delay(failures, &mut rng)).await;
    }
}

/// Writes the corruption count and disk usage level to the bookie's metadata record, if they differ from it.
/// Returns `None` if the record was changed concurrently.
async fn publish(
    meta: &dyn MetadataStore,
    keys: &Keys,
    bookie: &Bookie,
    report: StatusReport,
) -> Result<Option<()>, NodeError> {
    let change = |record: BookieRecord| {
        let known = StatusReport { damage: record.damage, room: record.room };
        (known != report).then_some(BookieRecord { damage: report.damage, room: report.room, ..record })
    };
    amend(meta, keys, bookie.id(), bookie.incarnation(), change).await
}
