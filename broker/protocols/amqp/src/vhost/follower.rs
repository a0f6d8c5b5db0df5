//! Applies the coordinator's messages to this broker's copy of a topology, and renews its lease.

use super::link::{Hello, LEASE, ToCoordinator, ToFollower};
use crate::error::Exception;
use crate::topology::{Change, Request, Topology};
use geminga_broker_gateway::Session;
use geminga_broker_rpc::{Client, Requests, Room, RouteError};
use geminga_broker_rules::TopicError;
use geminga_common::clock::{Clock, Mono};
use geminga_common::tenant_pool::CpuBudget;
use parking_lot::RwLock;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::CancellationToken;

pub(super) struct State {
    pub(super) topology: Topology,
    pub(super) lease_until: Mono,
    /// Whether all other brokers are known to have this topology too.
    pub(super) is_settled: bool,
}

pub(super) struct Shared {
    /// Must not be held while the follower's channel is used.
    pub(super) state: RwLock<State>,
    pub(super) got_lease: Notify,
    /// Notified when the topology has changed.
    pub(super) changed: Notify,
    /// The same, for the task that routes delayed messages.
    pub(super) exchanges_changed: Notify,
    /// Notified when the follower has a [`Job`].
    pub(super) has_job: Notify,
    pub(super) ended: CancellationToken,
    pub(super) clock: Arc<dyn Clock>,
}

/// Matches patterns in the tenant pool, and returns the update of the topology.
pub(super) type Job = Box<dyn FnOnce() -> Update + Send>;
pub(super) type Update = Box<dyn FnOnce(&mut Topology) + Send>;

pub(super) struct Follower {
    hello: Hello,
    shared: Arc<Shared>,
    /// When the unanswered request for a lease was sent.
    renewing_since: Option<Mono>,
    has_snapshot: bool,
    /// Counts the streams, so that the result of an earlier one's job is dropped.
    stream: u64,
    job: Option<Job>,
    /// The messages that wait for a job. The first is the rest of the message that needs it.
    waiting: VecDeque<ToFollower>,
}

impl Follower {
    pub(super) fn new(hello: Hello, shared: Arc<Shared>) -> Self {
        Self {
            hello,
            shared,
            renewing_since: None,
            has_snapshot: false,
            stream: 0,
            job: None,
            waiting: VecDeque::new(),
        }
    }

    /// Returns a job that has not started, with the stream to pass to [`Self::resume`].
    pub(super) fn take_job(&mut self) -> Option<(Job, u64)> {
        self.job.take().map(|job| (job, self.stream))
    }

    /// Applies the result of a job, and the messages that have waited for it.
    pub(super) fn resume(&mut self, requests: &mut Requests<Self>, update: Update, stream: u64) {
        if stream != self.stream {
            return;
        }
        update(&mut self.shared.state.write().topology);
        for message in std::mem::take(&mut self.waiting) {
            let _only_for_a_message_without_a_request = self.receive(requests, message);
        }
    }

    /// Drops the messages of a stream that has ended. The next one starts with a snapshot.
    fn forget_stream(&mut self) {
        self.stream += 1;
        self.job = None;
        self.waiting.clear();
    }

    fn postpone(&mut self, job: Job, rest: ToFollower) {
        self.job = Some(job);
        self.waiting.push_back(rest);
        self.shared.has_job.notify_one();
    }

    fn apply(&mut self, requests: &mut Requests<Self>, version: u64, changes: Vec<Change>) {
        let shared = self.shared.clone();
        let mut state = shared.state.write();
        state.is_settled = false;
        let mut changes = changes.into_iter();
        while let Some(change) = changes.next() {
            if !state.topology.is_cheap(&change) {
                let matching = state.topology.matching(change);
                let job = move || -> Update {
                    let matched = matching.run(&CpuBudget::unlimited());
                    Box::new(|topology| topology.apply_matched(matched))
                };
                return self.postpone(Box::new(job), ToFollower::Changes(version, changes.collect()));
            }
            state.topology.apply(change);
        }
        shared.changed.notify_one();
        shared.exchanges_changed.notify_one();
        requests.send(ToCoordinator::Applied(version));
    }

    pub(super) fn renew(&mut self, requests: &mut Requests<Self>) {
        if self.renewing_since.is_none() {
            self.renewing_since = Some(self.shared.clock.mono());
            requests.send(ToCoordinator::Renew);
        }
    }
}

impl Client for Follower {
    type Router = Session;
    type Open = Hello;
    type Request = (Request, oneshot::Sender<Result<(), Exception>>, Room);
    type Error = TopicError;

    fn opening(&self) -> Hello {
        self.hello.clone()
    }

    fn command(&mut self, _: u64, call: &mut Self::Request) -> Result<ToCoordinator, TopicError> {
        Ok(ToCoordinator::Request(call.0.clone()))
    }

    fn error(&self, error: RouteError<TopicError>) -> TopicError {
        error.into()
    }

    fn connected(&mut self, requests: &mut Requests<Self>) {
        self.forget_stream();
        self.renewing_since = None;
        self.has_snapshot = false;
        self.renew(requests);
        requests.resend(self, |(_, reply, _)| !reply.is_closed());
    }

    fn disconnected(&mut self, _: &mut Requests<Self>, error: &TopicError) -> bool {
        self.forget_stream();
        if matches!(error, TopicError::NamespaceNotFound(_)) {
            self.shared.ended.cancel();
        }
        true
    }

    fn standing(&self) -> Option<Duration> {
        Some(Duration::ZERO)
    }

    fn receive(&mut self, requests: &mut Requests<Self>, message: ToFollower) -> Result<(), TopicError> {
        match message {
            _ if !self.waiting.is_empty() => self.waiting.push_back(message),
            ToFollower::Snapshot(version, rows) => {
                self.has_snapshot = true;
                self.shared.state.write().is_settled = false;
                if Topology::is_cheap_to_build(&rows) {
                    self.shared.state.write().topology.restore(Topology::new(rows));
                    self.apply(requests, version, Vec::new());
                } else {
                    let job = move || -> Update {
                        let new = Topology::new(rows);
                        Box::new(|topology| topology.restore(new))
                    };
                    self.postpone(Box::new(job), ToFollower::Changes(version, Vec::new()));
                }
            }
            // Changes that precede the snapshot are contained in it.
            _ if !self.has_snapshot => {}
            ToFollower::Changes(version, changes) => self.apply(requests, version, changes),
            ToFollower::Settled => self.shared.state.write().is_settled = true,
            ToFollower::Lease => {
                let asked_at = self.renewing_since.take().ok_or(TopicError::NotReady)?;
                self.shared.state.write().lease_until = asked_at + LEASE;
                self.shared.got_lease.notify_waiters();
            }
            ToFollower::Answer(result) => {
                drop(requests.remove_oldest().ok_or(TopicError::NotReady)?.1.send(result))
            }
        }
        Ok(())
    }
}
