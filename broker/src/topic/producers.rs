//! Who may publish: names, access modes, the exclusive term. Pure: the owner task acts on the answers.
//!
//! Rules (`pulsar-map` 1.9, `pulsar-observed` 2 and 10):
//! - A name is held by one producer. The same producer of the same connection with a higher epoch replaces itself; anyone else
//!   waits for the holder's liveness to be probed.
//! - *Shared* meets an exclusive producer, or one waiting to be: busy. *Exclusive* meets anyone: fenced. *WaitForExclusive* queues.
//!   *ExclusiveWithFencing* throws everyone out, also those who wait.
//! - Each exclusive term raises the topic epoch, of which every producer is told. Who comes back for an exclusive term names the epoch that
//!   it was told last: if nobody had a term since, it goes on with its own; if somebody had, it is fenced. While a term's epoch is being
//!   stored the term has begun for everybody else: who comes then meets an exclusive producer.

use super::ProducerKey;
use super::messages::{AccessMode, AddProducer, Admitted};
use super::meter::Meter;
use super::peer::Peer;
use geminga_common::clock::Mono;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// A producer that may publish.
pub(super) struct Producer {
    /// What it came with.
    pub(super) spec: Box<AddProducer>,
    /// Sends not decided yet.
    pub(super) pending: usize,
    /// A send was rejected, and the producer is closed once that is answered. Its later sends are dropped.
    pub(super) stopped: bool,
    /// The broker closes it, for this reason, once nothing is pending. Its later sends are dropped.
    pub(super) draining: Option<super::TopicError>,
    /// Closed by its client; gone once nothing is pending.
    pub(super) closing: Vec<super::Reply<()>>,
    /// Figures for stats.
    pub(super) figures: Figures,
}

impl Producer {
    /// Whether its sends are stored.
    pub(super) fn may_send(&self) -> bool {
        !self.stopped && self.draining.is_none()
    }
}

/// What a producer has sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Figures {
    /// Messages, bytes and chunks.
    pub(super) traffic: Meter<3>,
    /// When it connected, ms since 1970.
    pub(super) connected_ms: u64,
}

/// The time by both clocks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Now {
    /// For intervals.
    pub(super) mono: Mono,
    /// For people, ms since 1970.
    pub(super) wall_ms: u64,
}

/// The producers of a topic.
#[derive(Default)]
pub(super) struct Producers {
    members: BTreeMap<ProducerKey, Producer>,
    waiting: VecDeque<(ProducerKey, Box<AddProducer>)>,
    exclusive: Option<ProducerKey>,
    /// Terms whose epoch is being stored, by that epoch, with the producer's name.
    coming: BTreeMap<u64, (Coming, String)>,
    topic_epoch: Option<u64>,
    next_key: u64,
}

/// Whose an exclusive term will be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Coming {
    Newcomer,
    Waited(ProducerKey),
    Left,
}

/// What admission says.
pub(super) enum Verdict {
    /// In, publishing at once.
    In(ProducerKey),
    /// In, once the topic epoch is stored: then call [`Producers::stored`] and [`Producers::begin_term`].
    Exclusive(Box<AddProducer>, u64),
    /// In the queue.
    Waits(ProducerKey),
    /// The name is held by this one.
    Held(Arc<Peer>, String),
    /// Someone shares or owns the topic.
    Busy,
    /// Older than the exclusive term, or someone is there already.
    Fenced,
    /// Its own former self is on the way in: to be asked again.
    NotYet,
}

impl Producers {
    /// No producers; `topic_epoch` as stored.
    pub(super) fn new(topic_epoch: Option<u64>) -> Self {
        Self { topic_epoch, ..Self::default() }
    }

    /// Producers that publish.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&ProducerKey, &Producer)> {
        self.members.iter()
    }

    /// How many there are, waiting ones left out.
    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    /// The name of a waiting producer.
    pub(super) fn waiting_name(&self, key: ProducerKey) -> String {
        self.waiting.iter().find(|(k, _)| *k == key).map(|(_, spec)| spec.name.clone()).unwrap_or_default()
    }

    /// How many wait for an exclusive term.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// One of them.
    pub(super) fn get_mut(&mut self, key: ProducerKey) -> Option<&mut Producer> {
        self.members.get_mut(&key)
    }

    /// The epoch of the latest exclusive term.
    pub(super) fn topic_epoch(&self) -> Option<u64> {
        self.topic_epoch
    }

    /// Decides on a newcomer.
    pub(super) fn admit(&mut self, spec: Box<AddProducer>, now: Now) -> Verdict {
        if let (Some(believed), Some(current)) = (spec.topic_epoch, self.topic_epoch)
            && believed < current
            && spec.mode != AccessMode::Shared
        {
            return Verdict::Fenced;
        }
        if let Some((key, holder)) = self.members.iter().find(|(_, p)| p.spec.name == spec.name) {
            let same = holder.spec.peer.id == spec.peer.id && holder.spec.id == spec.id;
            if !(same && spec.epoch > holder.spec.epoch) {
                return Verdict::Held(holder.spec.peer.clone(), spec.name.clone());
            }
            let key = *key;
            self.members.remove(&key);
            if self.exclusive == Some(key) {
                self.exclusive = None;
            }
        }
        if self.coming.values().any(|(_, name)| *name == spec.name) {
            return Verdict::NotYet;
        }
        match spec.mode {
            AccessMode::Shared
                if self.exclusive.is_some() || !self.coming.is_empty() || !self.waiting.is_empty() =>
            {
                Verdict::Busy
            }
            AccessMode::Shared => {
                let key = self.key();
                self.insert(key, spec, now);
                Verdict::In(key)
            }
            AccessMode::Exclusive if self.is_free() && self.waiting.is_empty() => self.term(spec),
            AccessMode::Exclusive => Verdict::Fenced,
            AccessMode::WaitForExclusive if self.is_free() && self.waiting.is_empty() => self.term(spec),
            AccessMode::WaitForExclusive => {
                let key = self.key();
                self.waiting.push_back((key, spec));
                Verdict::Waits(key)
            }
            AccessMode::ExclusiveWithFencing => self.term(spec),
        }
    }

    /// Takes everyone out, those who wait too.
    pub(super) fn evict_all(&mut self) -> Vec<(ProducerKey, Box<AddProducer>)> {
        self.exclusive = None;
        let members = std::mem::take(&mut self.members).into_iter().map(|(key, p)| (key, p.spec));
        members.chain(std::mem::take(&mut self.waiting)).collect()
    }

    /// Marks producers with pending sends as draining, and takes out all others, those who wait too.
    pub(super) fn drain(&mut self, why: &super::TopicError) -> Vec<(ProducerKey, Box<AddProducer>)> {
        let idle = self.members.extract_if(.., |_, producer| producer.pending == 0);
        let closed = idle.map(|(key, producer)| (key, producer.spec)).chain(self.waiting.drain(..)).collect();
        self.members.values_mut().for_each(|producer| producer.draining = Some(why.clone()));
        self.exclusive = self.exclusive.filter(|key| self.members.contains_key(key));
        closed
    }

    /// Starts an exclusive term whose epoch is stored.
    pub(super) fn begin_term(
        &mut self,
        waited_as: Option<ProducerKey>,
        spec: Box<AddProducer>,
        epoch: u64,
        now: Now,
    ) -> ProducerKey {
        let key = waited_as.unwrap_or_else(|| self.key());
        self.insert(key, spec, now);
        self.exclusive = Some(key);
        self.topic_epoch = Some(epoch);
        key
    }

    /// Takes a producer out; call [`Self::next_term`] then.
    pub(super) fn remove(&mut self, key: ProducerKey) {
        self.waiting.retain(|(waiting, _)| *waiting != key);
        self.members.remove(&key);
        if self.exclusive == Some(key) {
            self.exclusive = None;
        }
        for (coming, _) in self.coming.values_mut().filter(|(coming, _)| *coming == Coming::Waited(key)) {
            *coming = Coming::Left;
        }
        if self.members.is_empty() {
            // An emptied map keeps the room of eleven.
            self.members = BTreeMap::new();
        }
    }

    /// The next in the queue, when it is its turn, and the epoch of its term: to be stored.
    pub(super) fn next_term(&mut self) -> Option<(ProducerKey, Box<AddProducer>, u64)> {
        let (key, spec) = if self.is_free() { self.waiting.pop_front()? } else { return None };
        let epoch = self.next_epoch();
        self.coming.insert(epoch, (Coming::Waited(key), spec.name.clone()));
        Some((key, spec, epoch))
    }

    /// Whether a term of this epoch was stored, or not, is known; false when who waited for it has left.
    pub(super) fn stored(&mut self, epoch: u64) -> bool {
        self.coming.remove(&epoch).is_none_or(|(coming, _)| coming != Coming::Left)
    }

    fn is_free(&self) -> bool {
        self.members.is_empty() && self.coming.is_empty()
    }

    /// The epoch of the term that begins next.
    fn next_epoch(&self) -> u64 {
        let last = self.coming.keys().next_back().copied().max(self.topic_epoch);
        last.map_or(0, |epoch| epoch.saturating_add(1)) // clients may name any
    }

    /// What a member is told.
    pub(super) fn admitted(&self, key: ProducerKey) -> Option<Admitted> {
        let member = self.members.get(&key)?;
        Some(Admitted { key, name: member.spec.name.clone(), topic_epoch: self.topic_epoch, ready: true })
    }

    /// A term for a newcomer that is not fenced: the epoch that it names, if any, is the latest, or of a topic that was deleted since.
    fn term(&mut self, spec: Box<AddProducer>) -> Verdict {
        let own = spec.topic_epoch.filter(|_| self.coming.is_empty());
        let epoch = own.unwrap_or_else(|| self.next_epoch());
        self.coming.insert(epoch, (Coming::Newcomer, spec.name.clone()));
        Verdict::Exclusive(spec, epoch)
    }

    fn insert(&mut self, key: ProducerKey, spec: Box<AddProducer>, now: Now) {
        let figures = Figures { connected_ms: now.wall_ms, traffic: Meter::new(now.mono) };
        self.members.insert(
            key,
            Producer { spec, pending: 0, stopped: false, draining: None, closing: Vec::new(), figures },
        );
    }

    fn key(&mut self) -> ProducerKey {
        self.next_key += 1;
        ProducerKey(self.next_key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::ids::{ProducerId, RequestId};

    const NOW: Now = Now { mono: Mono::ZERO, wall_ms: 0 };

    fn wants(name: &str, mode: AccessMode) -> Box<AddProducer> {
        Box::new(AddProducer {
            peer: Peer::new(1, "p".to_owned()),
            id: ProducerId(1),
            request: RequestId(1),
            name: name.to_owned(),
            epoch: 0,
            mode,
            topic_epoch: None,
            metadata: BTreeMap::new(),
            initial_subscription: None,
            encrypted: false,
            turn: Arc::new(|_| ()),
        })
    }

    fn waits(producers: &mut Producers, name: &str) -> ProducerKey {
        match producers.admit(wants(name, AccessMode::WaitForExclusive), NOW) {
            Verdict::Waits(key) => key,
            _ => panic!("{name} does not wait"),
        }
    }

    /// Its epoch if it is let in for a term, `None` if it is fenced.
    fn term_of(
        producers: &mut Producers,
        name: &str,
        mode: AccessMode,
        believed: Option<u64>,
    ) -> Option<u64> {
        let spec = Box::new(AddProducer { topic_epoch: believed, ..*wants(name, mode) });
        match producers.admit(spec, NOW) {
            Verdict::Exclusive(spec, epoch) => {
                assert!(producers.stored(epoch));
                let key = producers.begin_term(None, spec, epoch, NOW);
                let told = producers.admitted(key).and_then(|admitted| admitted.topic_epoch);
                producers.remove(key);
                told
            }
            Verdict::Fenced => None,
            _ => panic!("{name} is neither let in nor fenced"),
        }
    }

    /// As Apache Pulsar 4.2.4 answers the same requests.
    #[test]
    fn who_comes_back_keeps_its_epoch_unless_another_had_a_term_since() {
        for mode in [AccessMode::Exclusive, AccessMode::WaitForExclusive, AccessMode::ExclusiveWithFencing] {
            let mut producers = Producers::default();
            let mut term = |name, believed| term_of(&mut producers, name, mode, believed);
            assert_eq!(term("a", None), Some(0));
            assert_eq!(term("a", Some(0)), Some(0), "back again, {mode:?}");
            assert_eq!(term("b", None), Some(1));
            assert_eq!(term("a", Some(0)), None, "b had a term, {mode:?}");
            assert_eq!(term("b", Some(7)), Some(7), "of a topic that was deleted, {mode:?}");
            assert_eq!(term("c", None), Some(8));
            // Epochs are no business of those who share, but they are told.
            let shares = Box::new(AddProducer { topic_epoch: Some(0), ..*wants("d", AccessMode::Shared) });
            let Verdict::In(key) = producers.admit(shares, NOW) else { panic!("the topic is free") };
            assert_eq!(producers.admitted(key).expect("it is in").topic_epoch, Some(8));
        }
    }

    /// A leader and its standbys come back together, and leave one after the other.
    #[test]
    fn who_comes_while_a_term_is_being_stored_meets_an_exclusive_producer() {
        let mut producers = Producers::default();
        let first = producers.admit(wants("a", AccessMode::WaitForExclusive), NOW);
        let Verdict::Exclusive(spec, 0) = first else { panic!("a free topic") };
        let (b, c) = (waits(&mut producers, "b"), waits(&mut producers, "c"));
        assert!(matches!(producers.admit(wants("d", AccessMode::Shared), NOW), Verdict::Busy));
        assert!(matches!(producers.admit(wants("e", AccessMode::Exclusive), NOW), Verdict::Fenced));
        assert!(matches!(producers.admit(wants("a", AccessMode::WaitForExclusive), NOW), Verdict::NotYet));
        assert!(producers.next_term().is_none(), "a is not in yet");
        assert!(producers.stored(0));
        let a = producers.begin_term(None, spec, 0, NOW);
        // The next in line leaves while its epoch is being stored: the one behind it has an epoch of its own.
        producers.remove(a);
        let (next, _, epoch) = producers.next_term().expect("it is b's turn");
        assert_eq!((next, epoch), (b, 1));
        producers.remove(b);
        assert!(producers.next_term().is_none(), "one at a time");
        assert!(!producers.stored(1), "b has left");
        let (next, spec, epoch) = producers.next_term().expect("it is c's turn");
        assert_eq!((next, epoch), (c, 1));
        assert!(producers.stored(1));
        assert_eq!(producers.begin_term(Some(c), spec, 1, NOW), c);
        assert_eq!(producers.admitted(c).expect("it is in").topic_epoch, Some(1));
    }
}
