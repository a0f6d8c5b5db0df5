//! Delivers random traffic through disconnects, and through crashes that keep a random prefix of the queued rows.

use super::harness::{ABORTED, World};
use crate::log::Stored;
use crate::message::Ends;
use crate::names::is_valid_filter;
use crate::packet::Ack;
use crate::state::trie::Trie;
use crate::state::{Handle, Need};
use geminga_broker_auth::mqtt_filter::matches;
use geminga_common::rng::Rng;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// A client, and the packets on their way to and from it.
#[derive(Default)]
struct Subscriber {
    /// PUBLISH, or PUBREL if there is no message.
    inbox: VecDeque<(u16, Option<Arc<Stored>>)>,
    outbox: VecDeque<(u16, Ack)>,
    unreleased: BTreeSet<u16>,
    received: [Vec<u64>; 2],
}

impl Subscriber {
    fn receive(&mut self) -> Option<()> {
        let (id, stored) = self.inbox.pop_front()?;
        let Some(stored) = stored else {
            self.unreleased.remove(&id);
            self.outbox.push_back((id, Ack::Completed));
            return Some(());
        };
        let received = &mut self.received[stored.message.payload[0] as usize];
        let is_qos_1 = stored.message.qos == 1;
        if if is_qos_1 { received.last() < Some(&stored.index) } else { self.unreleased.insert(id) } {
            received.push(stored.index);
        }
        self.outbox.push_back((id, if is_qos_1 { Ack::Acknowledged } else { Ack::Received }));
        Some(())
    }

    fn acknowledge(&mut self, world: &mut World, handle: &Handle) -> Option<()> {
        let (id, kind) = self.outbox.pop_front()?;
        let result =
            world.commit(|state| state.with_flows(handle, |session| session.acknowledge(id, kind, false)));
        assert_eq!(result, Ok(Ok(true)));
        self.inbox.extend((kind == Ack::Received).then_some((id, None)));
        Some(())
    }

    /// Returns whether the server has more to do.
    fn serve(&mut self, world: &mut World, handle: &Handle) -> bool {
        let (deliveries, need) =
            world.commit(|state| state.with_flows(handle, |session| session.take(0, None))).unwrap();
        self.inbox.extend(deliveries.into_iter().map(|(stored, envelope)| (envelope.id, Some(stored))));
        match need {
            Need::Backlog(wanted) => {
                let fetched = world.fetch(wanted);
                world.tail(0, 2);
                world.state.with_flows(handle, |session| session.fill(fetched)).unwrap();
            }
            Need::Retransmission(flight) => {
                let id = flight.id as u16;
                let stored = (!flight.is_released).then(|| world.read(flight.partition, flight.index));
                world
                    .state
                    .with_flows(handle, |session| session.outbound.retransmit(id, stored.is_some()))
                    .unwrap()
                    .unwrap();
                self.inbox.push_back((id, stored));
            }
            Need::Signal => return false,
            Need::Nothing | Need::Retained(_) => {}
        }
        true
    }
}

/// Returns the most messages that were parked at a time. `noise` is the length of the runs of other messages.
fn run(seed: u64, backlog: usize, steps: usize, noise: usize) -> usize {
    let mut rng = Rng::seeded(seed);
    let mut world = World::new();
    let mut client = Subscriber::default();
    let mut handle = world.connect();
    world.subscribe(&handle);
    let append = |world: &mut World, rng: &mut Rng| {
        world.append(
            rng.below(2) as usize,
            ["a", "a/b", "b", ABORTED][rng.below(4) as usize],
            1 + rng.below(2) as u8,
        )
    };
    (0..backlog).for_each(|_| append(&mut world, &mut rng));
    (0..2).for_each(|partition| world.tail(partition, backlog));
    world.checkpoint();
    let mut parked = 0;
    for _ in 0..steps {
        parked = parked.max(world.parked_rows());
        match rng.below(if noise > 0 { 140 } else { 100 }) {
            100..106 => world.add_noise(rng.below(2) as usize, noise),
            106.. => _ = world.park_step(),
            0..12 => append(&mut world, &mut rng),
            12..24 => world.tail(rng.below(2) as usize, 5),
            24..40 => _ = client.serve(&mut world, &handle),
            40..65 => _ = client.receive(),
            65..90 => _ = client.acknowledge(&mut world, &handle),
            90..93 => world.state.flush(),
            93..96 => _ = world.state.checkpoint(),
            96 => world.checkpoint(),
            step => {
                if step > 97 {
                    world.crash(rng.below(world.state.changes.0.len() as u64 + 1) as usize);
                }
                (client.inbox, client.outbox) = Default::default();
                handle = world.connect();
            }
        }
    }
    (0..2).for_each(|partition| world.tail(partition, steps));
    while client.receive().or_else(|| client.acknowledge(&mut world, &handle)).is_some()
        || client.serve(&mut world, &handle)
        || !client.inbox.is_empty()
    {}
    for (log, received) in world.log.iter().zip(client.received) {
        assert!(
            log.iter().filter(|it| it.message.topic.starts_with('a')).map(|it| it.index).eq(received),
            "seed {seed}"
        );
    }
    assert_eq!(world.state.checkpoint(), world.ends(), "seed {seed}");
    (0..2).for_each(|_| world.park());
    assert_eq!(world.parked_rows(), 0, "seed {seed}");
    parked
}

#[test]
fn a_backlog_keeps_the_order_across_partitions() {
    let mut rng = Rng::seeded(1);
    let mut world = World::new();
    let mut client = Subscriber::default();
    let handle = world.connect();
    world.subscribe(&handle);
    let mut expected = Vec::new();
    for _ in 0..9000 {
        let partition = usize::from(rng.below(5) == 0);
        let is_match = rng.below(4) > 0;
        expected.extend(is_match.then_some((partition, world.ends()[partition])));
        world.append_after(
            partition,
            if is_match { "a" } else { "b" },
            1,
            Ends::new(world.ends().into_iter()),
        );
        world.tail(partition, 1);
    }
    let mut received = Vec::new();
    while client.serve(&mut world, &handle) || !client.inbox.is_empty() {
        let delivered = client.inbox.iter().flat_map(|(_, stored)| stored);
        received.extend(delivered.map(|it| (usize::from(it.message.payload[0]), it.index)));
        while client.receive().or_else(|| client.acknowledge(&mut world, &handle)).is_some() {}
    }
    assert!(received == expected);
}

#[test]
fn messages_arrive_in_order_and_those_with_qos_2_once() {
    (0..100).for_each(|seed| _ = run(seed, 0, 1000, 0));
}

#[test]
fn parking_neither_loses_nor_reorders_messages() {
    assert!((0..100).all(|seed| run(seed, 0, 1000, 40) > 0));
}

#[test]
fn a_backlog_beyond_the_bitmap_is_complete() {
    run(1, 10_000, 1000, 40);
}

#[test]
fn the_trie_agrees_with_plain_matching() {
    let mut rng = Rng::seeded(1);
    let mut trie = Trie::default();
    let mut path = |choices| {
        (0..=rng.below(3))
            .map(|_| ["a", "$b", "", "+", "#"][rng.below(choices) as usize])
            .collect::<Vec<_>>()
            .join("/")
    };
    let filters: Vec<_> = (0..200).map(|key| (key, path(5))).filter(|it| is_valid_filter(&it.1)).collect();
    filters.iter().for_each(|(key, filter)| trie.insert(filter, *key, ()));
    for _ in 0..200 {
        let name = path(3);
        let mut found = Vec::new();
        trie.find(&name, &mut found);
        assert!(
            found.iter().map(|it| it.0).eq(filters.iter().filter(|it| matches(&it.1, &name)).map(|it| it.0)),
            "{name}"
        );
    }
    filters.iter().for_each(|(key, filter)| trie.remove(filter, *key));
    assert!(trie.is_empty());
}
