//! Where new subscriptions start, and the placeholder that keeps messages for the first one.

use crate::handle::TopicHandle;
use crate::handles::subscription::SubscriptionHandle;
use crate::request::Keep;
use crate::state::TopicState;
use crate::subscriptions::placeholder;
use crate::subscriptions::unclaimed::{COMPLETE_PROPERTY, UNCLAIMED_SUBSCRIPTION};
use crate::subscriptions::{Subscriptions, admin, attach};
use geminga_broker_rules::TopicError;
use geminga_broker_storage::cursor::{CursorImage, LOST_CURSORS};
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Where a new subscription starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Start {
    /// At the first stored message. The subscription replaces [`UNCLAIMED_SUBSCRIPTION`].
    Earliest,
    /// In the place of [`UNCLAIMED_SUBSCRIPTION`] if that exists, otherwise after the last message.
    Unclaimed,
}

impl TopicHandle {
    /// Gives access to a subscription, which need not exist.
    pub fn subscription(&self, name: SubscriptionName) -> SubscriptionHandle {
        SubscriptionHandle { handle: self.clone(), name, properties: BTreeMap::new() }
    }

    /// Creates [`UNCLAIMED_SUBSCRIPTION`] unless the topic has a subscription. Readers and replicators do not count.
    pub async fn keep_unclaimed(&self) -> Result<(), TopicError> {
        self.with_subscriptions(|subs, topic, reply| {
            if placeholder::has_subscription(subs) || placeholder::is_kept(subs, topic, Keep::UntilClaimed) {
                return reply.send(Ok(()));
            }
            placeholder::keep(subs, topic, Keep::UntilClaimed, reply);
        })
        .await
    }

    /// Deletes the placeholder once another subscription exists.
    pub async fn claim(&self) -> Result<(), TopicError> {
        let name = UNCLAIMED_SUBSCRIPTION.clone();
        match self
            .with_subscriptions(|subs, topic, reply| admin::delete(subs, topic, name, true, reply))
            .await
        {
            Err(TopicError::SubscriptionNotFound(_)) => Ok(()),
            result => result,
        }
    }

    /// The position at which a new subscription would start.
    pub async fn position_of(&self, start: Start) -> Result<Position, TopicError> {
        self.with_subscriptions(move |subs, topic, reply| {
            reply.send(Ok(new_cursor(subs, topic, start).acked.floor))
        })
        .await
    }
}

pub(super) fn new_cursor(subs: &Subscriptions, topic: &TopicState, start: Start) -> CursorImage {
    let placeholder = subs.get(&UNCLAIMED_SUBSCRIPTION);
    let (position, predecessor) = match start {
        Start::Earliest => (
            topic.log.first_position(),
            placeholder.filter(|it| it.properties.contains_key(COMPLETE_PROPERTY)),
        ),
        Start::Unclaimed => (topic.log.end(), placeholder),
    };
    let mut image = attach::new_cursor(topic, position);
    // If this cursor was among the lost ones, a later start would skip its backlog.
    if let Some(predecessor) = subs.by_name.get(LOST_CURSORS).or(predecessor) {
        image.acked = predecessor.acks.acked().clone();
    }
    image
}
