//! Test support: a broker core on in-memory bookies and metadata, and a client that records what a topic
//! sends to it.
#![allow(clippy::unwrap_used, missing_docs)] // test support

pub mod auth;

pub use geminga_broker_topic::SeekTarget;
pub use geminga_broker_topic::loading::Plugins;
pub use geminga_broker_topic::snapshot::Snapshot;
pub use geminga_broker_topic::testing::{Event, Recorder};

use crate::node::Node;
use bytes::Bytes;
use geminga_bookie_client::in_memory_bookies::MemoryBookies;
use geminga_bookie_client::ledgers::{LedgerClient, LedgerClientDeps};
use geminga_bookie_client::placement::StaticPlacement;
use geminga_bookie_client::quorum::QuorumSpec;
use geminga_broker_auth::{Permission, Resource};
use geminga_broker_catalog::Policies;
use geminga_broker_gateway::session::{Admin, Producer};
use geminga_broker_gateway::{Core, Session};
use geminga_broker_rules::Config;
use geminga_broker_topic::loading::Deps;
use geminga_broker_topic::{NewEntry, SequenceIds};
use geminga_common::clock::{Clock, Mono, SystemClock};
use geminga_common::ids::Position;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::metadata::{MetadataStore, cluster_level};
use geminga_common::names::TopicName;
use geminga_common::rng::Rng;
use geminga_common::tasks::TaskGroup;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// A topic in `public/default`.
#[must_use]
pub fn topic(local: &str) -> TopicName {
    TopicName::parse(&format!("persistent://public/default/{local}")).unwrap()
}

/// The system clock plus an offset that a test can raise.
pub struct JumpingClock {
    system: Arc<dyn Clock>,
    ahead_ms: AtomicU64,
}

impl JumpingClock {
    pub fn jump(&self, by: Duration) {
        self.ahead_ms.fetch_add(by.as_millis() as u64, SeqCst);
    }
}

impl Clock for JumpingClock {
    fn mono(&self) -> Mono {
        self.system.mono() + Duration::from_millis(self.ahead_ms.load(SeqCst))
    }

    fn wall_ms(&self) -> u64 {
        self.system.wall_ms() + self.ahead_ms.load(SeqCst)
    }
}

/// The bookies and metadata on which a test starts one or more cores.
pub struct TestCluster {
    pub metadata: Arc<dyn MetadataStore>,
    pub bookies: MemoryBookies,
    pub clock: Arc<JumpingClock>,
    pub tasks: TaskGroup,
}

impl TestCluster {
    /// Creates a cluster of in-memory bookies. With more than one, ledgers use a write quorum of 2 and an ack
    /// quorum of 1.
    #[must_use]
    pub fn new(bookies: usize) -> Self {
        Self {
            metadata: Arc::new(MemoryStore::new(SystemClock::shared())),
            bookies: MemoryBookies::new(bookies),
            clock: Arc::new(JumpingClock { system: SystemClock::shared(), ahead_ms: AtomicU64::new(0) }),
            tasks: TaskGroup::new(),
        }
    }

    pub async fn deps(&self) -> Deps {
        cluster_level::initialize(&*self.metadata, &Keys::new(&Config::default().cluster)).await.unwrap();
        let several = self.bookies.refs().len() > 1;
        let ledgers = LedgerClient::new(LedgerClientDeps {
            rpc: Arc::new(self.bookies.clone()),
            meta: self.metadata.clone(),
            keys: Keys::new(&Config::default().cluster),
            placement: Arc::new(StaticPlacement::new(self.bookies.refs())),
            quorum: if several { QuorumSpec::new(2, 2, 1).unwrap() } else { QuorumSpec::SINGLE },
            limits: Default::default(),
            recovery: Default::default(),
            rng: Rng::seeded(1),
            tasks: self.tasks.clone(),
        });
        let deps = Deps::alone(self.metadata.clone(), Arc::new(ledgers), &self.tasks, "127.0.0.1:1").await;
        Deps { clock: self.clock.clone(), ..deps }
    }

    pub async fn start(&self, config: Config) -> TestNode {
        TestNode::new(Node::start(config, self.deps().await, Plugins::default()).await.unwrap())
    }
}

/// A running broker core with a session of an unauthenticated client.
pub struct TestNode {
    pub node: Arc<Node>,
    pub core: Arc<Core>,
    pub session: Session,
    pub admin: Admin,
}

impl TestNode {
    #[must_use]
    pub fn new(node: Arc<Node>) -> Self {
        let core = node.core().clone();
        let session = Session::of_role(core.clone(), SUPER_USER);
        let admin = session.admin(Permission::SuperUser, &Resource::Cluster).unwrap();
        Self { node, core, session, admin }
    }

    /// Changes the policies of `public/default`.
    pub async fn set_policies(&self, change: impl Fn(&mut Policies) + Send + Sync) {
        let change = |policies: &mut Policies| {
            change(policies);
            Ok(())
        };
        self.admin.namespaces().update_policies(topic("t").namespace(), change).await.unwrap();
    }

    /// Sends one entry for each payload, with sequence ids from 0.
    pub async fn send(&self, producer: &Producer, payloads: impl IntoIterator<Item = Bytes>) {
        let entries = payloads.into_iter().zip(0..).map(|(payload, first)| NewEntry {
            ids: SequenceIds { first, highest: None },
            messages: 1,
            publish_ms: 0,
            payload: payload.into(),
            chunk: false,
            is_delayed: false,
            encrypted: false,
        });
        producer.send(None, entries.collect(), None).await;
    }

    /// Publishes the payloads through a new producer, and returns their positions.
    pub async fn publish(&self, name: &TopicName, payloads: Vec<Bytes>) -> Vec<Position> {
        let client = Recorder::new();
        let count = payloads.len();
        let producer = self.session.producer(name, client.producer_spec(), None).await.unwrap();
        self.send(&producer, payloads).await;
        let mut positions = Vec::new();
        for sequence_id in 0..count as u64 {
            match client.next().await {
                Event::Receipt(id, position) if id == sequence_id => positions.push(position),
                other => panic!("{other:?} instead of receipt {sequence_id}"),
            }
        }
        producer.close(None);
        positions
    }
}

/// The role of [`TestNode`]'s session, which is a super user where authentication is on.
pub const SUPER_USER: &str = "root";
