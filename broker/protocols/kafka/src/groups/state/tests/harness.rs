//! One group with a clock and a log of its row changes, from any prefix of which it can be loaded again.

use crate::groups::state::assignor::Partitions;
use crate::groups::state::classic::{Join, SyncRequest};
use crate::groups::state::consumer::{Heartbeat, Progress};
use crate::groups::state::group::{self, Group};
use crate::groups::state::rows::{ClassicRow, Identity, OffsetRow, Protocol, Settings};
use crate::groups::state::step::{GroupResult, Reply, Sender, Step, Ticket};
use geminga_broker_topic::table::{ROW_BYTES_MAX, RowChange, Rows};
use geminga_common::ids::TransactionId;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use uuid::Uuid;

pub(super) const TOPIC: Uuid = Uuid::from_u128(1);

/// `a@x` stands for the member id `a` with the instance id `x`.
pub(super) fn sender(name: &str, epoch: i32) -> Sender<'_> {
    let (id, instance_id) = name.split_once('@').map_or((name, None), |(id, instance)| (id, Some(instance)));
    Sender { id, instance_id, epoch }
}

pub(super) fn identity(name: &str) -> Identity {
    let Sender { id, instance_id, .. } = sender(name, 0);
    Identity { id: id.into(), instance_id: instance_id.map(Into::into), ..Identity::default() }
}

pub(super) fn partitions(indexes: &[i32]) -> Partitions {
    indexes.iter().map(|index| (TOPIC, *index)).collect()
}

/// A first JoinGroup for topic `t`, with a session timeout of 10 s and a rebalance timeout of 20 s.
pub(super) fn join(name: &str) -> Join {
    let row = ClassicRow {
        identity: identity(name),
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 20_000,
        protocols: vec![Protocol { name: "range".into(), metadata: "\0\0\0\0\0\x01\0\x01t".into() }],
        ..ClassicRow::default()
    };
    Join { row, protocol_type: "consumer".into(), is_new: true, version: 3, resolved: None }
}

pub(super) fn rejoin(name: &str) -> Join {
    Join { is_new: false, ..join(name) }
}

/// A complete heartbeat for a topic with four partitions, with a rebalance timeout of 20 s.
pub(super) fn beat(name: &str, epoch: i32, owned: &[i32]) -> Heartbeat {
    Heartbeat {
        identity: identity(name),
        epoch,
        settings: Settings { rebalance_timeout_ms: 20_000, ..Settings::default() },
        topics: Some(Arc::new([(TOPIC, 4)].into())),
        owned: Some(partitions(owned)),
        is_complete: true,
        classic: None,
    }
}

#[derive(Default)]
pub(super) struct Harness {
    pub(super) group: Group,
    pub(super) log: Vec<RowChange>,
    pub(super) replies: HashMap<Ticket, GroupResult<Reply>>,
    pub(super) is_full: bool,
    now: Duration,
    tickets: u64,
}

impl Harness {
    pub(super) fn run<T>(&mut self, event: impl FnOnce(&mut Group, &mut Step<'_>) -> T) -> T {
        let now = self.now;
        let wall_ms = 1 + self.now.as_millis() as u64;
        let mut step = Step { group: "g", now, wall_ms, is_full: self.is_full, ..Step::default() };
        let result = event(&mut self.group, &mut step);
        assert!(
            step.changes
                .iter()
                .all(|(key, value)| key.len() + value.as_ref().map_or(0, |it| it.len()) < ROW_BYTES_MAX)
        );
        self.log.extend(step.changes);
        for (ticket, reply) in step.replies {
            assert!(self.replies.insert(ticket, reply).is_none(), "two replies to one request");
        }
        result
    }

    pub(super) fn pass(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
        self.run(Group::tick);
        self.run(Group::expire);
    }

    pub(super) fn rows(&self) -> Rows {
        let last: HashMap<_, _> = self.log.iter().cloned().collect();
        last.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
    }

    /// Loads the group from the first `kept` changes.
    pub(super) fn crash(&mut self, kept: usize) {
        self.log.truncate(kept);
        self.replies.clear();
        self.group = group::load(&self.rows(), self.now).unwrap().remove("g").unwrap_or_default();
    }

    pub(super) fn reload(&mut self) {
        self.crash(self.log.len());
    }

    fn request(
        &mut self,
        event: impl FnOnce(&mut Group, Ticket, &mut Step<'_>) -> GroupResult,
    ) -> GroupResult<Ticket> {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        self.run(|group, step| event(group, ticket, step)).map(|()| ticket)
    }

    pub(super) fn join(&mut self, join: Join) -> GroupResult<Ticket> {
        self.request(|group, ticket, step| group.join(join, ticket, step))
    }

    pub(super) fn sync(
        &mut self,
        name: &str,
        epoch: i32,
        assignments: &[(&str, &str)],
    ) -> GroupResult<Ticket> {
        let assignments = assignments.iter().map(|(id, it)| (*id, it.as_bytes())).collect();
        let sync =
            SyncRequest { sender: sender(name, epoch), protocol_type: None, protocol: None, assignments };
        self.request(|group, ticket, step| group.sync(&sync, ticket, step))
    }

    pub(super) fn reply(&mut self, ticket: GroupResult<Ticket>) -> GroupResult<Reply> {
        self.replies.remove(&ticket?).expect("the request still waits")
    }

    pub(super) fn heartbeat(&mut self, name: &str, epoch: i32) -> GroupResult {
        self.run(|group, step| group.heartbeat(sender(name, epoch), step.now).map(drop))
    }

    pub(super) fn send(&mut self, beat: Heartbeat) -> GroupResult<Progress> {
        self.run(|group, step| group.consumer_heartbeat(beat, step))
    }

    /// Commits an offset for partitions 0 and 1 of topic `t`.
    pub(super) fn commit(
        &mut self,
        sender: Sender<'_>,
        transaction: Option<TransactionId>,
        offset: i64,
    ) -> GroupResult {
        let offsets =
            [0, 1].map(|index| (("t".to_owned(), index), OffsetRow { offset, ..OffsetRow::default() }));
        self.run(|group, step| group.commit(sender, transaction, offsets.into(), step))
    }

    pub(super) fn committed(&self) -> Vec<i64> {
        self.group.offsets.committed.values().map(|row| row.offset).collect()
    }
}
