//! Whole broker cores on one thread in simulated time, with faults in their metadata calls and their link.

use crate::config::Config;
use crate::core::Core;
use crate::deps::{Deps, Plugins};
use crate::maintenance;
use crate::testing::TestCore;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, pending};
use geminga_bookie_client::in_memory_bookies::MemoryBookies;
use geminga_bookie_client::ledgers::{LedgerClient, LedgerClientDeps};
use geminga_bookie_client::placement::StaticPlacement;
use geminga_bookie_client::quorum::QuorumSpec;
use geminga_broker_cluster::Peer;
use geminga_broker_cluster::placement::requests::Request;
use geminga_broker_rpc::{CallError, Format, PeerLink, Service};
use geminga_common::clock::{Clock, Mono};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::metadata::{MetaError, MetadataStore, Op, Txn, TxnOutcome, cluster_level};
use geminga_common::rng::Rng;
use geminga_common::tasks::TaskGroup;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The time that a transaction or a control request takes in each direction.
const LATENCY: Duration = Duration::from_millis(1);

/// What happens to one transaction or control request of a broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    CrashBefore,
    CrashAfter,
    RequestLost,
    ResponseLost,
}

struct SimulatedClock(Instant);

impl Clock for SimulatedClock {
    fn mono(&self) -> Mono {
        self.0.elapsed()
    }

    fn wall_ms(&self) -> u64 {
        1_000_000 + self.mono().as_millis() as u64
    }
}

type Network = Mutex<BTreeMap<String, (Weak<Core>, Arc<Process>)>>;

/// A broker's access to the metadata store and to other brokers. After a crash, no call returns. Its topics
/// can still reach the bookies, so a crash is also a test of fencing.
pub(super) struct Process {
    store: Arc<MemoryStore>,
    network: Weak<Network>,
    tasks: TaskGroup,
    /// The fault to inject, and the number of steps before it.
    planned: Mutex<Option<(Fault, usize)>>,
}

impl Process {
    pub(super) fn plan(&self, fault: Fault, after_steps: usize) {
        *self.planned.lock() = Some((fault, after_steps));
    }

    /// Cancels the planned fault, and returns whether it has happened.
    pub(super) fn disarm(&self) -> bool {
        self.planned.lock().take().is_none()
    }

    pub(super) fn crash(&self) {
        self.tasks.stop();
    }

    pub(super) fn has_crashed(&self) -> bool {
        self.tasks.token().is_cancelled()
    }

    /// Runs one step. Returns `None` if its request or response was lost.
    async fn step<T>(&self, is_counted: bool, call: impl Future<Output = T>) -> Option<T> {
        sleep(LATENCY).await;
        let due = |(_, steps): &mut (Fault, usize)| {
            is_counted && std::mem::replace(steps, steps.saturating_sub(1)) == 0
        };
        let fault = self.planned.lock().take_if(due).map(|(fault, _)| fault);
        let is_sent = !self.has_crashed() && !matches!(fault, Some(Fault::CrashBefore | Fault::RequestLost));
        let result = if is_sent { Some(call.await) } else { None };
        if matches!(fault, Some(Fault::CrashBefore | Fault::CrashAfter)) {
            self.crash();
        }
        sleep(LATENCY).await;
        if self.has_crashed() {
            return pending().await;
        }
        result.filter(|_| fault.is_none())
    }
}

impl MetadataStore for Process {
    geminga_common::delegate_store!(store: get list watch leases pace);

    fn txn(&self, txn: Txn) -> BoxFuture<'_, Result<TxnOutcome, MetaError>> {
        let step = self.step(true, async { self.store.txn(txn).await });
        step.map(|result| result.unwrap_or(Err(MetaError::Unknown("lost".to_owned())))).boxed()
    }
}

impl PeerLink for Process {
    fn call<'a>(
        &'a self,
        service: Service,
        address: &'a str,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Bytes, CallError>> {
        // Pings and load reports are periodic, and would shift the number of every other step.
        let is_counted =
            !matches!(Format::default().decode(request.clone()), Some((Request::Ping | Request::Load(_), _)));
        let deliver = async move {
            let target = self.network.upgrade().and_then(|network| network.lock().get(address).cloned());
            let running = target.filter(|(_, process)| !process.has_crashed());
            let core = running.and_then(|(core, _)| core.upgrade()).ok_or(CallError::Refused)?;
            let response = tokio::time::timeout(timeout, core.rpc().answer(service, request)).await;
            response.ok().flatten().ok_or_else(|| CallError::NoAnswer("timed out".to_owned()))
        };
        self.step(is_counted, deliver)
            .map(|result| result.unwrap_or(Err(CallError::NoAnswer("lost".to_owned()))))
            .boxed()
    }
}

pub(super) struct Broker {
    pub(super) id: String,
    pub(super) server: TestCore,
    pub(super) process: Arc<Process>,
}

pub(super) struct World {
    pub(super) store: Arc<MemoryStore>,
    pub(super) keys: Keys,
    pub(super) brokers: Vec<Broker>,
    clock: Arc<dyn Clock>,
    bookies: MemoryBookies,
    network: Arc<Network>,
}

impl World {
    pub(super) async fn new(brokers: usize) -> Self {
        let clock: Arc<dyn Clock> = Arc::new(SimulatedClock(Instant::now()));
        let (store, keys) =
            (Arc::new(MemoryStore::new(clock.clone())), Keys::new(&Config::default().cluster));
        cluster_level::initialize(&*store, &keys).await.unwrap();
        let bookies = MemoryBookies::new(3);
        let mut world = Self { store, keys, brokers: Vec::new(), clock, bookies, network: Arc::default() };
        for _ in 0..brokers {
            world.add_broker().await;
        }
        world
    }

    pub(super) async fn add_broker(&mut self) {
        let (boot, tasks) = (self.brokers.len() as u64, TaskGroup::new());
        let (id, network) = (format!("broker-{boot}:1"), Arc::downgrade(&self.network));
        let process = Arc::new(Process {
            store: self.store.clone(),
            network,
            tasks: tasks.clone(),
            planned: Mutex::default(),
        });
        let ledgers = LedgerClient::new(LedgerClientDeps {
            rpc: Arc::new(self.bookies.clone()),
            meta: process.clone(),
            keys: self.keys.clone(),
            placement: Arc::new(StaticPlacement::new(self.bookies.refs())),
            quorum: QuorumSpec::new(3, 3, 2).unwrap(),
            limits: Default::default(),
            recovery: Default::default(),
            rng: Rng::seeded(boot),
            tasks: tasks.clone(),
        });
        // The lease lasts a day, so only the failure detector ends it.
        let alone = Deps::alone(process.clone(), Arc::new(ledgers), &tasks, &id).await;
        self.register(&alone, boot).await;
        let deps =
            Deps { clock: self.clock.clone(), boot, in_cluster: true, link: Some(process.clone()), ..alone };
        let core = Core::start(Config::default(), deps, Plugins::default()).await.unwrap();
        self.network.lock().insert(id.clone(), (Arc::downgrade(&core), process.clone()));
        let (peers, own_id) = (core.peers().clone(), id.clone());
        let is_leader = move || peers.all().first().is_some_and(|first| first.member.id == own_id);
        maintenance::start_balancing(&core.topics, &core.balancing, is_leader);
        self.brokers.push(Broker { id, server: TestCore::new(core), process });
        // Let the others see and ping it.
        sleep(Duration::from_millis(300)).await;
    }

    async fn register(&self, deps: &Deps, boot: u64) {
        let (member, lease) = (deps.addresses.member(), deps.session.held().map(|(lease, _)| lease));
        let peer = Peer::new(&deps.addresses, member.id.clone(), boot);
        let ops = vec![
            Op::Put { key: self.keys.live_broker(&member.id), value: member.encode(), lease },
            Op::Put { key: self.keys.broker_link(&member.id), value: peer.encode(), lease },
        ];
        self.store.txn(Txn { compares: Vec::new(), ops }).await.unwrap();
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &Broker> {
        self.brokers.iter().filter(|broker| !broker.process.has_crashed())
    }
}

impl Drop for World {
    fn drop(&mut self) {
        self.brokers.iter().for_each(|broker| broker.process.crash());
    }
}
