//! Describes a backlog as runs of entries, so that its messages can be counted without reading all of them.

use super::reserved_names::not_found;
use super::subscription::Subscription;
use super::table::Subscriptions;
use crate::request::{BacklogRange, UnackedRuns};
use crate::state::TopicState;
use geminga_broker_rules::{MessageEstimate, TopicError};
use geminga_broker_storage::cursor::Log;
use geminga_common::names::SubscriptionName;

fn is_filtered(sub: &Subscription) -> bool {
    sub.filtering.as_ref().is_some_and(|it| it.drops_messages())
}

pub(super) fn estimate(sub: &Subscription, topic: &TopicState) -> MessageEstimate {
    let log = &topic.log;
    MessageEstimate::of_backlog(&sub.acks, log, is_filtered(sub), |from| {
        log.messages_between(from, log.end())
    })
}

pub(crate) fn list(
    subs: &Subscriptions,
    topic: &TopicState,
    name: &SubscriptionName,
    range: BacklogRange,
) -> Result<UnackedRuns, TopicError> {
    let sub = subs.get(name).ok_or_else(|| not_found(name))?;
    Ok(UnackedRuns {
        is_filtered: is_filtered(sub),
        ..UnackedRuns::of(&sub.acks, &topic.log, |at| topic.log.previous_position(at), range)
    })
}
