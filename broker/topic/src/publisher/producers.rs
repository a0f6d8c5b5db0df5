//! The producers of a topic: unique names, access modes and the topic epoch. This is a pure state machine.
//!
//! The rules are Pulsar's:
//! - One producer holds a name. The same producer on the same connection replaces itself with a higher
//!   producer epoch. Any other client gets the name only if a probe shows that the holder is dead.
//! - `Shared` is refused as busy while an exclusive producer is connected or waiting. `Exclusive` is fenced if any
//!   producer is. `WaitForExclusive` queues. `ExclusiveWithFencing` closes all others, including those that wait.
//! - Each new exclusive producer raises the topic epoch. A returning one names the last epoch that it knows: it keeps
//!   that epoch if no other producer has had exclusive access since, and is fenced otherwise.
//! - While an epoch is being stored, its producer already counts as exclusive.

use super::keeping::Keeping;
use crate::access_mode::AccessMode;
use crate::context::Now;
use crate::request::{Admitted, ProducerKey, ProducerSpec};
use geminga_broker_catalog::clusters::is_replicator;
use geminga_broker_rules::meter::Meter;
use geminga_broker_rules::{Client, Reply, TopicError};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// A producer that may publish.
pub(super) struct Producer {
    pub(super) spec: Box<ProducerSpec>,
    pub(super) name: Arc<str>,
    /// The number of unanswered sends.
    pub(super) pending: usize,
    /// A send was rejected, and the producer is closed once that is answered. Its later sends are dropped.
    pub(super) stopped: bool,
    /// Set if the broker closes the producer, for this reason, once all its sends are answered. Its later
    /// sends are dropped.
    pub(super) draining: Option<TopicError>,
    /// The client's requests to close the producer. They are answered after all its sends.
    pub(super) close_replies: Vec<Reply<()>>,
    /// Counters and rates of the producer's messages, bytes and chunks.
    pub(super) traffic: Meter<3>,
    pub(super) connected_ms: u64,
    pub(super) keeping: Keeping,
}

impl Producer {
    pub(super) fn may_send(&self) -> bool {
        !self.stopped && self.draining.is_none()
    }
}

#[derive(Default)]
pub(super) struct Producers {
    members: BTreeMap<ProducerKey, Producer>,
    waiting: VecDeque<(ProducerKey, Box<ProducerSpec>)>,
    exclusive: Option<ProducerKey>,
    /// Topic epochs that are being written to the metadata store, each with the producer that gets exclusive
    /// access under it and that producer's name.
    storing: BTreeMap<u64, (Claimant, String)>,
    topic_epoch: Option<u64>,
    next_key: u64,
}

/// The producer that gets exclusive access once a new topic epoch is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Claimant {
    New,
    FromQueue(ProducerKey),
    Removed,
}

/// Whether and how a new producer is admitted to the topic.
pub(super) enum Verdict {
    /// The producer may publish, or has joined the queue for exclusive access.
    Admitted(Admitted),
    /// Store this topic epoch, then call [`Producers::epoch_stored`] and [`Producers::make_exclusive`].
    Exclusive(Box<ProducerSpec>, u64),
    NameHeld(Arc<dyn Client>),
    /// An exclusive producer is connected or waiting.
    Busy,
    /// The producer's topic epoch is outdated, or it wants exclusive access and the topic is in use.
    Fenced,
    /// A topic epoch is being stored to give exclusive access to a producer of the same name.
    RetryLater,
}

impl Producers {
    pub(super) fn new(topic_epoch: Option<u64>) -> Self {
        Self { topic_epoch, ..Self::default() }
    }

    /// The producers that may publish.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Producer> {
        self.members.values()
    }

    /// Those that are not replicators of other clusters.
    pub(super) fn local(&self) -> impl Iterator<Item = &Producer> {
        self.iter().filter(|producer| !is_replicator(&producer.name))
    }

    /// The number of producers that may publish.
    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    /// The number of producers that wait for exclusive access.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn get(&self, key: ProducerKey) -> Option<&Producer> {
        self.members.get(&key)
    }

    pub(super) fn get_mut(&mut self, key: ProducerKey) -> Option<&mut Producer> {
        self.members.get_mut(&key)
    }

    /// The epoch of the latest exclusive producer.
    pub(super) fn topic_epoch(&self) -> Option<u64> {
        self.topic_epoch
    }

    pub(super) fn admit(&mut self, spec: Box<ProducerSpec>, now: Now) -> Verdict {
        if let (Some(known), Some(current)) = (spec.topic_epoch, self.topic_epoch)
            && known < current
            && spec.mode != AccessMode::Shared
        {
            return Verdict::Fenced;
        }
        if let Some((key, holder)) = self.members.iter().find(|(_, p)| p.spec.name == spec.name) {
            let same = holder.spec.client.id() == spec.client.id() && holder.spec.id == spec.id;
            if !(same && spec.epoch > holder.spec.epoch) {
                return Verdict::NameHeld(holder.spec.client.clone());
            }
            let key = *key;
            self.members.remove(&key);
            self.exclusive = self.exclusive.filter(|exclusive| *exclusive != key);
        }
        if self.storing.values().any(|(_, name)| *name == spec.name) {
            return Verdict::RetryLater;
        }
        let is_contended = self.exclusive.is_some() || !self.storing.is_empty() || !self.waiting.is_empty();
        let is_unused = self.is_free() && self.waiting.is_empty();
        match spec.mode {
            AccessMode::Shared if is_contended => Verdict::Busy,
            AccessMode::Shared => {
                let key = self.new_key();
                Verdict::Admitted(self.insert(key, spec, now))
            }
            AccessMode::Exclusive | AccessMode::WaitForExclusive if is_unused => self.claim(spec),
            AccessMode::Exclusive => Verdict::Fenced,
            AccessMode::WaitForExclusive => {
                let key = self.new_key();
                let name = spec.name.clone();
                self.waiting.push_back((key, spec));
                Verdict::Admitted(Admitted {
                    key,
                    name,
                    topic_epoch: None,
                    last_sequence_id: None,
                    ready: false,
                })
            }
            AccessMode::ExclusiveWithFencing => self.claim(spec),
        }
    }

    /// Removes all producers, including those that wait.
    pub(super) fn evict_all(&mut self) -> Vec<ProducerSpec> {
        self.exclusive = None;
        let members = std::mem::take(&mut self.members).into_values().map(|producer| *producer.spec);
        members.chain(self.waiting.drain(..).map(|(_, spec)| *spec)).collect()
    }

    /// Marks producers with pending sends to be closed after their last receipt, and removes all others,
    /// including those that wait. The storage quota spares movers.
    pub(super) fn drain(&mut self, reason: &TopicError) -> Vec<ProducerSpec> {
        let is_spared = |spec: &ProducerSpec| spec.is_mover && matches!(reason, TopicError::TenantLimit(_));
        let idle =
            self.members.extract_if(.., |_, producer| producer.pending == 0 && !is_spared(&producer.spec));
        let waiting = self.waiting.drain(..).map(|(_, spec)| *spec);
        let removed = idle.map(|(_, producer)| *producer.spec).chain(waiting).collect();
        self.members
            .values_mut()
            .filter(|producer| !is_spared(&producer.spec))
            .for_each(|producer| producer.draining = Some(reason.clone()));
        self.exclusive = self.exclusive.filter(|key| self.members.contains_key(key));
        removed
    }

    /// Gives exclusive access to a producer whose epoch is stored.
    pub(super) fn make_exclusive(
        &mut self,
        waited_as: Option<ProducerKey>,
        spec: Box<ProducerSpec>,
        epoch: u64,
        now: Now,
    ) -> Admitted {
        let key = waited_as.unwrap_or_else(|| self.new_key());
        self.exclusive = Some(key);
        self.topic_epoch = Some(epoch);
        self.insert(key, spec, now)
    }

    /// Removes a producer. Call [`Self::next_exclusive`] afterwards.
    pub(super) fn remove(&mut self, key: ProducerKey) {
        self.waiting.retain(|(waiting, _)| *waiting != key);
        self.members.remove(&key);
        self.exclusive = self.exclusive.filter(|exclusive| *exclusive != key);
        for (claimant, _) in self.storing.values_mut() {
            if *claimant == Claimant::FromQueue(key) {
                *claimant = Claimant::Removed;
            }
        }
        if self.members.is_empty() {
            // An empty `BTreeMap` keeps its root node allocated, so replace it.
            self.members = BTreeMap::new();
        }
    }

    /// If no producer uses the topic, takes the first one that waits for exclusive access, and returns it
    /// with the topic epoch to store.
    pub(super) fn next_exclusive(&mut self) -> Option<(ProducerKey, Box<ProducerSpec>, u64)> {
        let (key, spec) = if self.is_free() { self.waiting.pop_front()? } else { return None };
        let epoch = self.next_epoch();
        self.storing.insert(epoch, (Claimant::FromQueue(key), spec.name.clone()));
        Some((key, spec, epoch))
    }

    /// Records that storing a topic epoch has succeeded or failed. Returns `false` if the producer that it
    /// was stored for was removed before the write finished.
    pub(super) fn epoch_stored(&mut self, epoch: u64) -> bool {
        self.storing.remove(&epoch).is_none_or(|(claimant, _)| claimant != Claimant::Removed)
    }

    fn is_free(&self) -> bool {
        self.members.is_empty() && self.storing.is_empty()
    }

    fn next_epoch(&self) -> u64 {
        let last = self.storing.keys().next_back().copied().max(self.topic_epoch);
        // Saturate, because a client can send any epoch, including `u64::MAX`.
        last.map_or(0, |epoch| epoch.saturating_add(1))
    }

    /// Chooses the topic epoch for an exclusive producer. A returning producer keeps its own unless another
    /// is being stored. That is safe: it was not fenced, so its epoch is the latest or comes from a deleted
    /// topic of the same name.
    fn claim(&mut self, spec: Box<ProducerSpec>) -> Verdict {
        let own = spec.topic_epoch.filter(|_| self.storing.is_empty());
        let epoch = own.unwrap_or_else(|| self.next_epoch());
        self.storing.insert(epoch, (Claimant::New, spec.name.clone()));
        Verdict::Exclusive(spec, epoch)
    }

    fn insert(&mut self, key: ProducerKey, spec: Box<ProducerSpec>, now: Now) -> Admitted {
        let name = spec.name.clone();
        let producer = Producer {
            name: name.as_str().into(),
            spec,
            pending: 0,
            stopped: false,
            draining: None,
            close_replies: Vec::new(),
            traffic: Meter::new(now.mono),
            connected_ms: now.wall_ms,
            keeping: Keeping::default(),
        };
        self.members.insert(key, producer);
        Admitted { key, name, topic_epoch: self.topic_epoch, last_sequence_id: None, ready: true }
    }

    fn new_key(&mut self) -> ProducerKey {
        self.next_key += 1;
        ProducerKey(self.next_key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Recorder;
    use geminga_common::clock::Mono;

    const NOW: Now = Now { mono: Mono::ZERO, wall_ms: 0 };

    fn spec(name: &str, mode: AccessMode) -> Box<ProducerSpec> {
        Box::new(ProducerSpec { name: name.to_owned(), mode, ..Recorder::new().producer_spec() })
    }

    fn enqueue(producers: &mut Producers, name: &str) -> ProducerKey {
        match producers.admit(spec(name, AccessMode::WaitForExclusive), NOW) {
            Verdict::Admitted(Admitted { key, ready: false, .. }) => key,
            _ => panic!("{name} does not wait"),
        }
    }

    /// Connects and disconnects an exclusive producer. Returns its epoch, or `None` if it is fenced.
    fn epoch_of(producers: &mut Producers, name: &str, mode: AccessMode, known: Option<u64>) -> Option<u64> {
        match producers.admit(Box::new(ProducerSpec { topic_epoch: known, ..*spec(name, mode) }), NOW) {
            Verdict::Exclusive(spec, epoch) => {
                assert!(producers.epoch_stored(epoch));
                let admitted = producers.make_exclusive(None, spec, epoch, NOW);
                producers.remove(admitted.key);
                admitted.topic_epoch
            }
            Verdict::Fenced => None,
            _ => panic!("{name} is neither admitted nor fenced"),
        }
    }

    /// Apache Pulsar 4.2.4 gives the same answers.
    #[test]
    fn a_returning_producer_keeps_its_epoch_unless_another_had_exclusive_access() {
        for mode in [AccessMode::Exclusive, AccessMode::WaitForExclusive, AccessMode::ExclusiveWithFencing] {
            let mut producers = Producers::default();
            let mut epoch = |name, known| epoch_of(&mut producers, name, mode, known);
            assert_eq!(epoch("a", None), Some(0));
            assert_eq!(epoch("a", Some(0)), Some(0), "a returns, {mode:?}");
            assert_eq!(epoch("b", None), Some(1));
            assert_eq!(epoch("a", Some(0)), None, "b had access, {mode:?}");
            assert_eq!(epoch("b", Some(7)), Some(7), "the epoch of a deleted topic, {mode:?}");
            assert_eq!(epoch("c", None), Some(8));
            // A shared producer is never fenced by its epoch, but learns the current one.
            let shared = Box::new(ProducerSpec { topic_epoch: Some(0), ..*spec("d", AccessMode::Shared) });
            let Verdict::Admitted(admitted) = producers.admit(shared, NOW) else {
                panic!("the topic is free")
            };
            assert_eq!((admitted.ready, admitted.topic_epoch), (true, Some(8)));
        }
    }

    /// A leader and its standbys reconnect together, and then leave one after the other.
    #[test]
    fn a_producer_counts_as_exclusive_while_its_epoch_is_being_stored() {
        let mut producers = Producers::default();
        let first = producers.admit(spec("a", AccessMode::WaitForExclusive), NOW);
        let Verdict::Exclusive(a, 0) = first else { panic!("the topic is free") };
        let b = enqueue(&mut producers, "b");
        let c = enqueue(&mut producers, "c");
        assert!(matches!(producers.admit(spec("d", AccessMode::Shared), NOW), Verdict::Busy));
        assert!(matches!(producers.admit(spec("e", AccessMode::Exclusive), NOW), Verdict::Fenced));
        assert!(matches!(producers.admit(spec("a", AccessMode::WaitForExclusive), NOW), Verdict::RetryLater));
        assert!(producers.next_exclusive().is_none(), "a is not admitted yet");
        assert!(producers.epoch_stored(0));
        let a = producers.make_exclusive(None, a, 0, NOW);
        // The next producer leaves while its epoch is being stored, and the one behind it takes over.
        producers.remove(a.key);
        let (next, _, epoch) = producers.next_exclusive().expect("b is next");
        assert_eq!((next, epoch), (b, 1));
        producers.remove(b);
        assert!(producers.next_exclusive().is_none(), "one at a time");
        assert!(!producers.epoch_stored(1), "b has left");
        let (next, spec, epoch) = producers.next_exclusive().expect("c is next");
        assert_eq!((next, epoch), (c, 1));
        assert!(producers.epoch_stored(1));
        let admitted = producers.make_exclusive(Some(c), spec, 1, NOW);
        assert_eq!((admitted.key, admitted.topic_epoch), (c, Some(1)));
    }
}
