//! Keeps a replica connected to its coordinator, on whichever broker that runs.

use super::coordinator::Coordinators;
use super::link::{Hello, LEASE, ToCoordinator, ToFollower, send, shard_of};
use super::replica::{Call, REQUESTS_MAX, Replica};
use geminga_broker_core::TopicError;
use geminga_broker_core::streams::{FrameReader, FrameSender, StreamService, frames};
use geminga_common::clock::Mono;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::mpsc;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct Follower<'a> {
    coordinators: &'a Coordinators,
    replica: &'a Replica,
    calls: mpsc::Receiver<Call>,
    unanswered: VecDeque<Call>,
    /// When the unanswered request for a lease was sent.
    renewing_since: Option<Mono>,
}

impl<'a> Follower<'a> {
    pub(super) fn new(
        coordinators: &'a Coordinators,
        replica: &'a Replica,
        calls: mpsc::Receiver<Call>,
    ) -> Self {
        Self { coordinators, replica, calls, unanswered: VecDeque::new(), renewing_since: None }
    }

    /// Returns when the namespace no longer exists.
    pub(super) async fn run(mut self, hello: Hello) {
        loop {
            match self.connect(&hello).await {
                Ok((sender, reader)) => self.follow(&sender, reader).await.unwrap_or_default(),
                Err(TopicError::NamespaceNotFound(_)) => return,
                Err(error) => {
                    tracing::debug!(namespace = %hello.namespace, %error, "cannot reach the AMQP topology")
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn connect(&self, hello: &Hello) -> Result<(FrameSender, FrameReader), TopicError> {
        let Coordinators { core, table, .. } = self.coordinators;
        let owner = Box::pin(table.owner(&shard_of(&hello.namespace))).await?;
        let header = serde_json::to_vec(hello).expect("the header is serializable");
        Ok(frames(core.tasks(), core.streams().open(&owner, StreamService::AmqpTopology, &header).await?))
    }

    /// Returns `None` when the stream ends.
    async fn follow(&mut self, sender: &FrameSender, mut reader: FrameReader) -> Option<()> {
        self.renew(sender);
        self.unanswered.retain(|(_, reply)| !reply.is_closed());
        self.unanswered
            .iter()
            .for_each(|(request, _)| send(sender, &ToCoordinator::Request(request.clone())));
        let mut has_snapshot = false;
        loop {
            tokio::select! {
                frame = reader.next() => {
                    let message = serde_json::from_slice(&frame?).ok()?;
                    // Changes that precede the snapshot are contained in it.
                    has_snapshot |= matches!(message, ToFollower::Snapshot(..));
                    if has_snapshot {
                        self.receive(message, sender)?;
                    }
                }
                Some(call) = self.calls.recv(), if self.unanswered.len() < REQUESTS_MAX => {
                    send(sender, &ToCoordinator::Request(call.0.clone()));
                    self.unanswered.push_back(call);
                }
                () = self.replica.wants_lease.notified(), if self.renewing_since.is_none() => {
                    if self.replica.state.read().lease_until < self.now() + LEASE / 2 {
                        self.renew(sender);
                    }
                }
            }
        }
    }

    fn now(&self) -> Mono {
        self.coordinators.core.clock().mono()
    }

    fn renew(&mut self, sender: &FrameSender) {
        self.renewing_since = Some(self.now());
        send(sender, &ToCoordinator::Renew);
    }

    fn receive(&mut self, message: ToFollower, sender: &FrameSender) -> Option<()> {
        let mut state = self.replica.state.write();
        match message {
            ToFollower::Snapshot(version, rows) => {
                state.topology.restore(rows);
                state.is_settled = false;
                self.replica.changed.notify_one();
                send(sender, &ToCoordinator::Applied(version));
            }
            ToFollower::Changes(version, changes) => {
                changes.into_iter().for_each(|change| state.topology.apply(change));
                state.is_settled = false;
                self.replica.changed.notify_one();
                send(sender, &ToCoordinator::Applied(version));
            }
            ToFollower::Settled => state.is_settled = true,
            ToFollower::Lease => {
                state.lease_until = self.renewing_since.take()? + LEASE;
                self.replica.got_lease.notify_waiters();
            }
            ToFollower::Answer(result) => drop(self.unanswered.pop_front()?.1.send(result)),
        }
        Some(())
    }
}
