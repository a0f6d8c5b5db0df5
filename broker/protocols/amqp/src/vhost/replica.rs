//! A broker's copy of the topology of a virtual host.

use super::follower::{Follower, Shared, State};
use super::link::{Hello, LEASE, shard_of};
use crate::error::Exception;
use crate::topology::{Request, Topology, plan};
use geminga_broker_gateway::{Core, Session};
use geminga_broker_rpc::{Channel, Window};
use geminga_common::clock::Mono;
use geminga_common::names::TenantName;
use geminga_common::tenant_pool::TenantPool;
use parking_lot::{MappedRwLockReadGuard, RwLockReadGuard};
use std::sync::Arc;
use tokio::sync::oneshot;

/// The most requests that wait for an answer.
const REQUESTS_MAX: usize = 256;

/// Methods wait for as long as the coordinator is unreachable, and fail only when the replica has ended.
pub(crate) struct Replica {
    pub(super) shared: Arc<Shared>,
    channel: Channel<Follower>,
    window: Window,
}

impl Replica {
    pub(super) fn new(core: &Arc<Core>, hello: Hello) -> Self {
        let state = State { topology: Topology::new(Vec::new()), lease_until: Mono::ZERO, is_settled: false };
        let ended = core.tasks().token().child_token();
        let clock = core.clock().clone();
        let shared = Arc::new(Shared {
            state: state.into(),
            got_lease: Default::default(),
            changed: Default::default(),
            exchanges_changed: Default::default(),
            has_job: Default::default(),
            ended,
            clock,
        });
        let session = Session::internal(core, &hello.namespace);
        let key = shard_of(&hello.namespace).into();
        let follower = Follower::new(hello, shared.clone());
        let channel = Channel::until(shared.ended.clone(), session, key, follower);
        Self { shared, channel, window: Window::new(REQUESTS_MAX) }
    }

    /// Runs the follower's jobs. Returns when the broker stops.
    pub(super) async fn run_jobs(&self, pool: &TenantPool, tenant: &TenantName) {
        loop {
            self.shared.has_job.notified().await;
            let Some((job, stream)) = self.channel.with(|follower, _| follower.take_job()) else { continue };
            let Ok(update) = pool.run_for_routing(tenant, job).await else { return };
            self.channel.with(|follower, requests| follower.resume(requests, update, stream));
        }
    }

    /// The topology, if it has every change that was confirmed before `at`. The lease is renewed on demand, so an idle
    /// virtual host writes nothing.
    fn leased(&self, at: Mono) -> Option<RwLockReadGuard<'_, State>> {
        let with_time = |left| Some(self.shared.state.read()).filter(|it| it.lease_until > at + left);
        with_time(LEASE / 2).or_else(|| {
            self.channel.with(Follower::renew);
            with_time(Mono::ZERO)
        })
    }

    /// Reads a topology that has every change that was confirmed before the call.
    pub(crate) async fn read<T>(
        &self,
        read: impl FnOnce(&Topology) -> Result<T, Exception>,
    ) -> Result<T, Exception> {
        // On slow storage a lease may have expired when it arrives, but it still covers the calls that waited for it.
        let called_at = self.shared.clock.mono();
        loop {
            let got_lease = self.shared.got_lease.notified();
            if let Some(state) = self.leased(called_at) {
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
        RwLockReadGuard::map(self.shared.state.read(), |state| &state.topology)
    }

    /// Completes when the request is durable and in effect on all brokers. A repeated declaration is answered here.
    pub(crate) async fn request(&self, request: Request) -> Result<(), Exception> {
        // A declaration of the closed connection may still be on its way.
        if !matches!(request, Request::CloseConnection(_))
            && let Some(state) = self.leased(self.shared.clock.mono()).filter(|state| state.is_settled)
            && plan(&state.topology, &request)?.is_empty()
        {
            return Ok(());
        }
        let (reply, answer) = oneshot::channel();
        self.channel.push((request, reply, self.window.reserve(1).await));
        answer.await.map_err(|_| Exception::unavailable())?
    }

    /// Completes when the namespace is deleted or the broker stops.
    pub(crate) async fn ended(&self) {
        self.shared.ended.cancelled().await;
    }
}
