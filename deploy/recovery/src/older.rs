//! Going on with cluster metadata that are older than what bookies have seen of them. Bookies notice by themselves and wait (`registry::seen`
//! of the client); a person decides.

use crate::brokers::live_brokers;
use geminga_bookie_client::registry::seen::{self, Waiting};
use geminga_broker_storage::managed_ledger::topic_ids::{self, RaiseError};
use geminga_common::error::{Code, Coded};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore};

/// Why older metadata were not accepted.
#[derive(Debug, thiserror::Error)]
pub enum AcceptError {
    /// Brokers run: they know topics as newer metadata had them.
    #[error("stop the brokers first, and wait for their leases to end: {0}")]
    Running(String),
    /// Metadata failed; what was done may be done again.
    #[error(transparent)]
    Metadata(#[from] MetaError),
    /// The counter of topic ids.
    #[error("the counter of topic ids: {0}")]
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

/// Has these bookies go on. No ledger and no topic gets an id that was given before.
///
/// # Errors
/// See [`AcceptError`]; asking again is safe.
pub async fn accept(meta: &dyn MetadataStore, keys: &Keys, waiting: &[Waiting]) -> Result<(), AcceptError> {
    let live = live_brokers(meta, keys).await?;
    if !live.is_empty() {
        return Err(AcceptError::Running(live.join(", ")));
    }
    // A topic with the id of one that is forgotten would have its subscriptions.
    topic_ids::pass_over(meta, keys).await?;
    Ok(seen::accept(meta, keys, waiting).await?)
}
