//! A shard whose writes become durable only on request, and whose log is trimmed as early as the shard allows.

use crate::log::{Batch, Floor, Stored};
use crate::message::{Ends, Message};
use crate::packet::Connect;
use crate::state::parked::Plan;
use crate::state::{Client, Fetched, Handle, ShardState, Subscription, Wanted};
use geminga_broker_gateway::table::Rows;
use std::sync::Arc;

/// The topic name that marks a message of an aborted transaction. Reads and the floor skip it.
pub(super) const ABORTED: &str = "b/aborted";

#[derive(Default)]
pub(super) struct World {
    pub(super) state: ShardState,
    pub(super) rows: Rows,
    pub(super) log: [Vec<Arc<Stored>>; 2],
    pub(super) held: Vec<u64>,
    plans: Vec<Plan>,
    pub(super) hold_ms: Option<u64>,
    /// Each message counts as one byte.
    pub(super) hold_bytes: Option<u64>,
    pub(super) dropped: u64,
    pub(super) now_ms: u64,
}

impl World {
    pub(super) fn new() -> Self {
        let mut world = Self { now_ms: 1000, held: vec![0, 0], ..Self::default() };
        world.crash(0);
        world
    }

    pub(super) fn ends(&self) -> Vec<u64> {
        self.log.iter().map(|it| it.len() as u64).collect()
    }

    pub(super) fn sync(&mut self) {
        for (key, value) in self.state.changes.0.drain(..) {
            match value {
                Some(value) => self.rows.insert(key, value),
                None => self.rows.remove(&key),
            };
        }
    }

    /// Waits for storage only if the change writes a row, as a connection does.
    pub(super) fn commit<T>(&mut self, change: impl FnOnce(&mut ShardState) -> T) -> T {
        let before = self.state.changes.0.len();
        let result = change(&mut self.state);
        if self.state.changes.0.len() > before {
            self.sync();
        }
        result
    }

    pub(super) fn checkpoint(&mut self) {
        self.held =
            self.state.checkpoint().into_iter().zip(&self.held).map(|(new, old)| new.max(*old)).collect();
        self.sync();
    }

    /// Recovers with only the first `kept` of the queued changes.
    pub(super) fn crash(&mut self, kept: usize) {
        self.state.changes.0.truncate(kept);
        self.plans.clear();
        self.sync();
        self.state = ShardState::recover(&self.rows, self.now_ms).unwrap();
        self.state.bind(7, 2, self.now_ms);
        self.sync();
        self.state.start_matching(self.ends());
    }

    pub(super) fn connect_as(&mut self, client: Client, expiry_secs: u32) -> (Handle, bool) {
        let connect = Connect { client_id: "c".into(), expiry_secs, receive_max: 5, ..Connect::default() };
        let now_ms = self.now_ms;
        self.commit(|state| state.connect(&connect, client, now_ms)).unwrap()
    }

    pub(super) fn connect(&mut self) -> Handle {
        self.connect_as(Client::default(), 60).0
    }

    pub(super) fn subscribe(&mut self, handle: &Handle) {
        let subscription = Subscription { filter: "a/#".into(), qos: 2, ..Subscription::default() };
        let ends: Vec<_> = self.ends().into_iter().map(Some).collect();
        self.state.subscribe(handle, subscription, &ends, Some(0)).unwrap();
        self.commit(|state| state.save_session(handle)).unwrap();
    }

    pub(super) fn append(&mut self, partition: usize, topic: &str, qos: u8) {
        self.append_after(partition, topic, qos, Ends::default());
    }

    pub(super) fn append_after(&mut self, partition: usize, topic: &str, qos: u8, after: Ends) {
        let message = Message {
            topic: topic.into(),
            qos,
            payload: vec![partition as u8].into(),
            after,
            ..Message::default()
        };
        self.log[partition].push(Arc::new(Stored { index: self.log[partition].len() as u64, message }));
    }

    pub(super) fn tail(&mut self, partition: usize, count: usize) {
        let from = self.state.progress.positions[partition];
        let next = self.ends()[partition].min(from + count as u64);
        let mut messages: Vec<_> = (from..next).map(|index| self.read(partition as u32, index)).collect();
        messages.retain(|it| it.message.topic != ABORTED);
        self.state.offer(partition as u32, &messages, next);
    }

    /// Appends and matches messages that no subscription wants.
    pub(super) fn add_noise(&mut self, partition: usize, count: usize) {
        (0..count).for_each(|_| self.append(partition, "b", 1));
        self.tail(partition, self.log[partition].len());
    }

    pub(super) fn floors(&self, time_ms: u64) -> Vec<Floor> {
        let floor = |(&held, log): (&u64, &Vec<Arc<Stored>>)| {
            let aborted = log[held as usize..].iter().take_while(|it| it.message.topic == ABORTED);
            Floor { index: held + aborted.count() as u64, time_ms, message_bytes: 1 }
        };
        self.held.iter().zip(&self.log).map(floor).collect()
    }

    /// Takes one step of parking, and returns whether more follow.
    pub(super) fn park_step(&mut self) -> bool {
        match self.plans.pop() {
            None => {
                let below = self.state.parked.latest();
                let limits = crate::state::offline::HoldLimits {
                    time_ms: self.hold_ms.unwrap_or(u64::MAX),
                    bytes: self.hold_bytes.unwrap_or(u64::MAX),
                    grace_ms: 1000,
                    may_move: false,
                };
                let (plans, dropped) = self.state.plan_parking(&below, &self.floors(0), limits, self.now_ms);
                self.plans = plans;
                self.dropped += dropped.messages;
            }
            Some(plan) if plan.wanted().is_empty() || self.state.parked.is_full() => {
                self.state.parked.finish(&plan)
            }
            Some(mut plan) => {
                // Messages that were acknowledged since the plan was made may be trimmed.
                let indexes = plan.wanted();
                let at = plan.partition as usize;
                let indexes = &indexes[..indexes.len().min(3)];
                let kept = indexes.iter().filter(|index| **index >= self.held[at]);
                let messages = kept.map(|index| self.read(plan.partition, *index)).collect();
                let batch = Batch { messages, next: indexes.last().unwrap() + 1 };
                self.state.parked.fill(&mut plan, &batch, &mut self.state.changes);
                self.plans.push(plan);
            }
        }
        !self.plans.is_empty()
    }

    pub(super) fn park(&mut self) {
        while self.park_step() {}
        self.checkpoint();
    }

    pub(super) fn parked_rows(&self) -> usize {
        self.rows.keys().filter(|key| key.starts_with(b"M")).count()
    }

    pub(super) fn read(&self, partition: u32, index: u64) -> Arc<Stored> {
        if index < self.state.parked.boundary(partition) {
            return self.state.parked.read(partition, &[index]).messages.pop().expect("a parked message");
        }
        assert!(index >= self.held[partition as usize], "message {index} was trimmed");
        self.log[partition as usize][index as usize].clone()
    }

    pub(super) fn fetch(&self, wanted: Vec<Wanted>) -> Vec<Fetched> {
        let answer = |read: Wanted| {
            let messages: Vec<_> = read.1.iter().take(100).map(|index| self.read(read.0, *index)).collect();
            (read, Batch { next: messages.last().unwrap().index + 1, messages })
        };
        wanted.into_iter().map(answer).collect()
    }
}
