//! Counts messages from the message indexes of the first and last entry of each run of entries.

use super::topic_requests::Backend;
use crate::api::{ApiError, MessageCount};
use futures::{StreamExt as _, TryStreamExt as _};
use geminga_broker_core::topic::{AdminRequest, BacklogRange, UnackedRuns};
use geminga_common::error::Code;
use geminga_common::ids::Position;
use geminga_common::names::{SubscriptionName, TopicName};

const PARALLEL_READS: usize = 16;

pub(super) async fn count(
    backend: &Backend,
    topic: &TopicName,
    backlog: Option<(&SubscriptionName, BacklogRange)>,
) -> Result<MessageCount, ApiError> {
    let found = match backlog {
        Some((name, range)) => {
            let request = |reply| AdminRequest::UnackedRuns(name.clone(), range, reply);
            backend.request(topic, Some(name), request).await?
        }
        None => {
            let entries = backend.snapshot_of(topic).await?.ledger.entries;
            let ends = backend.nth(topic, true, 1).await?.zip(backend.nth(topic, false, 1).await?);
            UnackedRuns { runs: ends.into_iter().collect(), entries, ..UnackedRuns::default() }
        }
    };
    let mut messages = u64::from(found.in_last_batch);
    let runs = found.runs.into_iter().map(|(first, last)| between(backend, topic, first, last));
    let sizes: Vec<u64> = futures::stream::iter(runs).buffered(PARALLEL_READS).try_collect().await?;
    messages += sizes.iter().sum::<u64>();
    for (at, unacked) in found.partly_acked {
        messages -= between(backend, topic, at, at).await?.saturating_sub(unacked.into());
    }
    Ok(MessageCount { messages, entries: found.entries, exact: !found.is_cut })
}

/// The number of messages in the entries `first..=last`.
async fn between(
    backend: &Backend,
    topic: &TopicName,
    first: Position,
    last: Position,
) -> Result<u64, ApiError> {
    let header = async |at| match backend.entry(topic, at).await? {
        Some(read) => Ok(read.entry.header),
        None => Err(ApiError::Unavailable(format!(
            "{}: entry {at} of {topic} was deleted during the count; try again",
            Code::SERVICE_NOT_READY
        ))),
    };
    let start = header(first).await?;
    let end = if last == first { start } else { header(last).await? };
    Ok((end.first_index.0 + u64::from(end.messages)).saturating_sub(start.first_index.0))
}
