//! The subscription that keeps messages until they are in the topic's Iceberg table. The topic only asks for a copy. It is
//! made through a [`crate::TableReader`].

use super::attach;
use super::table::{Subscriptions, TableCopy};
use crate::indexed::bounds;
use crate::snapshot::{SubscriptionSnapshot, TableSnapshot};
use crate::state::TopicState;
use geminga_broker_catalog::reserved::TABLE_SUBSCRIPTION;
use geminga_broker_rules::Reply;
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;

/// The subscription's property with the log's first index at its creation. Earlier messages do not count as missed.
pub(crate) const START_PROPERTY: &str = "geminga.table.start";

pub(crate) fn name() -> SubscriptionName {
    SubscriptionName::parse(TABLE_SUBSCRIPTION).expect("a valid subscription name")
}

/// Makes the subscription match the policy. Call this at load and after each change of the policies, before a trim.
pub(crate) fn reconcile(subs: &mut Subscriptions, topic: &mut TopicState) {
    match topic.policies.table {
        Some(rule) => {
            let copy = subs.table_copy.get_or_insert_default();
            copy.is_compared &= std::mem::replace(&mut copy.table_id, rule.id) == rule.id;
        }
        None => subs.table_copy = None,
    }
    let is_wanted = subs.table_copy.is_some();
    let sub = subs.by_name.get(TABLE_SUBSCRIPTION);
    if topic.closing || is_wanted == sub.is_some() || sub.is_some_and(|it| it.is_being_deleted) {
        return;
    }
    // The topic closes if the change fails, and tries again at its next load.
    let resume = subs.resume.clone();
    let changed =
        Reply::new(move |result| resume.try_run(|subs, topic| result.map(|()| reconcile(subs, topic))));
    if !is_wanted {
        return attach::delete(subs, topic, name(), None, changed);
    }
    let in_log = topic.log.ledgers().map_or(0, |it| it.stored_indexes().start);
    let mut image = attach::new_cursor(topic, topic.log.first_position());
    image.properties.insert(START_PROPERTY.to_owned(), bounds::known(topic).first.max(in_log).to_string());
    attach::create(subs, topic, name(), image, changed);
}

/// The first entry that is not known to be in the table.
pub(crate) fn backlog_from(subs: &Subscriptions, topic: &TopicState) -> Option<Position> {
    subs.floor_of(TABLE_SUBSCRIPTION)
        .map(|floor| topic.log.settle(floor))
        .filter(|floor| *floor < topic.log.end())
}

/// Asks for a copy if one is needed, and none is under way.
pub(super) fn finish_turn(subs: &mut Subscriptions, topic: &TopicState) {
    let Some(&TableCopy { since_ms: None, is_compared, .. }) = subs.table_copy.as_deref() else { return };
    if topic.closing || subs.by_name.get(TABLE_SUBSCRIPTION).is_none_or(|sub| sub.is_being_deleted) {
        return;
    }
    let since_ms = match backlog_from(subs, topic) {
        Some(floor) if !is_compared => topic.log.entry_time(floor).map(|it| it.ms),
        None if is_compared => return,
        _ => None,
    };
    if let Some(copy) = &mut subs.table_copy {
        copy.since_ms = Some(since_ms.unwrap_or(topic.wall_ms()));
        topic.context.table_copies.extend([(*topic.name).clone()]);
    }
}

pub(crate) fn snapshot(
    subs: &Subscriptions,
    topic: &TopicState,
    all: &[SubscriptionSnapshot],
) -> Option<TableSnapshot> {
    let copy = subs.table_copy.as_ref()?;
    let own = all.iter().find(|sub| sub.name.as_str() == TABLE_SUBSCRIPTION);
    let since_ms = copy.since_ms.filter(|_| own.is_some_and(|sub| sub.backlog > 0));
    Some(TableSnapshot {
        commit_interval_ms: topic.policies.table?.commit_interval_ms,
        lag: own.map(|sub| sub.backlog_messages).unwrap_or_default(),
        lag_ms: since_ms.map_or(0, |ms| topic.wall_ms().saturating_sub(ms)),
        error: copy.error.clone(),
    })
}
