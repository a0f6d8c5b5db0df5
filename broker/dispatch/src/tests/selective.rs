//! Random operations on a Shared subscription whose consumers accept only some messages of each batch.

use std::collections::BTreeMap;

use geminga_common::rng::Rng;

use super::model::{entry, position, shape, spec};
use crate::*;

const BATCH: u32 = 3;
const ALL: u64 = (1 << BATCH) - 1;

#[derive(Default)]
struct Client {
    /// A bit for each colour that it accepts.
    colours: u64,
    permits: i64,
    /// The messages that it holds of each entry.
    held: BTreeMap<u64, u64>,
}

struct Queue {
    dispatcher: Dispatcher,
    /// The colours of each entry's messages, and the unacknowledged messages.
    log: Vec<([u64; BATCH as usize], u64)>,
    clients: BTreeMap<u64, Client>,
    /// The id and entries of the read in flight.
    reading: Option<(ReadId, Vec<u64>)>,
    entries_read: usize,
}

impl Queue {
    fn new() -> Self {
        let config = DispatchConfig { read_entries_max: 5, ..DispatchConfig::default() };
        let dispatcher = Dispatcher::new(SubscriptionType::Shared, &shape(), config, position(0));
        Self { dispatcher, log: Vec::new(), clients: BTreeMap::new(), reading: None, entries_read: 0 }
    }

    fn join(&mut self, key: u64, colours: u64) {
        self.dispatcher.add_consumer(spec(key), 0).unwrap();
        self.clients.insert(key, Client { colours, ..Client::default() });
    }

    fn flow(&mut self, key: u64, permits: u32) {
        self.dispatcher.flow(ConsumerKey(key), permits);
        self.clients.get_mut(&key).unwrap().permits += i64::from(permits);
    }

    fn matching(&self, key: u64, index: u64) -> u64 {
        let colours = self.log[index as usize].0.into_iter().enumerate();
        colours.map(|(nth, colour)| (self.clients[&key].colours >> colour & 1) << nth).sum()
    }

    fn wanted(&self, key: u64, index: u64) -> u64 {
        self.matching(key, index) & self.log[index as usize].1
    }

    fn held(&self, index: u64) -> u64 {
        self.clients.values().filter_map(|client| client.held.get(&index)).sum()
    }

    fn view(&self) -> LogView {
        let floor = self.log.iter().take_while(|(_, remaining)| *remaining == 0).count();
        LogView { floor: position(floor as u64), end: position(self.log.len() as u64) }
    }

    /// Starts or completes a read. Returns `false` if there is nothing to do.
    fn step(&mut self) -> bool {
        if let Some((read, indexes)) = self.reading.take() {
            self.offer(read, indexes);
            return true;
        }
        let all = 0..self.log.len() as u64;
        self.reading = match self.dispatcher.decide(0, self.view(), &mut Vec::new()) {
            Decision::Wait(_) => None,
            Decision::Replay { read, positions, .. } => {
                Some((read, all.filter(|it| positions.contains(&position(*it))).collect()))
            }
            Decision::Read { read, from, entries, .. } => {
                Some((read, all.filter(|it| position(*it) >= from).take(entries as usize).collect()))
            }
        };
        self.reading.is_some()
    }

    fn offer(&mut self, read: ReadId, mut indexes: Vec<u64>) {
        let next = position(indexes.last().unwrap() + 1);
        indexes.retain(|index| self.log[*index as usize].1 != 0);
        self.entries_read += indexes.len();
        let metas: Vec<_> =
            indexes.iter().map(|index| EntryMeta { messages: BATCH, ..entry(*index) }).collect();
        let of = |key: &u64| (*key, indexes.iter().map(|index| self.wanted(*key, *index)).collect());
        let wanted: BTreeMap<u64, Vec<u64>> = self.clients.keys().map(of).collect();
        let shares = |index: usize, key: ConsumerKey| match wanted[&key.0][index] {
            0 => Share::Nothing,
            ALL => Share::Whole,
            bits => Share::Part(Members::new(BATCH, |nth| bits >> nth & 1 == 1, None), bits.count_ones()),
        };
        let mut deliveries = Vec::new();
        self.dispatcher.offer_shares(read, &metas, Some(&shares), next, 0, &mut deliveries);
        for Delivery { index, consumer, .. } in deliveries {
            let bits = wanted[&consumer.0][index as usize];
            let index = indexes[index as usize];
            assert!(bits != 0 && bits & self.held(index) == 0, "a message has one holder, which accepts it");
            let client = self.clients.get_mut(&consumer.0).unwrap();
            assert!(client.permits > 0);
            client.permits -= i64::from(bits.count_ones());
            client.held.insert(index, bits);
        }
    }

    /// Acknowledges the first message that a client holds.
    fn ack(&mut self, key: u64) {
        let held = &mut self.clients.get_mut(&key).unwrap().held;
        let Some((index, bits)) = held.pop_first() else { return };
        let first = 1 << bits.trailing_zeros();
        held.extend((bits != first).then_some((index, bits ^ first)));
        self.log[index as usize].1 ^= first;
        match self.log[index as usize].1 {
            0 => drop(self.dispatcher.acked(position(index))),
            remaining => {
                self.dispatcher.acked_members(position(index), &[remaining]);
                self.dispatcher.acked_partially(position(index), remaining.count_ones());
            }
        }
        self.dispatcher.acked_below(self.view().floor);
    }

    fn settle(&mut self) {
        assert!((0..10_000).any(|_| !self.step()), "reads never end");
        let indexes = 0..self.log.len() as u64;
        for (key, _) in self.clients.iter().filter(|(_, client)| client.permits > 0) {
            for index in indexes.clone() {
                // A consumer may wait until a holder with an overlapping selector has finished its part.
                let waits = self.clients.iter().any(|(holder, client)| {
                    client.held.contains_key(&index)
                        && self.matching(*holder, index) & self.matching(*key, index) != 0
                });
                assert!(self.wanted(*key, index) == 0 || waits, "consumer {key} misses entry {index}");
            }
        }
        let held: u32 = indexes.map(|index| self.held(index).count_ones()).sum();
        assert_eq!(self.dispatcher.unacked_messages(), u64::from(held));
    }
}

#[test]
fn a_consumer_with_permits_gets_every_free_message_that_it_accepts() {
    for seed in 0..50 {
        let mut rng = Rng::seeded(seed);
        let mut queue = Queue::new();
        for _ in 0..400 {
            let key = rng.below(4);
            match rng.below(20) {
                _ if !queue.clients.contains_key(&key) => queue.join(key, rng.below(16)),
                0 => {
                    queue.dispatcher.remove_consumer(ConsumerKey(key), 0);
                    queue.clients.remove(&key);
                }
                1 => {
                    queue.dispatcher.redeliver(ConsumerKey(key), None, queue.view().floor);
                    queue.clients.get_mut(&key).unwrap().held.clear();
                }
                2 if key == 0 => queue.dispatcher.rewind(queue.view().floor),
                2..=4 => queue.log.push((std::array::from_fn(|_| rng.below(4)), ALL)),
                5..=7 => queue.flow(key, 1 + rng.below(8) as u32),
                8..=12 => queue.ack(key),
                13 => queue.settle(),
                _ => drop(queue.step()),
            }
        }
    }
}

#[test]
fn a_slow_consumer_does_not_cause_repeated_scans() {
    let mut queue = Queue::new();
    queue.log = (0..600).map(|index| ([index % 3; 3], ALL)).collect();
    (0..2).for_each(|key| queue.join(key, 1 << key));
    queue.flow(0, u32::MAX);
    for _ in 0..20 {
        queue.settle();
        assert_eq!((queue.clients[&0].held.len(), queue.dispatcher.replay_entries()), (200, 0));
        queue.flow(1, 10 * BATCH);
    }
    assert!(queue.entries_read < 3 * 600, "{}", queue.entries_read);
}
