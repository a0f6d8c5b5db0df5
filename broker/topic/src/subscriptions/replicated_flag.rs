//! Turns the replication of an existing subscription on and off.
//!
//! A cursor's own flag is fixed at its creation. A later value is stored as a reserved property, which overrides it.

use crate::state::TopicState;
use crate::subscriptions::reserved_names::{check_name, not_found};
use crate::subscriptions::subscription::idle_time::IdleTime;
use crate::subscriptions::subscription::replicated_property::with_replicated_flag;
use crate::subscriptions::table::Subscriptions;
use geminga_broker_rules::{Reply, TopicError};
use geminga_common::names::SubscriptionName;

/// Answers once the change is durable.
pub(crate) fn set(
    subs: &mut Subscriptions,
    topic: &TopicState,
    name: &SubscriptionName,
    is_on: bool,
    reply: Reply<()>,
) {
    if let Err(error) = check_name(name) {
        return reply.send(Err(error));
    }
    let Some(sub) = subs.by_name.get_mut(name) else { return reply.send(Err(not_found(name))) };
    let Some(cursor) = sub.cursor else {
        return reply
            .send(Err(TopicError::NotAllowed("only a durable subscription can be replicated".to_owned())));
    };
    sub.replicated = is_on;
    sub.idle = IdleTime::default();
    let properties = with_replicated_flag(sub.properties.clone(), sub);
    let cursors = subs.cursor_log();
    topic.spawn(format!("replication of {name}"), async move {
        reply.send(
            cursors.update_properties(cursor, properties).await.map_err(|error| TopicError::storage(&error)),
        );
    });
}
