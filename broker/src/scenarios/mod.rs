//! Tests of a whole broker through its socket, with bookies and metadata in memory and a clock that can jump
//! ahead.
#![allow(clippy::disallowed_methods)] // real sockets, so real time

mod admin;
mod batches;
mod client;
mod compaction;
mod deduplication;
mod delayed_delivery;
mod filters;
mod health;
mod indexed;
mod messages;
mod publish_order;
mod rates;
mod replication;
mod selectors;
mod stats;
mod transactions;
mod unloaded_topics;
mod workbench;

use crate::{Broker, Config, Deps};
use client::{Client, TIMEOUT, TOPIC};
use geminga_bookie_client::in_memory_bookies::{Faults, MemoryBookies};
use geminga_bookie_client::ledgers::{LedgerClient, LedgerClientDeps};
use geminga_bookie_client::quorum::QuorumSpec;
use geminga_bookie_client::rpc::BookieRef;
use geminga_broker_admin::Backend;
use geminga_broker_admin::stats::TopicStats;
use geminga_broker_catalog::Policies;
use geminga_broker_gateway::Session;
use geminga_broker_node::testing::TestNode;
use geminga_common::clock::{Clock, Mono, SystemClock};
use geminga_common::ids::BookieId;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::metadata::{MetaError, MetaFuture, MetadataStore, Record};
use geminga_common::names::TopicName;
use geminga_common::rng::Rng;
use geminga_common::tasks::TaskGroup;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;
use tokio::net::TcpListener;

fn topic() -> TopicName {
    TopicName::parse(TOPIC).unwrap()
}

/// Faults and limits that a test can change while the broker runs.
#[derive(Default)]
struct Switches {
    no_bookies: AtomicBool,
    metadata_down: AtomicBool,
    /// The largest entry that the bookie accepts, in bytes; 0 for no limit.
    entry_limit: AtomicU64,
    clock_ahead_ms: AtomicU64,
}

struct JumpingClock(Arc<dyn Clock>, Arc<Switches>);

impl Clock for JumpingClock {
    fn mono(&self) -> Mono {
        self.0.mono() + Duration::from_millis(self.1.clock_ahead_ms.load(SeqCst))
    }

    fn wall_ms(&self) -> u64 {
        self.0.wall_ms() + self.1.clock_ahead_ms.load(SeqCst)
    }
}

/// A metadata store whose reads fail while it is down. Each failure takes 30 s on the broker's clock, which
/// uses up any retry deadline.
struct FailingStore {
    inner: MemoryStore,
    switches: Arc<Switches>,
}

impl MetadataStore for FailingStore {
    geminga_common::delegate_store!(inner: list txn watch leases pace);

    fn get<'a>(&'a self, key: &'a str) -> MetaFuture<'a, Option<Record>> {
        if !self.switches.metadata_down.load(SeqCst) {
            return self.inner.get(key);
        }
        self.switches.clock_ahead_ms.fetch_add(30_000, SeqCst);
        Box::pin(async { Err(MetaError::Unavailable("switched off".into())) })
    }
}

struct Server {
    admin: Backend,
    session: Session,
    metadata: Arc<dyn MetadataStore>,
    address: SocketAddr,
    bookies: MemoryBookies,
    switches: Arc<Switches>,
}

impl Server {
    async fn start() -> Self {
        let tasks = TaskGroup::new();
        let bookies = MemoryBookies::new(1);
        let switches = Arc::<Switches>::default();
        let inner = MemoryStore::new(SystemClock::shared());
        let metadata: Arc<dyn MetadataStore> = Arc::new(FailingStore { inner, switches: switches.clone() });
        let all = bookies.refs();
        let switch = switches.clone();
        let placement = move |_: usize, exclude: &[BookieRef]| {
            let usable = |bookie: &&BookieRef| !switch.no_bookies.load(SeqCst) && !exclude.contains(bookie);
            all.iter().filter(usable).cloned().collect()
        };
        let ledgers = LedgerClient::new(LedgerClientDeps {
            placement: Arc::new(placement),
            rpc: Arc::new(bookies.clone()),
            meta: metadata.clone(),
            keys: Keys::new("standalone"),
            quorum: QuorumSpec::SINGLE,
            limits: Default::default(),
            recovery: Default::default(),
            rng: Rng::seeded(1),
            tasks: tasks.clone(),
        });
        let mut deps = Deps::alone(metadata.clone(), Arc::new(ledgers), &tasks, "127.0.0.1:1").await;
        deps.clock = Arc::new(JumpingClock(deps.clock, switches.clone()));
        let switch = switches.clone();
        deps.lowest_entry_limit = Arc::new(move || {
            let limit = switch.entry_limit.load(SeqCst);
            (limit > 0).then(|| (BookieId::new("bookie-0").unwrap(), limit))
        });
        let broker = Broker::start(Config::default(), deps).await.unwrap();
        let listen = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let pulsar = listen().await;
        let address = pulsar.local_addr().unwrap();
        broker.serve(
            crate::Listeners::plain(pulsar, listen().await),
            geminga_common::connections::ConnectionLimits::NONE,
        );
        let TestNode { admin, .. } = TestNode::new(broker.node.clone());
        // The same principal as that of the connections, so that they may use its transactions.
        let session = Session::unauthenticated(broker.core.clone(), "test".into());
        Self { admin: Backend(admin, broker.node.clone()), session, metadata, address, bookies, switches }
    }

    /// A connection that announces this client version.
    async fn connect(&self, version: &str) -> Client {
        Client::connect(self.address, version).await
    }

    fn bookie(&self, change: impl FnOnce(&mut Faults)) {
        self.bookies.faults(&self.bookies.refs()[0].id, change);
    }

    async fn set_policies(&self, change: impl Fn(&mut Policies) + Send + Sync) {
        let change = |policies: &mut Policies| {
            change(policies);
            Ok(())
        };
        self.admin.0.namespaces().update_policies(topic().namespace(), change).await.unwrap();
    }

    async fn stats(&self) -> TopicStats {
        self.admin.topic_stats(&topic(), Default::default()).await.unwrap()
    }

    /// The sequence ids of all entries in the topic, in order.
    async fn stored(&self) -> Vec<u64> {
        let mut reader = self.connect("reader").await;
        reader.subscribe("check", Default::default(), 1000).await;
        let mut ids = Vec::new();
        for _ in 0..self.stats().await.subscriptions["check"].msg_backlog {
            ids.push(reader.message().await.sequence_id);
        }
        ids
    }
}

async fn eventually(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    assert!(tokio::time::timeout(TIMEOUT, wait).await.is_ok(), "timed out: {what}");
}
