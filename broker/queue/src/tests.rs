//! Scenarios, and random operations against a model.

use super::*;
use geminga_common::rng::Rng;
use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::rc::Rc;

type Sent = Rc<RefCell<Vec<(u64, Receipt)>>>;

struct Client(u64, Sent);

impl Sink for Client {
    type Content = u64;

    fn deliver(&mut self, receipt: Receipt, content: u64) {
        assert_eq!(receipt.index, content);
        self.1.borrow_mut().push((self.0, receipt));
    }
}

/// Scans and loads two messages at a time.
#[derive(Default)]
struct Host {
    queue: Queue<Client>,
    /// The priority and key of each unacknowledged message.
    log: BTreeMap<u64, (u8, Option<u64>)>,
    scanned: u64,
    now_ms: u64,
    sent: Sent,
}

impl Host {
    fn new(policy: Policy, priorities: &[u8]) -> Self {
        Self {
            queue: Queue::new(policy, None),
            log: (0..).zip(priorities.iter().map(|it| (*it, None))).collect(),
            ..Self::default()
        }
    }

    fn read(&self, index: u64) -> Message<u64> {
        let (priority, key) = self.log[&index];
        Message {
            index,
            attributes: Attributes { priority, ..Attributes::default() },
            key,
            bytes: 10,
            content: index,
        }
    }

    fn run(&mut self) -> Vec<(u64, Receipt)> {
        loop {
            self.queue.supply.unscanned = self.log.range(self.scanned..).count() as u64;
            let need = self.queue.advance(self.now_ms, &mut |_| true);
            self.queue
                .changes
                .finished
                .drain(..)
                .for_each(|index| assert!(self.log.remove(&index).is_some()));
            match need {
                Need::Scan | Need::ScanAhead => {
                    for (&index, _) in self.log.range(self.scanned..).take(2) {
                        self.queue.insert(self.read(index));
                        self.scanned = index + 1;
                    }
                }
                Need::Load | Need::LoadAhead => self
                    .queue
                    .fill(Vec::from_iter(self.queue.wanted().into_iter().take(2).map(|it| self.read(it)))),
                _ => break,
            }
        }
        self.queue.end_polls(Some(self.now_ms), None);
        self.sent.take()
    }

    fn consume(&mut self, id: u64, demand: Demand) {
        self.queue.consumers.add((id, 0), demand, Client(id, self.sent.clone()));
    }
}

fn credit(messages: u32) -> Demand {
    Demand { messages, bytes: 1000, ..Demand::default() }
}

#[test]
fn a_long_lane_of_a_high_priority_is_loaded_ahead_and_gets_the_whole_cache() {
    let mut queue = Queue::new(Policy { priorities: Priorities::Strict(1), ..Policy::default() }, None);
    let message = |index| Message {
        index,
        attributes: Attributes { priority: u8::from(index >= 5000), ..Attributes::default() },
        key: None,
        bytes: 1000,
        content: index,
    };
    let sent = Sent::default();
    (0..10_000).for_each(|index| queue.insert(message(index)));
    queue.consumers.add((0, 0), Demand { bytes: 1 << 30, ..credit(900) }, Client(0, sent.clone()));
    assert_eq!(queue.advance(0, &mut |_| true), Need::Load);
    queue.fill(queue.wanted().into_iter().map(message));
    assert_eq!((queue.advance(0, &mut |_| true), sent.borrow().len()), (Need::LoadAhead, 900));
    assert_eq!(queue.wanted(), Vec::from_iter(6000..7000));
    assert_eq!(queue.advance(0, &mut |_| true), Need::Nothing, "only deliveries cause it");
}

#[test]
fn consumers_of_one_priority_take_turns_within_their_credit() {
    for (single_active, bytes, expected) in
        [(false, 100, &[1, 1, 0, 2, 0, 2][..]), (false, 1, &[1, 0, 2]), (true, 100, &[0, 0])]
    {
        let mut host = Host::new(Policy { single_active, ..Policy::default() }, &[0; 9]);
        (0..)
            .zip([0, 5, 0])
            .for_each(|(id, priority)| host.consume(id, Demand { priority, bytes, ..credit(2) }));
        assert_eq!(Vec::from_iter(host.run().iter().map(|(id, _)| *id)), expected);
    }
}

#[test]
fn weighted_priorities_do_not_starve_older_messages() {
    let mut host = Host::new(
        Policy { priorities: Priorities::Weighted(5), ..Policy::default() },
        &[0, 4, 5, 9, 5, 5, 5],
    );
    host.consume(0, credit(9));
    assert_eq!(Vec::from_iter(host.run().iter().map(|(_, it)| it.index)), [2, 3, 0, 4, 5, 1, 6]);
}

#[test]
fn nothing_is_delivered_beyond_the_horizon() {
    let mut host = Host::new(Policy::default(), &[0; 3]);
    host.queue.supply.uncertain_below = 1;
    host.queue.supply.horizon = Some(2);
    host.consume(0, credit(9));
    assert_eq!(Vec::from_iter(host.run().iter().map(|(_, it)| it.is_redelivery)), [true, false]);
    assert_eq!(host.queue.furthest(), 2);
}

/// A message of the model: its attempts, whether it is held, and when it is ready again.
type Expected = (u32, bool, u64);

fn next_of(model: &BTreeMap<u64, Expected>, host: &Host) -> Option<u64> {
    let is_first = |index: u64| {
        host.log[&index].1.is_none()
            || model.range(..index).all(|(it, _)| host.log[it].1 != host.log[&index].1)
    };
    let ready = model.iter().filter(|(index, it)| it.2 <= host.now_ms && is_first(**index));
    ready.map(|(index, _)| *index).min_by_key(|index| (Reverse(host.log[index].0), *index))
}

#[test]
fn the_queue_agrees_with_its_model() {
    for seed in 0..200 {
        let mut rng = Rng::seeded(seed);
        let has_keys = seed % 2 == 0;
        let priorities = if has_keys { Priorities::Ignored } else { Priorities::Strict(2) };
        let policy = Policy { priorities, max_deliveries: Some(3), ..Policy::default() };
        let mut host = Host::new(policy, &[]);
        let mut model = BTreeMap::<u64, Expected>::new();
        for step in 0..300 {
            let held = model
                .iter()
                .filter(|(_, it)| it.1)
                .nth(rng.below(2) as usize)
                .map(|(index, it)| (*index, it.0));
            let now_ms = host.now_ms;
            match (rng.below(10), held) {
                (0 | 1, _) => {
                    host.log.insert(
                        step,
                        if has_keys { (0, rng.below(4).checked_sub(1)) } else { (rng.below(3) as u8, None) },
                    );
                    model.insert(step, (0, false, 0));
                }
                (2..=4, Some((index, attempt))) => {
                    let (outcome, after) = match rng.below(3) {
                        0 => (Outcome::Ack, None),
                        1 => (Outcome::Unsent, Some((attempt - 1, false, 0))),
                        _ => (
                            Outcome::Release(Some(now_ms + 5)),
                            (attempt < 3).then_some((attempt, false, now_ms + 5)),
                        ),
                    };
                    assert!(!host.queue.settle(index, Claim::Attempt(attempt + 1), outcome));
                    assert!(host.queue.settle(index, Claim::Attempt(attempt), outcome));
                    model.remove(&index);
                    model.extend(after.map(|it| (index, it)));
                }
                (5, _) => {
                    host.now_ms += rng.below(8);
                    model.retain(|_, it| it.0 < 3 || it.2 > host.now_ms);
                    model.values_mut().for_each(|it| it.1 &= it.2 > host.now_ms);
                    host.queue.evict_old();
                }
                (6, _) => {
                    host.run();
                    let old = std::mem::replace(&mut host.queue, Queue::new(policy, None));
                    old.records(0..u64::MAX).for_each(|(index, record, _)| host.queue.restore(index, record));
                    host.scanned = 0;
                }
                _ => {
                    let expected = next_of(&model, &host).map(|index| (index, model[&index].0 + 1));
                    host.queue.consumers.poll(
                        (0, 0),
                        Demand { lease_ms: Some(10), ..credit(1) },
                        0,
                        Client(0, host.sent.clone()),
                    );
                    assert_eq!(
                        host.run().pop().map(|(_, it)| (it.index, it.attempt)),
                        expected,
                        "seed {seed}, step {step}"
                    );
                    model.extend(expected.map(|(index, attempt)| (index, (attempt, true, now_ms + 10))));
                    assert_eq!(host.queue.stats().held, model.values().filter(|it| it.1).count() as u64);
                    assert!(model.keys().all(|index| host.log.contains_key(index)));
                }
            }
        }
    }
}

#[test]
fn dead_letters_keep_the_order_of_their_rejection() {
    let mut host = Host::new(Policy::default(), &[0; 5]);
    let (letters, received) = std::sync::mpsc::sync_channel(5);
    host.queue.reconfigure(Policy::default(), Some(Box::new(move |batch| letters.send(batch).unwrap())));
    let demand = Demand { messages: 5, bytes: 1000, ..Demand::default() };
    host.queue.consumers.poll((1, 1), demand, 0, Client(1, host.sent.clone()));
    assert_eq!(host.run().len(), 5);
    let order = [3, 0, 1, 4, 2];
    assert!(order.into_iter().all(|index| host.queue.settle(index, Claim::Attempt(1), Outcome::Reject)));
    host.run();
    assert_eq!(Vec::from_iter(received.try_iter().flatten().map(|it| it.0)), order);
}
