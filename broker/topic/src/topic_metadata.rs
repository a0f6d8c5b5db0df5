//! Frees the state of a deleted topic while its task ends.

use crate::state::TopicState;
use crate::transactions::aborted_copy;
use geminga_broker_storage::cursor::CursorLog;
use std::time::Duration;

/// The longest that a deleted topic's task waits for its cursors to be deleted, and for the sweep.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A failure is only logged. The REST API and maintenance repeat the sweep, and no topic gets this one's id again.
pub(crate) fn delete_after_topic(state: &TopicState, cursors: CursorLog) -> impl Future<Output = ()> + use<> {
    let context = state.context.clone();
    let had_transactions = state.transactions.is_some();
    let topic = state.name.clone();
    let id = state.log.topic_id();
    async move {
        let free = async {
            let deleted = cursors.delete_topic(id).await;
            if had_transactions {
                aborted_copy::store(&context, (&topic, id), None).await.map_err(|error| error.to_string())?;
            }
            context
                .namespaces
                .incarnations()
                .finish_deletion(&topic)
                .await
                .map_err(|error| error.to_string())?;
            deleted.map_err(|error| error.to_string())
        };
        let freed =
            tokio::time::timeout(TIMEOUT, free).await.unwrap_or_else(|timeout| Err(timeout.to_string()));
        if let Err(error) = freed {
            tracing::warn!(%topic, error, "cannot free the state of a deleted topic");
        }
    }
}
