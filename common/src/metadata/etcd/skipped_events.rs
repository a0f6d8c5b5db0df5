//! Guards watches against the releases of etcd that can skip events at a compaction without saying so
//! (etcd's issues 17529, 18089 and 19179).
//!
//! Only compacted events are skipped, and a listing makes all earlier events unnecessary. So on such a release,
//! all watches send [`super::super::WatchEvent::Resync`] once a compaction has passed the revision of the
//! previous `Resync`. With the default history, that happens once an hour.

use super::super::{MetaError, Revision};
use super::call::Calls;
use super::failure::Failure;
use etcd_client::{Client, GetOptions};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(15);

/// Whether this release of etcd lacks one of the fixes.
pub(super) fn is_affected(version: &str) -> bool {
    let mut numbers = version.split(['.', '-']).map_while(|number| number.parse::<u32>().ok());
    match (numbers.next(), numbers.next(), numbers.next()) {
        (Some(3), Some(4), Some(patch)) => patch < 36,
        (Some(3), Some(5), Some(patch)) => patch < 18,
        _ => false,
    }
}

/// Checks periodically. Never returns.
pub(super) async fn monitor(calls: Calls) {
    // Watches may start before the first check, and nothing is known to be listed yet.
    let mut listed = Revision(1);
    loop {
        tokio::time::sleep(INTERVAL).await;
        match check(&calls, listed).await {
            Ok(revision) => listed = revision,
            Err(error) => tracing::debug!(%error, "cannot check whether etcd was compacted; will retry"),
        }
    }
}

/// Makes the watches resync if they may have missed an event after `listed`. Returns the revision for the next call.
pub(super) async fn check(calls: &Calls, listed: Revision) -> Result<Revision, MetaError> {
    let read = |client: &Client| {
        let mut kv = client.kv_client();
        let key = calls.members.prefix.clone();
        let options = GetOptions::new().with_keys_only().with_revision(listed.0 as i64);
        async move { kv.get(key, Some(options)).await }
    };
    match calls.idempotent(read).await {
        Ok(_) => return Ok(listed),
        Err(Failure::OutOfRange) => {}
        Err(failure) => return Err(failure.of_read()),
    }
    let newest = calls.revision().await?;
    // Only releases that have the fixes hide their status.
    if calls.status().await?.is_some_and(|status| is_affected(status.version())) {
        calls.members.resync.send_replace(());
    }
    Ok(newest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_before_the_last_fix_are_affected() {
        assert!(["3.4.23", "3.4.35", "3.5.0", "3.5.17", "3.5.0-rc.1"].into_iter().all(is_affected));
        assert!(!["3.4.36", "3.5.18", "3.6.0", "4.0.1", "", "3.5"].into_iter().any(is_affected));
    }
}
