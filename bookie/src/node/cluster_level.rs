//! Lets the store write the formats that the cluster level permits.

use crate::Bookie;
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::cluster_level::{self, Level};
use geminga_common::metadata::keys::Keys;
use geminga_common::tasks::{OnFailure, TaskGroup};
use std::sync::Arc;
use std::time::Duration;

/// The level is polled only during an upgrade, and only speed depends on it.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// Allows bulk files once the cluster level rules out a return to a release that cannot read them.
pub fn follow_level(meta: Arc<dyn MetadataStore>, keys: Keys, bookie: &Bookie, tasks: &TaskGroup) {
    let bookie = bookie.clone();
    let stop = tasks.token();
    let follow = async move {
        while !cluster_level::read(&*meta, &keys).await.is_ok_and(|level| level >= Level::EXTENDED_STATE) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        bookie.allow_bulk_files();
    };
    tasks.spawn("cluster level", OnFailure::Log, async move {
        stop.run_until_cancelled(follow).await;
    });
}
