//! Applies the cluster's dead-id watermark to this store. At or below the watermark, writers' adds are
//! rejected permanently, so tombstones can be dropped.

use crate::Bookie;
use geminga_bookie_client::watermark;
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::keys::Keys;
use geminga_common::tasks::{OnFailure, TaskGroup};
use std::sync::Arc;
use std::time::Duration;

/// Polling interval. The watermark rises about once an hour, and nothing waits for it.
const POLL_INTERVAL: Duration = Duration::from_secs(600);

/// Polls the watermark and applies it to `bookie` until `tasks` stop.
pub fn follow_watermark(meta: Arc<dyn MetadataStore>, keys: Keys, bookie: &Bookie, tasks: &TaskGroup) {
    let (bookie, stop) = (bookie.clone(), tasks.token());
    tasks.spawn("dead-id watermark", OnFailure::Log, async move {
        let mut applied = None;
        let looking = async {
            loop {
                match watermark::current(&*meta, &keys).await {
                    Ok(Some(to)) if applied < Some(to) => match bookie.raise_watermark(to).await {
                        Ok(()) => applied = Some(to),
                        Err(error) => tracing::debug!(%error, "cannot apply the dead-id watermark yet"),
                    },
                    Ok(_) => {}
                    Err(error) => tracing::debug!(%error, "the dead-id watermark cannot be read"),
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
