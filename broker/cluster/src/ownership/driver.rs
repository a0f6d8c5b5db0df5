//! Runs an [`Acquisition`] against the metadata store.

use super::acquire::{Acquisition, Outcome, Step};
use geminga_broker_catalog::{NamespaceError, decode, has_bundle};
use geminga_common::metadata::{MetaError, MetadataStore, Revision};
use geminga_common::names::Bundle;
use std::time::Duration;

/// Delay before a commit with an unknown outcome is checked.
const UNKNOWN_OUTCOME_PAUSE: Duration = Duration::from_millis(200);

/// Carries out the reads and commits that `acquisition` asks for, until it has an outcome.
pub(super) async fn run(store: &dyn MetadataStore, bundle: &Bundle, mut acquisition: Acquisition) -> Outcome {
    loop {
        match acquisition.step() {
            Step::ReadOwner => {
                let read = store.get(&acquisition.keys().owner).await;
                acquisition.on_owner_read(read);
            }
            Step::ReadCounter => {
                let read = store.get(&acquisition.keys().counter).await;
                acquisition.on_counter_read(read);
            }
            Step::ReadNamespace => {
                let read = boundaries_revision(store, &acquisition.keys().namespace, bundle).await;
                acquisition.on_namespace_read(read.map_err(|error| error.to_string()));
            }
            Step::Commit(txn) => {
                let answer = store.txn(txn).await;
                let pause = matches!(answer, Err(MetaError::Unknown(_)));
                acquisition.on_commit(answer);
                if pause {
                    tokio::time::sleep(UNKNOWN_OUTCOME_PAUSE).await;
                }
            }
            Step::Done(outcome) => return outcome,
        }
    }
}

/// The revision and incarnation of a namespace's record, if that record has the bundle.
async fn boundaries_revision(
    store: &dyn MetadataStore,
    key: &str,
    bundle: &Bundle,
) -> Result<Option<(Revision, u64)>, NamespaceError> {
    let Some(stored) = store.get(key).await? else { return Ok(None) };
    let policies = decode(&stored.value)?;
    Ok(has_bundle(&policies, bundle).then_some((stored.mod_revision, policies.incarnation.unwrap_or(0))))
}
