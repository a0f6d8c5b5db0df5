//! A server's checks of the cluster level. The rules are in [`level`].

use crate::failure;
use geminga_common::error::Coded as _;
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::cluster_level::{self as level, LevelError};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::session::Session;
use geminga_common::retry::{self, Backoff};
use geminga_common::rng::Rng;
use std::time::Duration;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));

/// Converts a cluster level error to a one-line message that starts with its error code.
pub(crate) fn failed(error: impl Into<LevelError>) -> anyhow::Error {
    match error.into() {
        LevelError::Metadata(error) => failure::coded(
            error.code(),
            format_args!(
                "cannot read or write the cluster level (the version of the stored formats): {error}"
            ),
        ),
        error => failure::coded(error.code(), error),
    }
}

/// Checks the cluster level again whenever the broker regains its etcd lease, because the level may have been
/// raised while it had none. Returns only on failure, such as a level that this build does not support.
pub(crate) async fn recheck_after_lease_loss(
    store: &dyn MetadataStore,
    keys: &Keys,
    session: &Session,
) -> anyhow::Error {
    let mut generations = session.generations();
    let mut rng = Rng::from_system();
    // The generation numbers the broker's etcd leases from 1, and is 0 while it has none. Start-up already
    // checked the cluster level under the first lease.
    let mut confirmed = 1;
    while let Ok(generation) = generations.wait_for(|now| *now > confirmed).await.map(|now| *now) {
        let is_transient = |error: &LevelError| matches!(error, LevelError::Metadata(_));
        if let Err(error) = retry::run(BACKOFF, &mut rng, is_transient, || level::confirm(store, keys)).await
        {
            return failed(error);
        }
        confirmed = generation;
    }
    std::future::pending().await
}
