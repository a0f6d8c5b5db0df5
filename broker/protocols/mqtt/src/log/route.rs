//! The way from this broker to the owner of one partition.

use super::layout::PartitionId;
use super::owner::Partitions;
use super::types::LogError;
use geminga_broker_gateway::{Core, Session};
use geminga_broker_rpc::{Key, retry};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// A warning is logged after this many failures in a row, which take about 30 s.
const FAILURES_PER_WARNING: u32 = 100;

pub(super) struct Route {
    pub(super) core: Arc<Core>,
    pub(super) local: Arc<Partitions>,
    pub(super) id: PartitionId,
    /// Cancelled when the log is deleted or the broker stops.
    pub(super) ended: CancellationToken,
}

impl Route {
    pub(super) fn session_and_key(&self) -> (Session, Key) {
        (Session::internal(&self.core, self.id.topic.namespace()), Key::Topic(self.id.topic.clone()))
    }

    /// The error of operations after the log has ended.
    pub(super) fn end_reason(&self) -> LogError {
        if self.core.tasks().token().is_cancelled() { LogError::Unavailable } else { LogError::Deleted }
    }

    /// Repeats an attempt until it succeeds or the log ends.
    pub(super) async fn retry<T, F: Future<Output = Result<T, LogError>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<T, LogError> {
        let mut failures = 0;
        let warn = |error: &LogError| {
            failures += 1;
            if failures % FAILURES_PER_WARNING == 0 {
                tracing::warn!(topic = %self.id.topic, %error, "MQTT clients are waiting for a partition");
            }
            true
        };
        self.ended.run_until_cancelled(retry(warn, attempt)).await.ok_or_else(|| self.end_reason())?
    }
}
