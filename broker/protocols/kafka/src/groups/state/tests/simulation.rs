//! Seeded runs with clients that restart, stall and miss responses, and a coordinator that crashes within a write.
//! When the faults stop, the group must become stable.

use super::harness::{Harness, beat, join, sender};
use crate::groups::state::assignor::{Partitions, Topics, union};
use crate::groups::state::classic::Join;
use crate::groups::state::consumer::Heartbeat;
use crate::groups::state::step::Ticket;
use geminga_api::groups::GroupState;
use geminga_common::rng::Rng;
use kafka_protocol::ResponseError;
use std::collections::BTreeMap;
use std::sync::Arc;
use uuid::Uuid;

const SEEDS: u64 = 40;
const FAULTY_STEPS: usize = 400;
const QUIET_STEPS: usize = 200;
const CLIENTS: usize = 4;

/// A new member id. Every second client is a static member.
fn new_name(client: usize, rng: &mut Rng) -> String {
    format!("{}{}", rng.next_u64(), ["@x", "", "@y", ""][client])
}

/// Sometimes crashes, and keeps a random prefix of the changes after the first `durable`.
fn maybe_crash(h: &mut Harness, durable: usize, rng: &mut Rng) -> bool {
    let is_crash = h.log.len() > durable && rng.below(6) == 0;
    if is_crash {
        h.crash(durable + rng.below((h.log.len() - durable) as u64 + 1) as usize);
    }
    is_crash
}

#[derive(Default)]
struct Consumer {
    name: String,
    epoch: i32,
    /// One bit for each subscribed topic.
    subscription: u64,
    assigned: Partitions,
    /// It takes new partitions at once, and releases revoked ones later.
    reading: Partitions,
    has_missed_response: bool,
}

impl Consumer {
    fn new(client: usize, rng: &mut Rng) -> Self {
        Self { name: new_name(client, rng), subscription: rng.below(4), ..Self::default() }
    }

    fn topics(&self, size: u32) -> Topics {
        [1, 2]
            .into_iter()
            .filter(|bit| self.subscription & bit != 0)
            .map(|bit| (Uuid::from_u128(bit.into()), size))
            .collect()
    }

    fn heartbeat(&self, size: u32, assignor: &str) -> Heartbeat {
        let mut beat = beat(&self.name, self.epoch, &[]);
        beat.settings.subscription.regex = self.subscription.to_string();
        beat.settings.assignor = Some(assignor.to_owned());
        let is_complete = self.epoch == 0 || self.has_missed_response;
        Heartbeat {
            topics: Some(Arc::new(self.topics(size))),
            owned: Some(self.reading.clone()),
            is_complete,
            ..beat
        }
    }
}

/// The partitions that clients read and may commit. Fails if two clients share one.
fn partitions_in_use(h: &mut Harness, clients: &[Consumer], seed: u64) -> usize {
    let Ok(group) = h.group.consumer() else { return 0 };
    let mut used = Partitions::new();
    for client in clients {
        let member = group.find(sender(&client.name, 0).id, None);
        if member.and_then(|it| it.check_offset_access(client.epoch)).is_ok() {
            assert!(
                client.reading.iter().all(|it| used.insert(*it)),
                "seed {seed}: a partition has two owners"
            );
        }
    }
    used.len()
}

#[test]
fn the_consumer_protocol_never_gives_a_partition_to_two_members() {
    for seed in 0..SEEDS {
        let mut h = Harness::default();
        let mut rng = Rng::seeded(seed);
        let mut size = 3;
        let mut clients: Vec<_> = (0..CLIENTS).map(|it| Consumer::new(it, &mut rng)).collect();
        for step in 0..FAULTY_STEPS + QUIET_STEPS {
            let is_faulty = step < FAULTY_STEPS;
            let durable = h.log.len();
            let index = if is_faulty { rng.below(CLIENTS as u64) as usize } else { step % CLIENTS };
            let client = &mut clients[index];
            match is_faulty.then(|| rng.below(40)) {
                Some(0) => *client = Consumer::new(index, &mut rng),
                Some(1 | 2) => {
                    let leaving = sender(&client.name, if client.name.contains('@') { -2 } else { -1 });
                    h.run(|group, step| group.consumer()?.leave(leaving, step)).ok();
                    *client = Consumer::new(index, &mut rng);
                }
                Some(3) => client.subscription = rng.below(4),
                Some(4) => size += 1,
                Some(5) => h.pass(30),
                Some(6..25) => {}
                _ => client.reading = client.assigned.clone(),
            }
            h.pass(1);
            let response = h.send(client.heartbeat(size, ["uniform", "range"][seed as usize % 2]));
            client.has_missed_response =
                is_faulty && (maybe_crash(&mut h, durable, &mut rng) || rng.below(10) == 0);
            match response {
                _ if client.has_missed_response => {}
                Ok(progress) => {
                    assert!(progress.epoch >= client.epoch, "seed {seed}");
                    client.epoch = progress.epoch;
                    client.assigned = progress.assignment.unwrap_or_else(|| client.assigned.clone());
                    client.reading.extend(&client.assigned);
                }
                Err(_) => (client.epoch, client.assigned, client.reading) = Default::default(),
            }
            partitions_in_use(&mut h, &clients, seed);
        }
        let topics: Vec<_> = clients.iter().map(|it| it.topics(size)).collect();
        assert_eq!(
            partitions_in_use(&mut h, &clients, seed),
            union(topics.iter()).len() * size as usize,
            "seed {seed}"
        );
        assert_eq!(h.group.state(), GroupState::Stable, "seed {seed}");
    }
}

#[derive(Clone, Copy, PartialEq, Debug, Default)]
enum Phase {
    #[default]
    New,
    MustJoin,
    Joining(Ticket),
    Syncing(Ticket),
    Reading,
}

#[derive(Default)]
struct ClassicClient {
    name: String,
    generation: i32,
    phase: Phase,
    /// `generation:rank`, which stands for a share of the partitions.
    assignment: bytes::Bytes,
}

impl ClassicClient {
    fn advance(&mut self, h: &mut Harness) -> Result<Phase, ResponseError> {
        Ok(match self.phase {
            Phase::New | Phase::MustJoin => Phase::Joining(h.join(Join {
                is_new: self.phase == Phase::New,
                version: 9,
                ..join(&self.name)
            })?),
            Phase::Joining(ticket) | Phase::Syncing(ticket) if !h.replies.contains_key(&ticket) => self.phase,
            Phase::Joining(ticket) => {
                let reply = h.reply(Ok(ticket))?;
                assert!(reply.group.epoch >= self.generation);
                self.generation = reply.group.epoch;
                let shares: Vec<_> =
                    (0..reply.members.len()).map(|rank| format!("{}:{rank}", self.generation)).collect();
                let assignments: Vec<_> =
                    reply.members.iter().zip(&shares).map(|(it, share)| (&*it.0.id, &**share)).collect();
                Phase::Syncing(h.sync(&self.name, self.generation, &assignments)?)
            }
            Phase::Syncing(ticket) => {
                self.assignment = h.reply(Ok(ticket))?.assignment;
                assert!(self.assignment.starts_with(format!("{}:", self.generation).as_bytes()));
                Phase::Reading
            }
            Phase::Reading => h.heartbeat(&self.name, self.generation).map(|()| Phase::Reading)?,
        })
    }
}

#[test]
fn a_classic_generation_has_one_assignment_and_a_leader() {
    for seed in 0..SEEDS {
        let mut h = Harness::default();
        let mut rng = Rng::seeded(seed);
        let mut clients = <[ClassicClient; CLIENTS]>::default();
        let mut owners = BTreeMap::new();
        for step in 0..FAULTY_STEPS + QUIET_STEPS {
            let is_faulty = step < FAULTY_STEPS;
            let durable = h.log.len();
            let index = if is_faulty { rng.below(CLIENTS as u64) as usize } else { step % CLIENTS };
            let client = &mut clients[index];
            if is_faulty && rng.below(20) == 0 {
                client.phase = Phase::New;
            }
            if client.phase == Phase::New {
                client.name = new_name(index, &mut rng);
            }
            client.phase = client.advance(&mut h).unwrap_or_else(|error| match error {
                ResponseError::UnknownMemberId | ResponseError::FencedInstanceId => Phase::New,
                _ => Phase::MustJoin,
            });
            if client.phase == Phase::Reading {
                assert_eq!(*owners.entry(client.assignment.clone()).or_insert(index), index, "seed {seed}");
            }
            h.pass(rng.below(2));
            if is_faulty && maybe_crash(&mut h, durable, &mut rng) {
                for client in
                    clients.iter_mut().filter(|it| matches!(it.phase, Phase::Joining(_) | Phase::Syncing(_)))
                {
                    client.phase = Phase::MustJoin;
                }
            }
            let group = h.group.classic().unwrap();
            assert!(
                group.state() != GroupState::Stable || group.members.contains_key(&group.row.leader),
                "seed {seed}"
            );
        }
        assert_eq!(
            clients.map(|it| (it.phase, it.generation)),
            [(Phase::Reading, h.group.row().epoch); CLIENTS],
            "seed {seed}"
        );
    }
}
