//! Counts a subscription's backlog by reading it.

use super::topic_requests::Backend;
use crate::api::{ApiError, BacklogAnalysis};
use geminga_broker_topic::AdminRequest;
use geminga_common::ids::Position;
use geminga_common::names::{SubscriptionName, TopicName};

/// Maximum number of entries that one analysis counts, as in Pulsar.
const ENTRIES_MAX: u64 = 10_000;

/// Scans the backlog from `from` up to and including `last`.
pub(super) async fn analyze(
    backend: &Backend,
    topic: &TopicName,
    subscription: &SubscriptionName,
    mut from: Option<Position>,
    last: Option<Position>,
) -> Result<BacklogAnalysis, ApiError> {
    let mut found = BacklogAnalysis::default();
    loop {
        let request = |reply| AdminRequest::ReadBacklog(subscription.clone(), from, reply);
        let entries = backend.request(topic, Some(subscription), request).await?;
        if entries.is_empty() {
            return Ok(found);
        }
        for read in entries {
            if last.is_some_and(|last| read.position > last) {
                return Ok(found);
            }
            if found.entries == ENTRIES_MAX {
                return Ok(BacklogAnalysis { aborted: true, ..found });
            }
            found.entries += 1;
            found.messages += u64::from(read.messages);
            found.rejected_entries += u64::from(read.accepted == 0 && read.messages > 0);
            found.rejected_messages += u64::from(read.messages.saturating_sub(read.accepted));
            found.unacked += u64::from(read.unacked);
            found.span = Some((found.span.map_or(read.position, |(first, _)| first), read.position));
            from = Some(Position::new(read.position.ledger, read.position.entry.next()));
        }
    }
}
