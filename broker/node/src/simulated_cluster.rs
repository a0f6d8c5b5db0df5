//! Brokers on one thread in simulated time, which a unit test can crash and disconnect. Calls take no time.
//! `tests/sim/broker_sim` runs brokers under random faults.
#![allow(clippy::unwrap_used, missing_docs)] // test support

use crate::node::Node;
use crate::testing::TestNode;
use bytes::Bytes;
use futures::future::{BoxFuture, LocalBoxFuture, pending};
use futures::{FutureExt as _, TryFutureExt as _};
use geminga_bookie_client::in_memory_bookies::MemoryBookies;
use geminga_bookie_client::ledgers::{LedgerClient, LedgerClientDeps};
use geminga_bookie_client::placement::StaticPlacement;
use geminga_bookie_client::quorum::QuorumSpec;
use geminga_broker_cluster::Peer;
use geminga_broker_gateway::Core;
use geminga_broker_rpc::{CallError, PeerLink, PeerStream, Service, StreamTransport, Transfer};
use geminga_broker_rules::Config;
use geminga_broker_rules::format::EntryFormats;
use geminga_broker_topic::loading::{Deps, Plugins};
use geminga_common::clock::{Clock, Mono};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::metadata::{
    LeaseId, MetaError, MetaFuture, MetadataStore, Op, Record, Txn, TxnOutcome, WatchEvent, WatchStream,
    cluster_level,
};
use geminga_common::rng::Rng;
use geminga_common::tasks::{OnFailure, TaskGroup};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Small, so that a fault often finds frames in transit.
const PIPE_BYTES: usize = 1024;

/// Advances the simulated time, which happens only when all tasks are idle.
pub async fn elapse(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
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

#[derive(Clone, Default)]
pub struct Network {
    cores: Arc<Mutex<BTreeMap<String, Weak<Core>>>>,
    streams: Arc<Mutex<Vec<CancellationToken>>>,
}

impl Network {
    fn core(&self, address: &str) -> Result<Arc<Core>, CallError> {
        self.cores.lock().get(address).and_then(Weak::upgrade).ok_or(CallError::Refused)
    }

    /// Breaks the connections of all streams, and returns how many were opened since the last call.
    pub fn cut_streams(&self) -> usize {
        let streams = std::mem::take(&mut *self.streams.lock());
        streams.iter().for_each(CancellationToken::cancel);
        streams.len()
    }
}

impl PeerLink for Network {
    fn call<'a>(&'a self, _: Service, address: &'a str, request: Bytes, _: Duration) -> Transfer<'a, Bytes> {
        Box::pin(async move {
            let answer = self.core(address)?.rpc().answer(request).await;
            answer.ok_or_else(|| CallError::NoAnswer("closed".to_owned()))
        })
    }
}

impl StreamTransport for Network {
    fn open<'a>(&'a self, _: Service, address: &'a str, header: Bytes) -> Transfer<'a, PeerStream> {
        Box::pin(async move {
            let core = self.core(address)?;
            let [(client, mut near), (mut far, server)] = [PIPE_BYTES; 2].map(tokio::io::duplex);
            let rpc = core.rpc().clone();
            let stop = core.tasks().token();
            let serve = async move { rpc.accept(header, Box::new(server)).await };
            let cut = stop.child_token();
            self.streams.lock().push(cut.clone());
            core.tasks().spawn("stream", OnFailure::Log, stop.run_until_cancelled_owned(serve).map(drop));
            core.tasks().spawn("network", OnFailure::Log, async move {
                cut.run_until_cancelled(tokio::io::copy_bidirectional(&mut near, &mut far)).await;
            });
            Ok(Box::new(client) as PeerStream)
        })
    }
}

/// A crashed broker cannot write metadata. Its topics still reach the bookies, so the next owner must fence them.
struct BrokerStore {
    listed: Arc<AtomicUsize>,
    store: Arc<MemoryStore>,
    tasks: TaskGroup,
    silent_watches: Vec<String>,
    /// Keeps the silent watches open.
    unused_senders: Mutex<Vec<mpsc::Sender<WatchEvent>>>,
}

impl MetadataStore for BrokerStore {
    geminga_common::delegate_store!(store: get leases pace);

    fn watch<'a>(&'a self, prefix: &'a str) -> MetaFuture<'a, WatchStream> {
        if !self.silent_watches.iter().any(|it| it == prefix) {
            return self.store.watch(prefix);
        }
        let (sender, stream) = mpsc::channel(1);
        self.unused_senders.lock().push(sender);
        Box::pin(async { Ok(stream) })
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> MetaFuture<'a, Vec<Record>> {
        self.store
            .list(prefix, after, limit)
            .inspect_ok(|page| _ = self.listed.fetch_add(page.len(), Relaxed))
            .boxed()
    }

    fn txn(&self, txn: Txn) -> BoxFuture<'_, Result<TxnOutcome, MetaError>> {
        if self.tasks.token().is_cancelled() { pending().boxed() } else { self.store.txn(txn) }
    }
}

pub struct Broker {
    pub id: String,
    pub process: u64,
    pub server: TestNode,
    lease: LeaseId,
}

pub struct Cluster {
    pub clock: Arc<dyn Clock>,
    pub network: Network,
    pub formats: EntryFormats,
    /// The number of records that the brokers have listed.
    pub listed: Arc<AtomicUsize>,
    pub(crate) store: Arc<MemoryStore>,
    pub(crate) keys: Keys,
    bookies: MemoryBookies,
    /// Brokers that are added later get no events for these prefixes.
    pub silent_watches: Vec<String>,
    last_process: u64,
}

impl Cluster {
    pub async fn new() -> Self {
        let clock: Arc<dyn Clock> = Arc::new(SimulatedClock(Instant::now()));
        let store = Arc::new(MemoryStore::new(clock.clone()));
        let keys = Keys::new(&Config::default().cluster);
        cluster_level::initialize(&*store, &keys).await.unwrap();
        Self {
            clock,
            network: Network::default(),
            formats: EntryFormats::default(),
            listed: Arc::default(),
            store,
            keys,
            bookies: MemoryBookies::new(3),
            silent_watches: Vec::new(),
            last_process: 0,
        }
    }

    pub async fn add_broker(&mut self) -> Broker {
        self.start_broker(format!("broker-{}:1", self.last_process + 1)).await
    }

    /// Starts a new process, under a new id or that of an evicted broker.
    pub async fn start_broker(&mut self, id: String) -> Broker {
        self.last_process += 1;
        let process = self.last_process;
        let tasks = TaskGroup::new();
        let store = Arc::new(BrokerStore {
            listed: self.listed.clone(),
            store: self.store.clone(),
            tasks: tasks.clone(),
            silent_watches: self.silent_watches.clone(),
            unused_senders: Mutex::default(),
        });
        let ledgers = LedgerClient::new(LedgerClientDeps {
            rpc: Arc::new(self.bookies.clone()),
            meta: store.clone(),
            keys: self.keys.clone(),
            placement: Arc::new(StaticPlacement::new(self.bookies.refs())),
            quorum: QuorumSpec::new(3, 3, 2).unwrap(),
            limits: Default::default(),
            recovery: Default::default(),
            rng: Rng::seeded(process),
            tasks: tasks.clone(),
        });
        let alone = Deps::alone(store, Arc::new(ledgers), &tasks, &id).await;
        let peer = Peer::new(&alone.addresses, id.clone(), process);
        let lease = alone.session.held().unwrap().0;
        let ops = vec![
            Op::Put { key: self.keys.live_broker(&id), value: peer.member.encode(), lease: Some(lease) },
            Op::Put { key: self.keys.broker_link(&id), value: peer.encode(), lease: Some(lease) },
        ];
        self.store.txn(Txn { compares: Vec::new(), ops }).await.unwrap();
        let link = Arc::new(self.network.clone());
        let deps =
            Deps { clock: self.clock.clone(), boot: process, in_cluster: true, link: Some(link), ..alone };
        let plugins = Plugins { formats: self.formats.clone(), ..Plugins::default() };
        let node = Node::start(Config::default(), deps, plugins).await.unwrap();
        let core = node.core();
        core.rpc().transport.get_or_init(|| Box::new(self.network.clone()));
        self.network.cores.lock().insert(id.clone(), Arc::downgrade(core));
        elapse(1).await;
        Broker { id, process, server: TestNode::new(node), lease }
    }

    /// Stops a broker, which keeps its lease.
    pub fn kill(&self, broker: &Broker) {
        broker.server.core.tasks().stop();
        self.network.cores.lock().remove(&broker.id);
    }

    /// Registers a running broker again, as it does after an eviction.
    pub async fn register_again(&self, broker: &Broker) {
        let Record { key, value, .. } =
            self.store.get(&self.keys.broker_link(&broker.id)).await.unwrap().unwrap();
        let ops = vec![Op::Put { key, value, lease: Some(broker.lease) }];
        self.store.txn(Txn { compares: Vec::new(), ops }).await.unwrap();
    }

    /// Stops a broker, and revokes its lease as the failure detector would.
    pub async fn crash(&self, broker: &Broker) {
        self.kill(broker);
        self.store.lease_revoke(broker.lease).await.unwrap();
    }
}

/// In simulated time.
const CASE_TIMEOUT: Duration = Duration::from_secs(8 * 3600);

/// Polls a case between any two polls of other tasks, so that it can inject a fault at each step.
pub fn run(case: LocalBoxFuture<'_, ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .event_interval(1)
        .build();
    // Dropping the brokers' tasks during a panic would abort the process.
    let case = std::panic::AssertUnwindSafe(case).catch_unwind();
    let result = runtime.unwrap().block_on(async { tokio::time::timeout(CASE_TIMEOUT, case).await });
    result.expect("the case completes").unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}
