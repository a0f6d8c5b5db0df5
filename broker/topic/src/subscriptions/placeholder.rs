//! Creates the [placeholder subscription](super::unclaimed) where no other keeps a message, and extends its life.

use super::subscription::Subscription;
use super::table::Subscriptions;
use super::unclaimed::{COMPLETE_PROPERTY, END_PROPERTY, RELEASED_PROPERTY, UNCLAIMED_SUBSCRIPTION, end_ms};
use super::{admin, attach};
use crate::request::{Keep, REDRIVE_PROPERTY};
use crate::state::TopicState;
use geminga_broker_catalog::reserved::{LEASE_CONSUMER, is_copying};
use geminga_broker_rules::{Reply, TopicError};
use geminga_common::names::SubscriptionName;
use std::collections::BTreeMap;

const WEEK_SECS: u64 = 7 * 24 * 3600;
/// New messages move the placeholder's end at most this often.
const RENEWAL_MS: u64 = 60_000;

/// Whether the topic has a subscription besides the placeholder. Readers and replicators do not count.
pub(crate) fn has_subscription(subs: &Subscriptions) -> bool {
    let is_other = |name: &SubscriptionName| *name != *UNCLAIMED_SUBSCRIPTION && !is_copying(name.as_str());
    let counts = |sub: &Subscription| {
        (sub.is_durable() && is_other(&sub.name))
            || sub.consumers.values().any(|consumer| consumer.spec.name == LEASE_CONSUMER)
    };
    subs.iter().any(counts) || subs.creating.keys().any(is_other)
}

/// Whether the placeholder exists, and keeps a new message for long enough.
pub(crate) fn is_kept(subs: &Subscriptions, topic: &TopicState, keep: Keep) -> bool {
    let Some(sub) = subs.get(&UNCLAIMED_SUBSCRIPTION).filter(|sub| !sub.is_being_deleted) else {
        return false;
    };
    let end_ms = end_ms(&sub.name, &sub.properties);
    match keep {
        Keep::ForAWeek => {
            end_ms.is_none_or(|end_ms| end_ms + RENEWAL_MS >= topic.wall_ms() + WEEK_SECS * 1000)
        }
        Keep::UntilClaimed => end_ms.is_none(),
        Keep::DeadLetters => end_ms.is_none() && sub.properties.contains_key(REDRIVE_PROPERTY),
    }
}

fn set_lifetime(properties: &mut BTreeMap<String, String>, keep: Keep, now_ms: u64) {
    properties.remove(END_PROPERTY);
    match keep {
        Keep::ForAWeek => {
            _ = properties.insert(END_PROPERTY.to_owned(), (now_ms + WEEK_SECS * 1000).to_string())
        }
        Keep::UntilClaimed => {}
        Keep::DeadLetters => _ = properties.insert(REDRIVE_PROPERTY.to_owned(), "true".to_owned()),
    }
}

/// Creates the placeholder at the end of the topic, or extends its life. Answers once that is durable.
pub(crate) fn keep(subs: &mut Subscriptions, topic: &mut TopicState, keep: Keep, reply: Reply<()>) {
    let name = UNCLAIMED_SUBSCRIPTION.clone();
    let Some(sub) = subs.get(&name) else {
        let mut image = attach::new_cursor(topic, topic.log.end());
        image.properties.insert(RELEASED_PROPERTY.to_owned(), "true".to_owned());
        if topic.log.clamp(topic.log.first_position()) >= topic.log.end() {
            image.properties.insert(COMPLETE_PROPERTY.to_owned(), "true".to_owned());
        }
        set_lifetime(&mut image.properties, keep, topic.wall_ms());
        return attach::create(subs, topic, name, image, reply);
    };
    if sub.is_being_deleted {
        return reply.send(Err(TopicError::NotReady));
    }
    let mut properties = sub.properties.clone();
    set_lifetime(&mut properties, keep, topic.wall_ms());
    if keep == Keep::ForAWeek {
        // Otherwise a message a day would keep all messages for ever.
        admin::expire_by_age(subs, topic, name.clone(), WEEK_SECS, Reply::new(drop));
    }
    admin::set_properties(subs, topic, name, properties, reply);
}
