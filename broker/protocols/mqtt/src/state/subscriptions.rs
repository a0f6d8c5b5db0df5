//! The subscriptions of one session, and how their options apply to a message.

use super::rows::{Changes, SUBSCRIPTION, Subscription, index_of};
use crate::log::Stored;
use crate::message::Message;
use crate::packet::encode::Envelope;
use crate::packet::split_shared;
use crate::reason::Reason;
use geminga_broker_auth::mqtt_filter::matches;
use std::sync::Arc;

/// The most weight in a session. It bounds the session's nodes in the trie.
const WEIGHT_MAX: usize = 2 << 20;
/// The most weight of the subscriptions that share the session's row.
const ONE_ROW_WEIGHT_MAX: usize = 192 << 10;
/// From this weight on, new subscriptions get their own rows.
const LARGE_WEIGHT: usize = 8 << 10;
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
    /// The filters whose own rows must be written or deleted.
    pub(super) unsaved: Vec<String>,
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

    pub(crate) fn is_large(&self) -> bool {
        self.weight >= LARGE_WEIGHT
    }

    pub(super) fn check_room(&self, new: &Subscription) -> Result<(), Reason> {
        let max = if new.has_own_row { WEIGHT_MAX } else { ONE_ROW_WEIGHT_MAX };
        Reason::QuotaExceeded.unless(self.weight + new.weight() <= max)?;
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
        let removed = self.list.remove(at);
        self.weight -= removed.weight();
        self.unsaved.extend(removed.has_own_row.then(|| filter.to_owned()));
        true
    }

    pub(super) fn save_own_rows(&mut self, client_id: &str, changes: &mut Changes) {
        for filter in std::mem::take(&mut self.unsaved) {
            let name = format!("{client_id}\0{filter}");
            match self.get(&filter).filter(|it| it.has_own_row) {
                Some(subscription) => changes.put(SUBSCRIPTION, &name, subscription),
                None => changes.delete(SUBSCRIPTION, &name),
            }
        }
    }

    pub(super) fn delete_own_rows(mut self, client_id: &str, changes: &mut Changes) {
        self.unsaved.extend(self.list.drain(..).filter(|it| it.has_own_row).map(|it| it.filter.clone()));
        self.save_own_rows(client_id, changes);
    }

    /// The subscriptions that agree with a topic name up to their first wildcard.
    fn candidates<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Subscription> {
        let parents = name.match_indices('/').map(|(at, _)| &name[..=at]).chain([""]);
        let prefixes = parents.flat_map(|parent| [(parent, "#"), (parent, "+")]).chain([(name, "/#")]);
        let with_wildcard = prefixes.flat_map(move |(parent, wildcard)| {
            let first =
                self.list.partition_point(|it| it.filter.bytes().lt(parent.bytes().chain(wildcard.bytes())));
            let rest = self.list[first..].iter().map(Arc::as_ref);
            rest.take_while(move |it| {
                it.filter.strip_prefix(parent).is_some_and(|it| it.starts_with(wildcard))
            })
        });
        with_wildcard.chain(self.get(name))
    }

    /// Matches a message that was read back from the log.
    pub(super) fn envelope(&self, client_id: &str, partition: u32, stored: &Stored) -> Option<Envelope> {
        let matching = self.candidates(&stored.message.topic).filter(|it| {
            matches(&it.filter, &stored.message.topic)
                && !it.is_shared()
                && it.accepts(client_id, partition, stored)
        });
        envelope(&stored.message, matching)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::is_valid_filter;
    use geminga_common::rng::Rng;

    #[test]
    fn the_candidates_include_each_matching_filter_once() {
        let mut rng = Rng::seeded(1);
        let mut all = Subscriptions::default();
        let mut path = |kinds| {
            let levels =
                (0..=rng.below(4)).map(|_| ["a", "a!", "$b", "", "+", "#"][rng.below(kinds) as usize]);
            levels.collect::<Vec<_>>().join("/")
        };
        for filter in (0..600).map(|_| path(6)).filter(|it| is_valid_filter(it)) {
            all.insert(Arc::new(Subscription { filter, ..Subscription::default() }));
        }
        for name in (0..300).map(|_| path(4)) {
            let mut found: Vec<_> = all.candidates(&name).filter(|it| matches(&it.filter, &name)).collect();
            found.sort_by_key(|it| &it.filter);
            assert!(
                all.list.iter().map(Arc::as_ref).filter(|it| matches(&it.filter, &name)).eq(found),
                "{name}"
            );
        }
    }

    #[test]
    fn an_own_row_matches_its_golden_bytes_and_ends_with_its_session() {
        let mut all = Subscriptions::default();
        let mut changes = Changes::default();
        all.insert(Arc::new(Subscription {
            filter: "f".into(),
            has_own_row: true,
            ..Subscription::default()
        }));
        all.unsaved.push("f".into());
        all.save_own_rows("c", &mut changes);
        all.delete_own_rows("c", &mut changes);
        assert_eq!(
            changes.0,
            [("sc\0f".into(), Some("\x01\x0a\x01f\x40\x01".into())), ("sc\0f".into(), None)]
        );
    }
}
