//! Applies the cluster's dead-id watermark to this store. The watermark is a ledger id up to which no ledger
//! is open or still to be created. Writers' adds to those ledgers are rejected permanently, so their
//! tombstones can be dropped.

use crate::Bookie;
use geminga_bookie_client::watermark;
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::keys::Keys;
use geminga_common::tasks::{OnFailure, TaskGroup};
use std::sync::Arc;
use std::time::Duration;

/// Interval for polling the dead-id watermark (the ledger id up to which no ledger is open). It rises about
/// once an hour, and nothing waits for it.
const POLL_INTERVAL: Duration = Duration::from_secs(600);

/// Polls the dead-id watermark (the ledger id up to which all writers are rejected) and applies it to
/// `bookie`, until `tasks` stop.
pub fn follow_watermark(meta: Arc<dyn MetadataStore>, keys: Keys, bookie: &Bookie, tasks: &TaskGroup) {
    let bookie = bookie.clone();
    let stop = tasks.token();
    tasks.spawn("dead-id watermark", OnFailure::Log, async move {
        let mut applied = None;
        let looking = async {
            loop {
                match watermark::current(&*meta, &keys).await {
                    Ok(Some(to)) if applied < Some(to) => match bookie.raise_watermark(to).await {
                        Ok(()) => applied = Some(to),
                        Err(error) => tracing::debug!(%error, "cannot start tombstone cleanup; will retry"),
                    },
                    Ok(_) => {}
                    Err(error) => tracing::debug!(%error, "cannot read the tombstone cleanup limit"),
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = looking => {}
        }
    });
}
