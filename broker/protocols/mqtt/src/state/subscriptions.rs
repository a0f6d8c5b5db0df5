//! The subscriptions of one session, and how their options apply to a message.

use super::rows::{Subscription, index_of};
use crate::log::Stored;
use crate::message::Message;
use crate::names::matches;
use crate::packet::encode::Envelope;
use crate::packet::split_shared;
use crate::reason::Reason;
use std::sync::Arc;

/// The most weight in a session. It keeps the rows below their limit, and bounds the session's nodes in the trie.
const WEIGHT_MAX: usize = 192 << 10;
/// The most shared subscriptions of a session. Each needs a stream.
const SHARED_MAX: usize = 64;

impl Subscription {
    pub(crate) fn is_shared(&self) -> bool {
        split_shared(&self.filter).is_some()
    }

    /// Whether it receives a message that matches its filter.
    pub(super) fn accepts(&self, client_id: &str, partition: u32, stored: &Stored) -> bool {
        stored.index >= index_of(&self.from, partition)
            && !(self.no_local && stored.message.client_id == client_id)
    }

    fn weight(&self) -> usize {
        self.filter.len() + 32 + 8 * (self.from.len() + self.filter.split('/').count())
    }
}

/// Combines a session's matching subscriptions: it gets one copy, with the highest QoS and all identifiers.
pub(crate) fn envelope<'a>(
    message: &Message,
    matching: impl IntoIterator<Item = &'a Subscription>,
) -> Option<Envelope> {
    let mut combined = None;
    for subscription in matching {
        let envelope: &mut Envelope = combined.get_or_insert_default();
        envelope.qos = envelope.qos.max(message.qos.min(subscription.qos as u8));
        envelope.retain |= message.retain && subscription.retain_as_published;
        envelope.subscription_ids.extend((subscription.id != 0).then_some(subscription.id));
    }
    combined
}

#[derive(Default)]
pub(crate) struct Subscriptions {
    /// Sorted by filter.
    list: Vec<Arc<Subscription>>,
    weight: usize,
}

impl Subscriptions {
    fn search(&self, filter: &str) -> Result<usize, usize> {
        self.list.binary_search_by(|it| it.filter.as_str().cmp(filter))
    }

    pub(crate) fn get(&self, filter: &str) -> Option<&Subscription> {
        self.search(filter).ok().map(|at| &*self.list[at])
    }

    pub(crate) fn all(&self) -> &[Arc<Subscription>] {
        &self.list
    }

    pub(super) fn check_room(&self, new: &Subscription) -> Result<(), Reason> {
        Reason::QuotaExceeded.unless(self.weight + new.weight() <= WEIGHT_MAX)?;
        Reason::QuotaExceeded
            .unless(!new.is_shared() || self.list.iter().filter(|it| it.is_shared()).count() < SHARED_MAX)
    }

    pub(super) fn insert(&mut self, subscription: Arc<Subscription>) {
        self.weight += subscription.weight();
        match self.search(&subscription.filter) {
            Ok(at) => self.weight -= std::mem::replace(&mut self.list[at], subscription).weight(),
            Err(at) => self.list.insert(at, subscription),
        }
    }

    pub(super) fn remove(&mut self, filter: &str) -> bool {
        let Ok(at) = self.search(filter) else { return false };
        self.weight -= self.list.remove(at).weight();
        true
    }

    /// Matches a message that was read back from the log.
    pub(super) fn envelope(&self, client_id: &str, partition: u32, stored: &Stored) -> Option<Envelope> {
        let matching = self.list.iter().map(Arc::as_ref).filter(|it| {
            matches(&it.filter, &stored.message.topic)
                && !it.is_shared()
                && it.accepts(client_id, partition, stored)
        });
        envelope(&stored.message, matching)
    }
}
