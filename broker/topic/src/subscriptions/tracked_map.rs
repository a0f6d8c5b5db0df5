//! A topic's subscriptions by name, and which of them need attention in the current turn.
//!
//! A subscription becomes *active* when it is borrowed mutably or its timer expires, and all do when something
//! that they share changes. A turn visits only the active ones. Otherwise every acknowledgement would cost time
//! in proportion to the number of subscriptions.

use super::subscription::Subscription;
use geminga_common::clock::Mono;
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

#[derive(Default)]
struct Indexes {
    /// The active subscriptions. May also name removed ones.
    active: Vec<SubscriptionName>,
    timers: BTreeSet<(Mono, SubscriptionName)>,
    /// The floors of the durable subscriptions that are not in `active`, as of the end of the last turn.
    floors: BTreeSet<(Position, u64)>,
}

impl Indexes {
    fn activate(&mut self, sub: &mut Subscription) {
        if !std::mem::replace(&mut sub.tracking.is_listed, true) {
            self.active.push(sub.name.clone());
            self.set_floor(sub, None);
        }
    }

    fn set_floor(&mut self, sub: &mut Subscription, floor: Option<Position>) {
        reindex(&mut self.floors, &sub.incarnation, &mut sub.tracking.floor, floor);
    }

    fn set_timer(&mut self, sub: &mut Subscription, timer: Option<Mono>) {
        reindex(&mut self.timers, &sub.name, &mut sub.tracking.timer, timer);
    }
}

fn reindex<K: Ord + Copy, I: Ord + Clone>(
    index: &mut BTreeSet<(K, I)>,
    id: &I,
    key: &mut Option<K>,
    new: Option<K>,
) {
    if *key != new {
        if let Some(old) = std::mem::replace(key, new) {
            index.remove(&(old, id.clone()));
        }
        index.extend(new.map(|new| (new, id.clone())));
    }
}

fn durable_floor(sub: &Subscription) -> Option<Position> {
    sub.is_durable().then(|| sub.acks.floor())
}

#[derive(Default)]
pub(crate) struct TrackedMap {
    all: BTreeMap<SubscriptionName, Subscription>,
    indexes: Indexes,
    all_active: bool,
}

impl Deref for TrackedMap {
    type Target = BTreeMap<SubscriptionName, Subscription>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl TrackedMap {
    /// Replaces any subscription of the same name.
    pub(crate) fn insert(&mut self, mut sub: Subscription) -> &mut Subscription {
        self.remove(&sub.name);
        self.indexes.activate(&mut sub);
        self.all.entry(sub.name.clone()).or_insert(sub)
    }

    pub(super) fn remove(&mut self, name: &SubscriptionName) {
        if let Some(mut sub) = self.all.remove(name) {
            self.indexes.set_floor(&mut sub, None);
            self.indexes.set_timer(&mut sub, None);
        }
    }

    pub(crate) fn get_mut<Q: Ord + ?Sized>(&mut self, name: &Q) -> Option<&mut Subscription>
    where
        SubscriptionName: std::borrow::Borrow<Q>,
    {
        let sub = self.all.get_mut(name)?;
        if !self.all_active {
            self.indexes.activate(sub);
        }
        Some(sub)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Subscription> {
        self.activate_all();
        self.all.values_mut()
    }

    pub(super) fn activate_all(&mut self) {
        self.all_active = true;
    }

    pub(super) fn are_all_active(&self) -> bool {
        self.all_active
    }

    pub(super) fn activate_due(&mut self, now: Mono) {
        while self.next_timer().is_some_and(|at| at <= now) {
            if let Some(sub) = self.indexes.timers.pop_first().and_then(|(_, name)| self.all.get_mut(&name)) {
                sub.tracking.timer = None;
                self.indexes.activate(sub);
            }
        }
    }

    pub(super) fn for_each_active(&mut self, mut visit: impl FnMut(&mut Subscription)) {
        if self.all_active {
            return self.all.values_mut().for_each(visit);
        }
        for name in &self.indexes.active {
            self.all.get_mut(name).into_iter().for_each(&mut visit);
        }
    }

    /// Deactivates the subscriptions until their `deadline`.
    pub(super) fn end_turn(&mut self, deadline: impl Fn(&Subscription) -> Option<Mono>) {
        let Self { all, indexes, all_active } = self;
        let mut active = std::mem::take(&mut indexes.active);
        let mut deactivate = |sub: &mut Subscription| {
            sub.tracking.is_listed = false;
            indexes.set_floor(sub, durable_floor(sub));
            indexes.set_timer(sub, deadline(sub));
            // The cursor log's queue was full, so try again in the next turn.
            if !sub.writes.receipts.is_empty() {
                indexes.activate(sub);
            }
        };
        if std::mem::take(all_active) {
            all.values_mut().for_each(deactivate);
        } else {
            active.iter().for_each(|name| all.get_mut(name).into_iter().for_each(&mut deactivate));
        }
        // Keep the list's allocation.
        active.clear();
        active.append(&mut indexes.active);
        indexes.active = active;
    }

    pub(super) fn next_timer(&self) -> Option<Mono> {
        self.indexes.timers.first().map(|(at, _)| *at)
    }

    /// The lowest floor of the durable subscriptions.
    pub(super) fn lowest_floor(&self) -> Option<Position> {
        self.lowest_floor_besides(None)
    }

    /// The same without the subscription of this incarnation.
    pub(super) fn lowest_floor_besides(&self, excepted: Option<u64>) -> Option<Position> {
        let floor_of = |sub: &Subscription| durable_floor(sub).filter(|_| Some(sub.incarnation) != excepted);
        let scan = || self.all.values().filter_map(floor_of).min();
        if self.all_active {
            return scan();
        }
        let active = self.indexes.active.iter().filter_map(|name| floor_of(self.all.get(name)?));
        let inactive = self.indexes.floors.iter().find(|(_, incarnation)| Some(*incarnation) != excepted);
        let lowest = active.chain(inactive.map(|(floor, _)| *floor)).min();
        debug_assert_eq!(lowest, scan());
        lowest
    }
}
