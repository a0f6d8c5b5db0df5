//! Recognises Kafka producers that wait for their own requests in flight, on the storage class `object`.

use crate::backend::Backend;
use geminga_bookie_client::entry::Kind;
use geminga_broker_topic::snapshot::Snapshot;
use geminga_common::names::TopicName;
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The default of `max.in.flight.requests.per.connection`, and its maximum with idempotence.
pub(super) const REQUESTS_IN_FLIGHT: usize = 5;
/// A producer that waits fills its batches, and larger ones gain little from other settings.
const BATCH_BYTES: RangeInclusive<u64> = 2 << 10..=512 << 10;
/// No write waits just after a flush, so one look is not enough.
const SAMPLES: usize = 8;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(30);
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The mean size of a batch, if the topic's producers are Kafka's, and those that are not idle have their limit of small
/// batches in flight.
pub(super) async fn limited_batch_bytes(
    backend: &Backend,
    name: &TopicName,
    topic: &Snapshot,
) -> Option<u64> {
    let publishing = &topic.publishing;
    let producers = publishing.publishers.len();
    let batch_bytes = publishing.bytes_in.checked_div(publishing.entries_in)?;
    if producers == 0 || !BATCH_BYTES.contains(&batch_bytes) {
        return None;
    }
    let last =
        timeout(READ_TIMEOUT, backend.entry(name, topic.ledger.last_confirmed?)).await.ok()?.ok()??;
    if last.converted_from != Some(Kind::KafkaBatch) {
        return None;
    }
    let mut most_waiting = topic.ledger.pending_appends;
    for _ in 0..SAMPLES {
        sleep(SAMPLE_INTERVAL).await;
        most_waiting = most_waiting.max(backend.snapshot_of(name).await.ok()?.ledger.pending_appends);
    }
    let are_some_full = most_waiting.is_multiple_of(REQUESTS_IN_FLIGHT)
        && (1..producers).contains(&(most_waiting / REQUESTS_IN_FLIGHT));
    (are_some_full || most_waiting.div_ceil(producers) == REQUESTS_IN_FLIGHT).then_some(batch_bytes)
}
