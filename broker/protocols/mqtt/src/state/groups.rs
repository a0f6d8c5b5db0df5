//! Shared subscriptions. A group has one backlog, in the shard of its name; its members' sessions are in any shard.
//!
//! A connected member is a consumer of the group's work queue. The backlog is that queue's log, because a group's
//! messages are spread over all partitions and may be parked. The group ends with its last member.

use super::backlog::{Backlog, Fetched, Loaded, Position, Wanted};
use super::delayed::Delayed;
use super::rows::{self, Changes, GroupRow, Member, index_of};
use super::session::Signal;
use super::trie::Trie;
use crate::log::Stored;
use crate::packet::encode::Envelope;
use crate::packet::split_shared;
use crate::reason::Reason;
use geminga_broker_auth::mqtt_filter::matches;
use geminga_broker_queue::{self as work, Claim, ConsumerId, Demand, Need, Outcome, Queue, Receipt, Sink};
use roaring::RoaringTreemap;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

const MEMBERS_MAX: usize = 1000;
/// The most unacknowledged messages of a consumer.
const WINDOW_MAX: u16 = 32;
/// A consumer with this many unacknowledged bytes gets no further message.
const WINDOW_BYTES: i64 = 1 << 20;
/// An index of the work queue has the partition in this many low bits.
const PARTITION_BITS: u32 = 8;

struct Consumer {
    member: Member,
    signal: Arc<Signal>,
    unsent: Vec<(u32, Arc<Stored>)>,
}

impl Sink for Consumer {
    type Content = (u32, Arc<Stored>);

    fn deliver(&mut self, _: Receipt, message: Self::Content) {
        self.unsent.push(message);
        self.signal.work.notify_one();
    }
}

fn queue_index((partition, index): Position) -> u64 {
    index << PARTITION_BITS | u64::from(partition)
}

#[derive(Default)]
pub(crate) struct Group {
    pub(super) name: String,
    from: Vec<u64>,
    members: BTreeSet<Member>,
    queue: Queue<Consumer>,
    last_consumer: u64,
    /// The position, size and QoS of each message in `queue`.
    unacked: BTreeMap<u64, (Position, usize, u8)>,
    pub(super) backlog: Backlog,
    delayed: Delayed,
    pub(super) is_dirty: bool,
    offline_ms: Option<u64>,
}

pub(super) fn filter_of(name: &str) -> &str {
    split_shared(name).map_or(name, |(_, filter)| filter)
}

fn envelope_of(stored: &Stored) -> Envelope {
    Envelope { qos: stored.message.qos, ..Envelope::default() }
}

impl Group {
    fn find(&self, signal: &Arc<Signal>) -> Option<ConsumerId> {
        self.queue.consumers.iter().find(|(_, it)| Arc::ptr_eq(&it.signal, signal)).map(|(id, _)| id)
    }

    fn first_consumer(&self) -> Option<(ConsumerId, &Consumer)> {
        self.queue.consumers.iter().next()
    }

    fn dispatch(&mut self) {
        self.is_dirty = true;
        while self.queue.consumers.has_demand()
            && let Some(it) = self.delayed.pop_due(&mut self.backlog)
        {
            let index = queue_index(it.position());
            let bytes = it.stored.message.size();
            self.unacked.insert(index, (it.position(), bytes, it.envelope.qos));
            let attributes = work::Attributes::default();
            let content = (it.partition, it.stored);
            self.queue.insert(work::Message { index, attributes, key: None, bytes, content });
            // MQTT has no deadlines, and reads of the log are subject to the dispatch rates.
            let need = self.queue.advance(0, &mut |_| true);
            debug_assert_eq!(need, Need::Nothing);
        }
        // The row of the backlog stores the unacknowledged messages.
        self.queue.changes.clear();
        if (self.backlog.needs_fetch() || self.delayed.next_ms().is_some())
            && let Some((_, first)) = self.first_consumer()
        {
            first.signal.work.notify_one();
        }
    }

    /// Queues the delayed messages that are due. The first consumer gets the time at which it must call this again.
    pub(crate) fn release_due(&mut self, signal: &Arc<Signal>, now_ms: u64) -> Option<u64> {
        if self.delayed.release(&mut self.backlog, now_ms) {
            self.dispatch();
        }
        let next_ms = self.delayed.next_ms()?;
        Arc::ptr_eq(&self.first_consumer()?.1.signal, signal).then_some(next_ms)
    }

    /// The messages to send to a consumer, with their partitions. The first consumer also reads for the group.
    pub(crate) fn take(
        &mut self,
        signal: &Arc<Signal>,
    ) -> Option<(Vec<(u32, Arc<Stored>)>, Option<Vec<Wanted>>)> {
        let id = self.find(signal)?;
        let wanted = if self.first_consumer()?.0 == id { self.backlog.wanted() } else { None };
        Some((std::mem::take(&mut self.queue.consumers.get_mut(id)?.unsent), wanted))
    }

    pub(crate) fn fill(&mut self, signal: &Arc<Signal>, fetched: Vec<Fetched>) {
        if self.find(signal).is_some() {
            let filter = filter_of(&self.name);
            self.backlog.fill(fetched, |_, stored| {
                matches(filter, &stored.message.topic).then(|| envelope_of(stored))
            });
            self.dispatch();
        }
    }

    pub(super) fn list(&mut self, fetched: Fetched) {
        let filter = filter_of(&self.name);
        self.is_dirty = true;
        self.backlog.list(fetched, |_, it| it.message.qos > 0 && matches(filter, &it.message.topic));
    }

    /// Since when it has had no consumer. The time starts with the first call that finds none.
    pub(super) fn offline_since(&mut self, now_ms: u64, changes: &mut Changes) -> Option<u64> {
        if self.first_consumer().is_none() && self.offline_ms.is_none() {
            self.offline_ms = Some(now_ms);
            self.save(changes);
        }
        self.offline_ms
    }

    pub(crate) fn acknowledge(&mut self, signal: &Arc<Signal>, positions: &[Position]) {
        let Some(id) = self.find(signal) else { return };
        for index in positions.iter().copied().map(queue_index) {
            if self.queue.settle(index, Claim::Holder(id.0), Outcome::Ack)
                && let Some((_, bytes, _)) = self.unacked.remove(&index)
            {
                self.queue.consumers.credit(id, 1, bytes as i64);
            }
        }
        self.dispatch();
    }

    pub(crate) fn disconnect(&mut self, signal: &Arc<Signal>) {
        let Some(id) = self.find(signal) else { return };
        signal.work.notify_one();
        self.queue.consumers.remove(|other| other == id);
        for (index, _) in self.queue.held_by(id.0) {
            self.queue.forget(index);
            let Some((position, _, 1..)) = self.unacked.remove(&index) else { continue };
            // The loaded messages are newer, so they must wait for this one.
            self.backlog.unload();
            self.backlog.requeue(position);
        }
        if self.first_consumer().is_none() {
            self.backlog.disconnect();
            self.delayed.release_all(&mut self.backlog);
        }
        self.dispatch();
    }

    /// Whether a new member depends on the absent ones: the group may have ended, or may have no room.
    pub(crate) fn needs_member_check(&self) -> bool {
        self.first_consumer().is_none() || self.members.len() >= MEMBERS_MAX
    }

    /// The members that are not connected. Their subscriptions may have ended.
    pub(crate) fn absent_members(&self) -> Vec<Member> {
        let connected: BTreeSet<_> = self.queue.consumers.iter().map(|(_, it)| &it.member).collect();
        self.members.iter().filter(|member| !connected.contains(member)).cloned().collect()
    }

    /// The messages that have left the backlog, and may return to it.
    fn unacked(&self) -> impl Iterator<Item = Position> {
        self.unacked.values().map(|(position, ..)| *position).chain(self.delayed.positions())
    }

    fn save(&self, changes: &mut Changes) {
        changes.put(
            rows::GROUP,
            &self.name,
            &GroupRow {
                from: self.from.clone(),
                members: self.members.iter().cloned().collect(),
                offline_ms: self.offline_ms,
            },
        );
    }

    /// Adds a consumer, which replaces an earlier consumer of the same member.
    pub(super) fn join(
        &mut self,
        member: &Member,
        receive_max: u16,
        changes: &mut Changes,
    ) -> Result<Arc<Signal>, Reason> {
        Reason::QuotaExceeded.unless(self.members.len() < MEMBERS_MAX || self.members.contains(member))?;
        self.members.insert(member.clone());
        self.offline_ms = None;
        self.save(changes);
        let earlier =
            self.queue.consumers.iter().find(|(_, it)| it.member == *member).map(|(_, it)| it.signal.clone());
        let signal = Arc::<Signal>::default();
        let messages = WINDOW_MAX.min(receive_max).into();
        let consumer = Consumer { member: member.clone(), signal: signal.clone(), unsent: Vec::new() };
        self.last_consumer += 1;
        self.queue.consumers.add(
            (self.last_consumer, 0),
            Demand { messages, bytes: WINDOW_BYTES, ..Demand::default() },
            consumer,
        );
        match earlier {
            Some(earlier) => self.disconnect(&earlier),
            None => self.dispatch(),
        }
        Ok(signal)
    }
}

/// The groups of a shard, by their full filter.
#[derive(Default)]
pub(crate) struct Groups {
    pub(super) by_key: HashMap<u64, Group>,
    keys: HashMap<String, u64>,
    last_key: u64,
    trie: Trie<()>,
}

impl Groups {
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.keys.keys().cloned().collect()
    }

    pub(crate) fn named(&mut self, name: &str) -> Option<&mut Group> {
        self.by_key.get_mut(self.keys.get(name)?)
    }

    pub(super) fn get_or_insert(&mut self, name: &str, row: GroupRow) -> &mut Group {
        let key = *self.keys.entry(name.to_owned()).or_insert_with(|| {
            self.last_key += 1;
            self.trie.insert(filter_of(name), self.last_key, ());
            self.last_key
        });
        self.by_key.entry(key).or_insert_with(|| Group {
            name: name.to_owned(),
            from: row.from,
            offline_ms: row.offline_ms,
            members: row.members.into_iter().collect(),
            ..Group::default()
        })
    }

    /// Removes members whose subscriptions have ended.
    pub(crate) fn remove_members(&mut self, name: &str, ended: &[Member], changes: &mut Changes) {
        let Some(group) = self.named(name).filter(|_| !ended.is_empty()) else { return };
        for member in group.absent_members().iter().filter(|member| ended.contains(member)) {
            group.members.remove(member);
        }
        if !group.members.is_empty() {
            group.save(changes);
        } else if let Some(key) = self.keys.remove(name) {
            self.by_key.remove(&key);
            self.trie.remove(filter_of(name), key);
            changes.delete(rows::GROUP, name);
            changes.delete(rows::GROUP_BACKLOG, name);
        }
    }

    pub(super) fn offer(&mut self, partition: u32, messages: &[Arc<Stored>]) {
        if self.is_empty() {
            return;
        }
        let mut found = Vec::new();
        for stored in messages {
            self.trie.find(&stored.message.topic, &mut found);
            for (key, ()) in &found {
                if let Some(group) = self.by_key.get_mut(key)
                    && stored.index >= index_of(&group.from, partition)
                    && group.backlog.offer(Loaded {
                        partition,
                        stored: stored.clone(),
                        envelope: envelope_of(stored),
                    })
                {
                    group.dispatch();
                }
            }
        }
    }

    pub(super) fn backlogs(&self) -> impl Iterator<Item = &Backlog> {
        self.by_key.values().map(|group| &group.backlog)
    }

    pub(super) fn unacked(&self) -> impl Iterator<Item = Position> {
        self.by_key.values().flat_map(Group::unacked)
    }

    pub(super) fn drop_below(&mut self, floor: Position, parked: &RoaringTreemap) {
        for group in self.by_key.values_mut() {
            group.is_dirty |= group.backlog.drop_below(floor, parked);
            group.is_dirty |= group.delayed.drop_below(floor, parked);
        }
    }

    pub(super) fn save_backlogs(&mut self, changes: &mut Changes) {
        for group in self.by_key.values_mut().filter(|group| group.is_dirty) {
            group.is_dirty = false;
            changes.put(rows::GROUP_BACKLOG, &group.name, &group.backlog.to_row(group.unacked()));
        }
    }

    pub(super) fn clear(&mut self, changes: &mut Changes) {
        for group in std::mem::take(self).by_key.into_values() {
            group.queue.consumers.iter().for_each(|(_, consumer)| consumer.signal.work.notify_one());
            changes.delete(rows::GROUP, &group.name);
            changes.delete(rows::GROUP_BACKLOG, &group.name);
        }
    }
}
