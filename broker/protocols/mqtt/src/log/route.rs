//! The way from this broker to the owner of one partition.

use super::layout::PartitionId;
use super::owner::Partitions;
use super::types::LogError;
use super::wire::{Opening, to_json};
use geminga_broker_core::Core;
use geminga_broker_core::session::SharedLogs;
use geminga_broker_core::streams::{FrameReader, FrameSender, StreamService, frames};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// A warning is logged after this many failures in a row, which take about 30 s.
const FAILURES_PER_WARNING: u32 = 64;
/// An attempt that lasted this long has worked for a while, so the pauses start again from the shortest.
const HEALTHY_AFTER: Duration = Duration::from_secs(2);

pub(super) type Link = (FrameSender, FrameReader);

pub(super) struct Route {
    pub(super) core: Arc<Core>,
    pub(super) local: Arc<Partitions>,
    pub(super) id: PartitionId,
    /// Cancelled when the log is deleted or the broker stops.
    pub(super) ended: CancellationToken,
}

impl Route {
    /// Opens a stream to the owner, or returns `None` if that is this broker.
    pub(super) async fn connect(
        &self,
        purpose: fn(PartitionId) -> Opening,
    ) -> Result<Option<Link>, LogError> {
        let Some(owner) = SharedLogs(&self.core).remote_owner(&self.id.topic).await? else { return Ok(None) };
        let header = to_json(&purpose(self.id.clone()));
        let stream = self.core.streams().open(&owner, StreamService::MqttLog, &header).await?;
        Ok(Some(frames(self.core.tasks(), stream)))
    }

    /// Repeats an attempt until it succeeds or the log ends.
    pub(super) async fn retry<T, F: Future<Output = Result<T, LogError>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<T, LogError> {
        let attempts = async {
            let mut failures = 0;
            loop {
                let started = Instant::now();
                let error = match Box::pin(attempt()).await {
                    Ok(result) => return result,
                    Err(error) => error,
                };
                failures = if started.elapsed() < HEALTHY_AFTER { failures + 1 } else { 1 };
                if failures % FAILURES_PER_WARNING == 0 {
                    tracing::warn!(topic = %self.id.topic, %error, "MQTT clients are waiting for a partition");
                }
                tokio::time::sleep(PAUSE_MAX.min(PAUSE_MIN * 2u32.saturating_pow(failures - 1))).await;
            }
        };
        let is_stopping = || self.core.tasks().token().is_cancelled();
        let result = self.ended.run_until_cancelled(attempts).await;
        result.ok_or_else(|| if is_stopping() { LogError::Unavailable } else { LogError::Deleted })
    }
}
