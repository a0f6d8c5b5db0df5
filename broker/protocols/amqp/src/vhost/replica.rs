//! A broker's copy of the topology of a virtual host.

use super::link::LEASE;
use crate::error::Exception;
use crate::topology::{Request, Topology, plan};
use geminga_common::clock::{Clock, Mono};
use parking_lot::{MappedRwLockReadGuard, RwLock, RwLockReadGuard};
use std::sync::Arc;
use tokio::sync::{Notify, mpsc, oneshot};

/// The most requests that wait to be sent, and the most that wait for an answer.
pub(super) const REQUESTS_MAX: usize = 256;

pub(super) type Call = (Request, oneshot::Sender<Result<(), Exception>>);

pub(super) struct State {
    pub(super) topology: Topology,
    pub(super) lease_until: Mono,
    /// Whether all other brokers are known to have this topology too.
    pub(super) is_settled: bool,
}

/// Methods wait for as long as the coordinator is unreachable, and fail only when the replica has ended.
pub(crate) struct Replica {
    pub(super) state: RwLock<State>,
    /// The lease is renewed on demand, so an idle virtual host writes nothing.
    pub(super) wants_lease: Notify,
    pub(super) got_lease: Notify,
    /// Notified when the topology has changed.
    pub(super) changed: Notify,
    calls: mpsc::Sender<Call>,
    clock: Arc<dyn Clock>,
}

impl Replica {
    pub(super) fn new(clock: Arc<dyn Clock>) -> (Self, mpsc::Receiver<Call>) {
        let (calls, receiver) = mpsc::channel(REQUESTS_MAX);
        let state = State { topology: Topology::new(Vec::new()), lease_until: Mono::ZERO, is_settled: false };
        (
            Self {
                state: state.into(),
                wants_lease: Notify::new(),
                got_lease: Notify::new(),
                changed: Notify::new(),
                calls,
                clock,
            },
            receiver,
        )
    }

    fn leased(&self) -> Option<RwLockReadGuard<'_, State>> {
        let state = self.state.read();
        let left = state.lease_until.saturating_sub(self.clock.mono());
        if left < LEASE / 2 {
            self.wants_lease.notify_one();
        }
        (!left.is_zero()).then_some(state)
    }

    /// Reads a topology that has every change that was confirmed before the call.
    pub(crate) async fn read<T>(
        &self,
        read: impl FnOnce(&Topology) -> Result<T, Exception>,
    ) -> Result<T, Exception> {
        loop {
            let got_lease = self.got_lease.notified();
            if let Some(state) = self.leased() {
                return read(&state.topology);
            }
            tokio::select! {
                () = got_lease => {}
                () = self.ended() => return Err(Exception::unavailable()),
            }
        }
    }

    /// The topology as last received, which may be out of date.
    pub(crate) fn latest(&self) -> MappedRwLockReadGuard<'_, Topology> {
        RwLockReadGuard::map(self.state.read(), |state| &state.topology)
    }

    /// Completes when the request is durable and in effect on all brokers. A repeated declaration is answered here.
    pub(crate) async fn request(&self, request: Request) -> Result<(), Exception> {
        // A declaration of the closed connection may still be on its way.
        if !matches!(request, Request::CloseConnection(_))
            && let Some(state) = self.leased().filter(|state| state.is_settled)
            && plan(&state.topology, &request)?.is_empty()
        {
            return Ok(());
        }
        let (reply, answer) = oneshot::channel();
        self.calls.send((request, reply)).await.map_err(|_| Exception::unavailable())?;
        answer.await.map_err(|_| Exception::unavailable())?
    }

    /// Completes when the namespace is deleted or the broker stops.
    pub(crate) async fn ended(&self) {
        self.calls.closed().await;
    }
}
