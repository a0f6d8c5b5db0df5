//! Counts messages from the message indexes of the first and last entry of each run of entries.

use super::backlog_analysis;
use super::topic_requests::Backend;
use crate::api::ApiError;
use futures::{StreamExt as _, TryStreamExt as _};
use geminga_api::MessageCount;
use geminga_api::policies::PolicyLoss;
use geminga_broker_rules::MessageEstimate;
use geminga_broker_rules::policies::TopicPolicies;
use geminga_broker_topic::snapshot::Snapshot;
use geminga_broker_topic::{AdminRequest, BacklogRange, UnackedRuns};
use geminga_common::error::Code;
use geminga_common::names::{SubscriptionName, TopicName};
use std::time::Duration;

const PARALLEL_READS: usize = 16;
/// After this time, the remaining backlogs keep their estimates.
const EXACT_TIMEOUT: Duration = Duration::from_millis(500);

/// Replaces the estimated message counts of a snapshot by exact ones, as far as that is quick.
pub(crate) async fn make_exact(backend: &Backend, topic: &TopicName, snapshot: &mut Snapshot) {
    let count_all = async {
        for sub in &mut snapshot.subscriptions {
            if !sub.backlog_messages.is_exact
                && !snapshot
                    .ledger
                    .ledgers
                    .iter()
                    .any(|ledger| ledger.offloaded && ledger.id == sub.floor.ledger)
                && let Ok(MessageCount { messages, exact: true, .. }) =
                    unacked(backend, topic, &sub.name, BacklogRange::default()).await
            {
                sub.backlog_messages = MessageEstimate { messages, is_exact: true };
            }
        }
    };
    let _may_time_out = tokio::time::timeout(EXACT_TIMEOUT, count_all).await;
}

pub(super) async fn stored(backend: &Backend, topic: &TopicName) -> Result<MessageCount, ApiError> {
    let (first, entries) =
        backend.request(topic, None, |reply| AdminRequest::NthEntry(true, 1, reply)).await?;
    let snapshot = backend.snapshot_of(topic).await?;
    let ends = first.zip(backend.nth(topic, false, 1).await?);
    let all = UnackedRuns { runs: ends.into_iter().collect(), entries, ..Default::default() };
    let log = count(backend, topic, &all).await?;
    Ok(match snapshot.compaction.view.filter(|_| snapshot.needs_compacted) {
        Some((_, kept, _)) => {
            MessageCount { messages: log.messages.max(kept), entries: log.entries.max(kept), exact: false }
        }
        None => log,
    })
}

pub(super) async fn unacked(
    backend: &Backend,
    topic: &TopicName,
    name: &SubscriptionName,
    mut range: BacklogRange,
) -> Result<MessageCount, ApiError> {
    // A seek to an index that the batch does not have goes to the start of the batch.
    if let Some((at, index @ 1..)) = range.before
        && backend.entry(topic, at).await?.is_none_or(|read| index >= read.entry.header.messages)
    {
        range.before = Some((at, 0));
    }
    let request = |reply| AdminRequest::UnackedRuns(name.clone(), range, reply);
    let found = backend.request(topic, Some(name), request).await?;
    let Some(&(_, last)) = found.runs.last().filter(|_| found.is_filtered) else {
        return count(backend, topic, &found).await;
    };
    let scan = backlog_analysis::analyze(backend, topic, name, None, Some(last)).await?;
    let messages = scan.unacked + u64::from(found.in_last_batch);
    // The scan stops at an open transaction.
    Ok(MessageCount {
        messages,
        entries: found.entries,
        exact: !found.is_cut && scan.entries >= found.entries,
    })
}

/// The messages that `policies` would remove from the topic, or from the backlog of a subscription.
pub(crate) async fn dropped_under(
    backend: &Backend,
    topic: &TopicName,
    policies: &TopicPolicies,
) -> Result<PolicyLoss, ApiError> {
    let request = |reply| AdminRequest::PolicyEffect(Box::new(policies.clone()), reply);
    let effect = backend.request(topic, None, request).await?;
    let mut expired = Vec::new();
    let mut is_exact = true;
    if let Some(below) = effect.expired_below.filter(|below| *below > effect.start) {
        let snapshot = backend.snapshot_of(topic).await?;
        for sub in snapshot.subscriptions.iter().filter(|sub| sub.durable && sub.floor < below) {
            let before = |at| BacklogRange { before: Some((at, 0)), entries: None };
            let all = unacked(backend, topic, &sub.name, before(below)).await?;
            let removed = unacked(backend, topic, &sub.name, before(effect.start)).await?;
            is_exact &= all.exact;
            expired.push(all.messages.saturating_sub(removed.messages));
        }
    }
    for name in &effect.deleted {
        let backlog = unacked(backend, topic, name, BacklogRange::default()).await?;
        is_exact &= backlog.exact;
        expired.push(backlog.messages);
    }
    // Subscriptions lose the same messages, unless they have acknowledged different ones.
    let most = expired.iter().copied().max().unwrap_or(0);
    is_exact &= expired.iter().all(|count| [0, most].contains(count));
    Ok(PolicyLoss { messages: effect.removed + most, exact: is_exact, rows: 0 })
}

async fn count(backend: &Backend, topic: &TopicName, found: &UnackedRuns) -> Result<MessageCount, ApiError> {
    let header = |at| async move {
        match backend.entry(topic, at).await? {
            Some(read) => Ok((at, read.entry.header)),
            None => Err(ApiError::Unavailable(format!(
                "{}: entry {at} of {topic} was deleted during the count; try again",
                Code::SERVICE_NOT_READY
            ))),
        }
    };
    let reads = futures::stream::iter(found.entries_to_read()).map(header).buffered(PARALLEL_READS);
    Ok(MessageCount {
        messages: found.messages(&reads.try_collect().await?),
        entries: found.entries,
        exact: !found.is_cut,
    })
}
