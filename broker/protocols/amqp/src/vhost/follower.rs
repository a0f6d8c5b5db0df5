//! Applies the coordinator's messages to this broker's copy of a topology, and renews its lease.

use super::link::{Hello, LEASE, ToCoordinator, ToFollower};
use crate::error::Exception;
use crate::topology::{Request, Topology};
use geminga_broker_core::rpc::{CancellationToken, Client, Requests, Room, RouteError};
use geminga_broker_core::{Session, TopicError};
use geminga_common::clock::{Clock, Mono};
use parking_lot::RwLock;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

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
    pub(super) ended: CancellationToken,
    pub(super) clock: Arc<dyn Clock>,
}

pub(super) struct Follower {
    pub(super) hello: Hello,
    pub(super) shared: Arc<Shared>,
    /// When the unanswered request for a lease was sent.
    pub(super) renewing_since: Option<Mono>,
    pub(super) has_snapshot: bool,
}

impl Follower {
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
        (self.renewing_since, self.has_snapshot) = (None, false);
        self.renew(requests);
        requests.resend(self, |(_, reply, _)| !reply.is_closed());
    }

    fn disconnected(&mut self, _: &mut Requests<Self>, error: &TopicError) -> bool {
        if matches!(error, TopicError::NamespaceNotFound(_)) {
            self.shared.ended.cancel();
        }
        true
    }

    fn standing(&self) -> Option<Duration> {
        Some(Duration::ZERO)
    }

    fn receive(&mut self, requests: &mut Requests<Self>, message: ToFollower) -> Result<(), TopicError> {
        let mut state = self.shared.state.write();
        match message {
            ToFollower::Snapshot(version, rows) => {
                state.topology.restore(rows);
                (state.is_settled, self.has_snapshot) = (false, true);
                self.shared.changed.notify_one();
                self.shared.exchanges_changed.notify_one();
                requests.send(ToCoordinator::Applied(version));
            }
            // Changes that precede the snapshot are contained in it.
            _ if !self.has_snapshot => {}
            ToFollower::Changes(version, changes) => {
                changes.into_iter().for_each(|change| state.topology.apply(change));
                state.is_settled = false;
                self.shared.changed.notify_one();
                self.shared.exchanges_changed.notify_one();
                requests.send(ToCoordinator::Applied(version));
            }
            ToFollower::Settled => state.is_settled = true,
            ToFollower::Lease => {
                state.lease_until = self.renewing_since.take().ok_or(TopicError::NotReady)? + LEASE;
                self.shared.got_lease.notify_waiters();
            }
            ToFollower::Answer(result) => {
                drop(requests.remove_oldest().ok_or(TopicError::NotReady)?.1.send(result))
            }
        }
        Ok(())
    }
}
