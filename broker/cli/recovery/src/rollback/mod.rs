//! `geminga admin accept-metadata`: resumes a cluster whose metadata was rolled back, for example by
//! restoring a backup. Bookies detect the rollback themselves and wait until an operator accepts it.
//!
//! The cluster has run on since the backup, so the metadata must then be corrected, in this order:
//!
//! | Step | Corrects |
//! |---|---|
//! | [`adopt_manifests`] | Write-ahead logs that have been flushed or collected |
//! | [`Relocation`] | Ledgers that have moved to other bookies, or have been closed |
//! | [`Reconciliation`] | Ledgers that have been offloaded, replaced or deleted; tables that have had commits |
//!
//! No broker may run. Each step can be repeated, and none deletes data that can still be read.

mod context;
mod cursor_log;
mod error;
mod inventory;
mod reconciliation;
mod successors;
mod table;
mod topic;

pub use context::Reconciliation;
pub use error::ReconcileError;
pub use geminga_broker_storage::repair::{RelocateError, Relocation};
pub use geminga_broker_wal::{Config as WalConfig, Deps as WalDeps, Logs, adopt_manifests};
pub use reconciliation::Report;
pub use table::TableChange;
pub use topic::{TopicChanges, View};

use crate::running_brokers::live_brokers;
use geminga_bookie_client::registry::rollback_detection::{self, Waiting};
use geminga_broker_storage::managed_ledger::topic_ids::{self, RaiseError};
use geminga_common::error::{Code, Coded};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore};

/// Why the rolled-back metadata was not accepted.
#[derive(Debug, thiserror::Error)]
pub enum AcceptError {
    /// Brokers are running. They still hold topic state from the newer metadata.
    #[error("brokers are running: {0}. Stop them and wait for their leases to expire")]
    Running(String),
    /// The metadata store failed. Running the command again is safe.
    #[error(transparent)]
    Metadata(#[from] MetaError),
    /// The topic id counter could not be advanced.
    #[error("cannot advance the topic id counter: {0}")]
    TopicIds(#[from] RaiseError),
}

impl Coded for AcceptError {
    fn code(&self) -> Code {
        match self {
            Self::Running(_) => Code::CLUSTER_RUNNING,
            Self::Metadata(error) | Self::TopicIds(RaiseError::Meta(error)) => error.code(),
            Self::TopicIds(RaiseError::Record(_)) => Code::RECORD_UNREADABLE,
        }
    }
}

/// Accepts a metadata rollback, so that the bookies that detected it resume. Advances the id counters, so
/// that no ledger or topic id is issued twice.
///
/// # Errors
/// See [`AcceptError`]. Calling it again is safe.
pub async fn accept(
    meta: &dyn MetadataStore,
    keys: &Keys,
    waiting: &[Waiting],
    wall_ms: u64,
) -> Result<(), AcceptError> {
    require_no_brokers(meta, keys).await?;
    // Skip the topic ids that the rollback may have erased. A new topic with such an id would inherit the
    // erased topic's subscriptions.
    topic_ids::pass_over(meta, keys, wall_ms).await?;
    Ok(rollback_detection::accept(meta, keys, waiting, wall_ms).await?)
}

/// Checks that no broker holds a lease.
///
/// # Errors
/// A broker does, or the metadata store has failed.
pub async fn require_no_brokers(meta: &dyn MetadataStore, keys: &Keys) -> Result<(), AcceptError> {
    let live = live_brokers(meta, keys).await?;
    if live.is_empty() { Ok(()) } else { Err(AcceptError::Running(live.join(", "))) }
}
