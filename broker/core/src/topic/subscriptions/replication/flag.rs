//! Turns the replication of an existing subscription on and off.
//!
//! A cursor's own flag is fixed at its creation. A later value is stored as a reserved property, which overrides it.

use super::check_name;
use crate::error::TopicError;
use crate::reply::Reply;
use crate::topic::state::TopicState;
use crate::topic::subscriptions::Subscriptions;
use crate::topic::subscriptions::admin::not_found;
use crate::topic::subscriptions::expiry::IdleTime;
use crate::topic::subscriptions::subscription::Subscription;
use geminga_common::names::SubscriptionName;
use std::collections::BTreeMap;

/// Users never see this property.
const PROPERTY: &str = "geminga.replicated";

type Properties = BTreeMap<String, String>;

/// Removes the overriding value from a subscription's stored properties.
pub(in crate::topic) fn take_from(properties: &mut Properties) -> Option<bool> {
    properties.remove(PROPERTY)?.parse().ok()
}

/// Adds the overriding value to properties that are about to be stored.
pub(in crate::topic) fn added_to(mut properties: Properties, sub: &Subscription) -> Properties {
    if sub.replicated != sub.created_replicated {
        properties.insert(PROPERTY.to_owned(), sub.replicated.to_string());
    }
    properties
}

/// Answers once the change is durable.
pub(in crate::topic) fn set(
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
    let properties = added_to(sub.properties.clone(), sub);
    let cursors = subs.cursor_log();
    topic.spawn(format!("replication of {name}"), async move {
        reply.send(
            cursors.update_properties(cursor, properties).await.map_err(|error| TopicError::storage(&error)),
        );
    });
}
