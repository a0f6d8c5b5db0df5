//! Runs a coordinator, two topics and four clients under seeded schedules, with a crash or a timeout at every step.
//!
//! Storage makes one record durable at a time. Requests are reordered, and repeated after a crash. Pairs of
//! clients compete for the same input message.

use super::buffer::{self, Buffer};
use super::coordinator::{self, Coordinator};
use super::messages::*;
use super::pending_acks::Cursor;
use geminga_broker_storage::cursor::transactions::{Change, Key, Value};
use geminga_broker_storage::cursor::{AckState, Acked, Batch, CursorId, Holes};
use geminga_common::ids::{EntryId, LedgerId, Position, TransactionId};
use geminga_common::rng::Rng;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;

const CLIENTS: usize = 4;
const TIMEOUT_MS: u64 = 1000;
/// The node number of the coordinator. Lower ones are topics.
const COORDINATOR: usize = 2;

fn at(entry: usize) -> Position {
    Position::new(LedgerId(1), EntryId(entry as u64))
}

/// Who waits for an answer. A request is known by its sender, which has one at a time.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Sender {
    Client(usize),
    /// The coordinator in one of its lifetimes, with a decision for a topic.
    Decision(u32, usize, TransactionId, Outcome),
    Poll(usize),
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Step {
    Begin,
    Add(usize),
    Enrol(usize),
    Send(usize),
    Ack,
    End(Outcome),
}

enum Queued<E> {
    Change(Change),
    Ack(Position),
    Effect(E),
}

struct Store<E> {
    values: BTreeMap<Key, bytes::Bytes>,
    acked: Holes,
    queue: VecDeque<Queued<E>>,
}

impl<E> Store<E> {
    fn new() -> Self {
        Self { values: BTreeMap::new(), acked: Holes::default(), queue: VecDeque::new() }
    }

    fn enqueue(&mut self, output: Output<E>) {
        self.queue.extend(output.changes.into_iter().map(Queued::Change));
        self.queue.extend(output.when_durable.into_iter().map(Queued::Effect));
    }

    fn step(&mut self) -> Option<E> {
        match self.queue.pop_front()? {
            Queued::Change((key, Some(value))) => drop(self.values.insert(key, value.encode())),
            Queued::Change((key, None)) => drop(self.values.remove(&key)),
            Queued::Ack(position) => drop(self.acked.insert(position)),
            Queued::Effect(effect) => return Some(effect),
        }
        None
    }

    fn crash(&mut self) -> Vec<(Key, Value)> {
        self.queue.clear();
        self.values.iter().map(|(key, bytes)| (*key, Value::decode(*key, bytes).unwrap())).collect()
    }
}

struct Topic {
    buffer: Buffer<Sender>,
    store: Store<buffer::Effect<Sender>>,
    log: Vec<TransactionId>,
    appends: VecDeque<(TransactionId, Sender)>,
    scan: Option<std::ops::Range<Position>>,
    acked: Holes,
}

#[derive(Default)]
struct Client {
    id: TransactionId,
    script: VecDeque<Step>,
    confirmed: Option<Outcome>,
}

struct World {
    rng: Rng,
    now_ms: u64,
    coordinator: Coordinator<Sender>,
    store: Store<coordinator::Effect<Sender>>,
    lifetime: u32,
    topics: [Topic; 2],
    clients: [Client; CLIENTS],
    network: Vec<Sender>,
    /// Requests that a node has received and not answered.
    unanswered: Vec<(usize, Sender)>,
    /// The transactions whose decision to commit has become durable.
    committed: BTreeSet<u64>,
}

impl World {
    fn new(seed: u64) -> Self {
        use Step::*;
        let topic = || Topic {
            buffer: Buffer::recover(Vec::new(), at(0)),
            store: Store::new(),
            log: Vec::new(),
            appends: VecDeque::new(),
            scan: None,
            acked: Holes::default(),
        };
        let client = |index| {
            let end = End(if index == 0 { Outcome::Abort } else { Outcome::Commit });
            let script = [Begin, Add(0), Enrol(0), Send(0), Ack, Add(1), Enrol(1), Send(1), Send(0), end];
            Client { script: script.into(), ..Client::default() }
        };
        Self {
            rng: Rng::seeded(seed),
            now_ms: 0,
            coordinator: Coordinator::recover(0, Vec::new(), 0),
            store: Store::new(),
            lifetime: 0,
            topics: [topic(), topic()],
            clients: std::array::from_fn(client),
            network: (0..CLIENTS).map(Sender::Client).collect(),
            unanswered: Vec::new(),
            committed: BTreeSet::new(),
        }
    }

    fn ask_coordinator(&mut self, request: CoordinatorRequest, sender: Sender) {
        self.unanswered.push((COORDINATOR, sender));
        self.coordinator.handle(request, sender, self.now_ms);
    }

    fn ask_topic(&mut self, node: usize, request: BufferRequest, sender: Sender) {
        self.unanswered.push((node, sender));
        let topic = &mut self.topics[node];
        topic.buffer.handle(request, sender, at(topic.log.len()), self.now_ms);
    }

    fn deliver(&mut self, sender: Sender) {
        let index = match sender {
            Sender::Client(index) => index,
            Sender::Decision(_, node, id, outcome) => {
                return self.ask_topic(node, BufferRequest::End(id, outcome), sender);
            }
            Sender::Poll(node) => {
                let numbers = self.topics[node].buffer.open().map(|open| open.id.number).collect();
                return self.ask_coordinator(CoordinatorRequest::Finished(numbers), sender);
            }
        };
        let (id @ TransactionId { number, .. }, owner) = (self.clients[index].id, index.to_string());
        match self.clients[index].script[0] {
            Step::Begin => {
                self.ask_coordinator(CoordinatorRequest::Begin { owner, timeout_ms: TIMEOUT_MS }, sender)
            }
            Step::Add(node) => {
                let participant = Participant { topic: node.to_string(), subscription: None };
                self.ask_coordinator(CoordinatorRequest::Add { number, owner, participant }, sender);
            }
            Step::Enrol(node) => {
                self.ask_topic(node, BufferRequest::Enrol { id, owner, writes: true }, sender)
            }
            Step::End(outcome) => {
                self.ask_coordinator(CoordinatorRequest::End { number, owner: Some(owner), outcome }, sender)
            }
            Step::Send(node) => {
                let topic = &mut self.topics[node];
                if let Err(error) = topic.buffer.check_write(id, &owner) {
                    return self.answer(sender, Err(error));
                }
                topic.buffer.write_started(id, at(topic.log.len()));
                topic.appends.push_back((id, sender));
                self.unanswered.push((node, sender));
            }
            Step::Ack => {
                let topic = &mut self.topics[0];
                let acks = AckState::new(Acked { holes: topic.acked.clone(), ..Acked::below(at(0)) });
                let entries = vec![(at(index / 2), Batch { size: 0, remaining: [].into() })];
                let result = topic.buffer.acknowledge(
                    (id, &owner),
                    (Cursor::Durable(CursorId(0)), &acks),
                    false,
                    entries,
                );
                topic
                    .buffer
                    .output
                    .when_durable
                    .push(buffer::Effect::Reply(sender, result.map(|()| Response::Done)));
                self.unanswered.push((0, sender));
            }
        }
    }

    fn answer(&mut self, sender: Sender, answer: Answer) {
        self.unanswered.retain(|(_, other)| *other != sender);
        match (sender, answer) {
            (Sender::Decision(lifetime, _, id, _), _) if lifetime == self.lifetime => {
                self.coordinator.topic_ended(id.number, self.now_ms)
            }
            (Sender::Poll(node), Ok(Response::Finished(numbers))) => {
                for number in numbers {
                    self.topics[node].buffer.end(TransactionId { coordinator: 0, number }, Outcome::Abort);
                }
            }
            (Sender::Client(index), answer) => {
                let client = &mut self.clients[index];
                match (client.script.pop_front().unwrap(), answer) {
                    (Step::End(outcome), answer) => return client.confirmed = answer.ok().map(|_| outcome),
                    (_, Ok(Response::Begun(id))) => client.id = id,
                    (_, Ok(_)) => {}
                    (_, Err(_)) => client.script = [Step::End(Outcome::Abort)].into(),
                }
                self.network.push(sender);
            }
            _ => {}
        }
    }

    /// Does what the driver does at the end of a turn.
    fn apply_effects(&mut self) {
        while !self.coordinator.output.now.is_empty()
            || self.topics.iter().any(|it| !it.buffer.output.now.is_empty())
        {
            for effect in take(&mut self.coordinator.output.now) {
                match effect {
                    coordinator::Effect::Reply(sender, answer) => self.answer(sender, answer),
                    coordinator::Effect::DecisionStored(number) => {
                        self.coordinator.decision_stored(number, self.now_ms)
                    }
                    coordinator::Effect::EndOn(name, id, outcome) => {
                        self.network.push(Sender::Decision(
                            self.lifetime,
                            name.local().parse().unwrap(),
                            id,
                            outcome,
                        ));
                    }
                }
            }
            for node in 0..COORDINATOR {
                take(&mut self.topics[node].buffer.output.now)
                    .into_iter()
                    .for_each(|effect| self.apply(node, effect));
            }
        }
        self.store.enqueue(take(&mut self.coordinator.output));
        self.topics.iter_mut().for_each(|topic| topic.store.enqueue(take(&mut topic.buffer.output)));
    }

    fn apply(&mut self, node: usize, effect: buffer::Effect<Sender>) {
        let topic = &mut self.topics[node];
        match effect {
            buffer::Effect::Reply(sender, answer) => self.answer(sender, answer),
            buffer::Effect::EnrolmentStored(id, incarnation) => {
                topic.buffer.enrolment_stored(id, incarnation)
            }
            buffer::Effect::Scan(range) => topic.scan = Some(range),
            buffer::Effect::Acks(_, claims, Outcome::Commit) => {
                for position in claims.individual.into_keys() {
                    topic.acked.insert(position);
                    topic.store.queue.push_back(Queued::Ack(position));
                }
            }
            buffer::Effect::Acks(..) | buffer::Effect::Aborted(_) => {}
        }
    }

    fn is_idle(&self) -> bool {
        let is_idle = |it: &Topic| it.store.queue.is_empty() && it.appends.is_empty() && it.scan.is_none();
        self.network.is_empty() && self.store.queue.is_empty() && self.topics.iter().all(is_idle)
    }

    /// Tries one random action; `None` if it is not possible now.
    fn try_step(&mut self) -> Option<()> {
        let node = self.rng.below(2) as usize;
        let topic = &mut self.topics[node];
        match self.rng.below(100) {
            0..20 if !self.network.is_empty() => {
                let sender = self.network.swap_remove(self.rng.below(self.network.len() as u64) as usize);
                self.deliver(sender);
            }
            20..50 => {
                if let Queued::Change((
                    Key::Transaction(number),
                    Some(Value::Transaction { is_committed: Some(true), .. }),
                )) = self.store.queue.front()?
                {
                    self.committed.insert(*number);
                }
                self.coordinator.output.now.extend(self.store.step());
            }
            50..85 if !topic.store.queue.is_empty() => topic.buffer.output.now.extend(topic.store.step()),
            85..94 => {
                let (id, sender) = topic.appends.pop_front()?;
                topic.buffer.written(id, at(topic.log.len()), 1);
                topic.log.push(id);
                topic.buffer.write_finished(id);
                self.answer(sender, Ok(Response::Done));
            }
            94..99 => {
                let (range, mut found) = (topic.scan.take()?, BTreeMap::<_, Holes>::new());
                for (index, id) in
                    topic.log.iter().enumerate().filter(|(index, _)| range.contains(&at(*index)))
                {
                    found.entry(*id).or_default().insert(at(index));
                }
                topic.buffer.scanned(&found);
            }
            99 => self.network.push(Sender::Poll(node)),
            _ => return None,
        }
        Some(())
    }

    /// Runs up to `steps` steps. Returns `false` if it ran out of work first.
    fn run(&mut self, steps: usize) -> bool {
        self.apply_effects();
        for _ in 0..steps {
            if self.is_idle() {
                return false;
            }
            while self.try_step().is_none() {}
            self.apply_effects();
            self.check_visibility();
        }
        true
    }

    fn crash(&mut self, node: usize) {
        self.network.extend(self.unanswered.extract_if(.., |(at, _)| *at == node).map(|(_, sender)| sender));
        let Some(topic) = self.topics.get_mut(node) else {
            self.lifetime += 1;
            return self.coordinator = Coordinator::recover(0, self.store.crash(), self.now_ms);
        };
        // Ledger recovery may find entries that had no receipt.
        let recovered = self.rng.below(topic.appends.len() as u64 + 1) as usize;
        topic.log.extend(topic.appends.drain(..).take(recovered).map(|(id, _)| id));
        topic.buffer = Buffer::recover(topic.store.crash(), at(topic.log.len()));
        (topic.scan, topic.acked) = (None, topic.store.acked.clone());
    }

    fn time_out(&mut self) {
        self.now_ms += 100 * TIMEOUT_MS;
        self.coordinator.expire(self.now_ms);
    }

    fn check_visibility(&self) {
        for Topic { buffer, log, .. } in &self.topics {
            let end = buffer.first_open().map_or(log.len(), |first| first.entry.0 as usize);
            for (index, id) in log[..end].iter().enumerate() {
                assert_eq!(
                    !buffer.hides(at(index)),
                    self.committed.contains(&id.number),
                    "entry {index} of {id}"
                );
            }
        }
    }

    fn finish_and_check(mut self) -> usize {
        assert!(!self.run(10_000));
        self.time_out();
        self.run(10_000);
        self.network.extend([Sender::Poll(0), Sender::Poll(1)]);
        self.run(10_000);
        assert_eq!(self.unanswered, []);
        (0..=COORDINATOR).for_each(|node| self.crash(node));
        self.check_visibility();
        assert!(self.store.values.keys().all(|key| *key == Key::Counter));
        assert!(
            self.topics
                .iter()
                .flat_map(|it| it.store.values.keys())
                .all(|key| matches!(key, Key::Aborted(_)))
        );
        assert_eq!(self.clients.iter().map(|client| client.id).collect::<BTreeSet<_>>().len(), CLIENTS);
        for (input, rivals) in self.clients.chunks(2).enumerate() {
            let is_committed = |client: &&Client| self.committed.contains(&client.id.number);
            assert!(
                rivals
                    .iter()
                    .all(|client| is_committed(&client) == (client.confirmed == Some(Outcome::Commit)))
            );
            assert_eq!(
                rivals.iter().filter(is_committed).count(),
                usize::from(self.topics[0].acked.contains(at(input)))
            );
        }
        self.committed.len()
    }
}

#[test]
fn transactions_are_atomic_with_a_crash_or_a_timeout_at_every_step() {
    // Whether all open transactions time out, and the nodes that crash.
    let faults: [(bool, &[usize]); 6] =
        [(false, &[0]), (false, &[1]), (false, &[2]), (false, &[0, 1, 2]), (true, &[]), (true, &[0, 2])];
    let (mut runs, mut commits) = (0, 0);
    for (seed, (times_out, crashed)) in (0..8).flat_map(|seed| faults.map(|fault| (seed, fault))) {
        for step in 0.. {
            let mut world = World::new(seed);
            if !world.run(step) {
                break;
            }
            if times_out {
                world.time_out();
                world.run(step % 16);
            }
            crashed.iter().for_each(|node| world.crash(*node));
            world.run(step % 32);
            world.crash(step % 3);
            (runs, commits) = (runs + 1, commits + world.finish_and_check());
        }
    }
    assert!(runs > 4000 && commits > runs / 2, "{commits} commits in {runs} runs");
    println!("figure: {runs} simulated runs of transactions, with {commits} commits");
}

#[test]
fn only_the_owner_can_use_a_transaction() {
    let mut world = World::new(1);
    while world.clients[1].script[0] != Step::Send(0) {
        world.run(1);
    }
    let (id @ TransactionId { number, .. }, other) = (world.clients[1].id, || "other".to_owned());
    assert_eq!(world.topics[0].buffer.check_write(id, "1"), Ok(()));
    assert_eq!(world.topics[0].buffer.check_write(id, "other"), Err(TransactionError::NotFound(id)));
    assert_eq!(world.topics[1].buffer.check_write(id, "1"), Err(TransactionError::NotFound(id)));
    let participant = Participant { topic: "1".to_owned(), subscription: None };
    for request in [
        CoordinatorRequest::Add { number, owner: other(), participant },
        CoordinatorRequest::End { number, owner: Some(other()), outcome: Outcome::Abort },
    ] {
        world.coordinator.handle(request, Sender::Client(0), 0);
        let effects = take(&mut world.coordinator.output).when_durable;
        assert!(matches!(effects[..], [coordinator::Effect::Reply(_, Err(TransactionError::NotFound(_)))]));
    }
}
