//! Publishes what the scrubber has verified, for `geminga admin doctor`.

use super::registration::BACKOFF;
use crate::Bookie;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetadataStore, Txn};
use geminga_common::tasks::{OnFailure, TaskGroup};
use std::sync::Arc;

/// Keeps the bookie's scrub report in the metadata store up to date, until `tasks` stop.
pub fn report_scrubs(metadata: Arc<dyn MetadataStore>, keys: Keys, bookie: &Bookie, tasks: &TaskGroup) {
    let bookie = bookie.clone();
    let report = async move {
        let mut steps = bookie.scrub_steps();
        let mut damage = bookie.damage();
        let mut published = None;
        let mut retries = BACKOFF.start();
        loop {
            if let Some(report) = bookie.scrub_report().filter(|report| Some(*report) != published) {
                let ops = vec![report.put(&keys, bookie.id())];
                if let Err(error) = metadata.txn(Txn { compares: Vec::new(), ops }).await {
                    tracing::debug!(%error, "cannot publish the scrub report; will retry");
                    tokio::time::sleep(retries.next_delay()).await;
                    continue;
                }
                published = Some(report);
                retries.reset();
            }
            tokio::select! {
                Ok(()) = steps.changed() => {}
                Ok(()) = damage.changed() => {}
                else => return,
            }
        }
    };
    let stop = tasks.token();
    tasks.spawn("bookie-scrub-report", OnFailure::Log, async move {
        stop.run_until_cancelled(report).await;
    });
}
