//! Test support: a broker core on in-memory bookies and metadata, and a client that records what a topic
//! sends to it.
#![allow(clippy::unwrap_used, missing_docs)] // test support

pub mod auth;

use crate::config::Config;
use crate::core::Core;
use crate::deps::{Deps, Plugins};
use crate::error::TopicError;
use crate::session::{Admin, Producer, Session};
use crate::topic::{
    Activation, Client, ConsumerClosed, ConsumerSink, ConsumerSpec, DeliveredEntry, DeliveryInfo, NewEntry,
    NewOwner, ProducerSink, ProducerSpec, SequenceIds, Wake,
};
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_bookie_client::in_memory_bookies::MemoryBookies;
use geminga_bookie_client::ledgers::{LedgerClient, LedgerClientDeps};
use geminga_bookie_client::placement::StaticPlacement;
use geminga_bookie_client::quorum::QuorumSpec;
use geminga_broker_auth::{Permission, Principal, Resource};
use geminga_broker_catalog::Policies;
use geminga_common::clock::{Clock, Mono, SystemClock};
use geminga_common::ids::Position;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::metadata::{MetadataStore, cluster_level};
use geminga_common::names::{SubscriptionName, TopicName};
use geminga_common::rng::Rng;
use geminga_common::tasks::TaskGroup;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::Notify;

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

    pub async fn start(&self, config: Config) -> TestCore {
        TestCore::new(Core::start(config, self.deps().await, Plugins::default()).await.unwrap())
    }
}

/// A running broker core with a session of an unauthenticated client.
pub struct TestCore {
    pub core: Arc<Core>,
    pub session: Session,
    pub admin: Admin,
}

impl TestCore {
    #[must_use]
    pub fn new(core: Arc<Core>) -> Self {
        let session = Session::new(core.clone(), Principal::Role(SUPER_USER.into()), "test".into());
        let admin = session.admin(Permission::SuperUser, &Resource::Cluster).unwrap();
        Self { core, session, admin }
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

/// A call that the topic made to a test producer or consumer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    Receipt(u64, Position),
    Duplicate(u64),
    SendFailed(u64),
    Activated(Option<u64>),
    ProducerClosed(TopicError),
    /// A delivered entry: its position, payload and redelivery count.
    Entry(Position, Bytes, u32),
    Active(bool),
    EndOfTopic,
    ConsumerClosed(ConsumerClosed),
    /// The topic has moved to the broker with this id.
    Moved(String),
}

/// A client that is always alive and writable, and that records its events in order.
pub struct Recorder {
    id: u64,
    events: Mutex<VecDeque<Event>>,
    recorded: Notify,
}

impl Recorder {
    #[must_use]
    pub fn new() -> Arc<Self> {
        static IDS: AtomicU64 = AtomicU64::new(1 << 32);
        Arc::new(Self { id: IDS.fetch_add(1, SeqCst), events: Mutex::default(), recorded: Notify::new() })
    }

    #[must_use]
    pub fn producer_spec(self: &Arc<Self>) -> ProducerSpec {
        ProducerSpec::new(self.clone(), self.clone())
    }

    #[must_use]
    pub fn consumer_spec(self: &Arc<Self>, subscription: &str) -> ConsumerSpec {
        ConsumerSpec::new(self.clone(), self.clone(), SubscriptionName::parse(subscription).unwrap())
    }

    /// Waits for the next event, and panics if none comes.
    pub async fn next(&self) -> Event {
        tokio::time::timeout(Duration::from_secs(20), self.wait()).await.expect("an event")
    }

    /// Waits for the next event without a time limit.
    pub async fn wait(&self) -> Event {
        loop {
            if let Some(event) = self.events.lock().pop_front() {
                return event;
            }
            self.recorded.notified().await;
        }
    }

    /// Removes and returns the events so far.
    pub fn take_events(&self) -> Vec<Event> {
        self.events.lock().drain(..).collect()
    }

    fn record(&self, events: impl IntoIterator<Item = Event>) {
        self.events.lock().extend(events);
        self.recorded.notify_one();
    }
}

impl Client for Recorder {
    fn id(&self) -> u64 {
        self.id
    }

    fn address(&self) -> &str {
        "test"
    }

    fn version(&self) -> &str {
        "test"
    }

    fn probe(&self, _: Duration) -> BoxFuture<'_, bool> {
        Box::pin(async { true })
    }
}

impl ProducerSink for Recorder {
    fn receipts(&self, first: Position, sends: &[SequenceIds]) {
        let positions =
            std::iter::successors(Some(first), |at| Some(Position::new(at.ledger, at.entry.next())));
        self.record(sends.iter().zip(positions).map(|(ids, at)| Event::Receipt(ids.first, at)));
    }

    fn duplicates(&self, sends: &[SequenceIds]) {
        self.record(sends.iter().map(|ids| Event::Duplicate(ids.first)));
    }

    fn failed(&self, sends: &[SequenceIds], _: &str) {
        self.record(sends.iter().map(|ids| Event::SendFailed(ids.first)));
    }

    fn activated(&self, activation: Activation) {
        self.record([Event::Activated(activation.topic_epoch)]);
    }

    fn closed(&self, reason: &TopicError) {
        self.record([Event::ProducerClosed(reason.clone())]);
    }

    fn moved(&self, owner: &NewOwner) {
        self.record([Event::Moved(owner.member.id.clone())]);
    }
}

impl ConsumerSink for Recorder {
    fn deliver(&self, _: DeliveryInfo, entries: &mut dyn Iterator<Item = DeliveredEntry<'_>>) {
        self.record(
            entries.map(|entry| Event::Entry(entry.position, entry.payload.clone(), entry.redelivery_count)),
        );
    }

    fn is_writable_or_wait(&self, _: usize, _: &dyn Fn() -> Wake) -> bool {
        true
    }

    fn is_full(&self, _: bool) -> bool {
        false
    }

    fn active_changed(&self, active: bool) {
        self.record([Event::Active(active)]);
    }

    fn end_of_topic(&self) {
        self.record([Event::EndOfTopic]);
    }

    fn closed(&self, reason: ConsumerClosed) {
        self.record([Event::ConsumerClosed(reason)]);
    }

    fn moved(&self, owner: &NewOwner) {
        self.record([Event::Moved(owner.member.id.clone())]);
    }
}

/// The role of [`TestCore`]'s session, which is a super user where authentication is on.
pub const SUPER_USER: &str = "root";
