//! A fake broker that keeps topics and subscriptions in memory, and the real REST server on top of it.

use super::super::api::*;
use super::super::stats::{InternalStats, SubscriptionStats, TopicStats};
use crate::server::HttpServer;
use crate::state::Rest;
use bytes::BytesMut;
use geminga_broker_core::auth::RefusalCounts;
use geminga_broker_core::namespace::ownership::Member;
use geminga_broker_core::namespace::{Defaults, Namespaces};
use geminga_broker_core::quota::TenantUsage;
use geminga_broker_core::schema::SchemaRegistry;
use geminga_broker_core::testing::TestCluster;
use geminga_broker_core::topic::DelayedMessages;
use geminga_broker_core::topic::snapshot::CompactionStatus;
use geminga_broker_core::{Config, Core, Session};
use geminga_common::clock::ManualClock;
use geminga_common::ids::{EntryId, LedgerId, Position};
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::metadata::{MetadataStore, Op, Txn};
use geminga_common::names::{SubscriptionName, TenantName, TopicName};
use geminga_common::tasks::{OnFailure, TaskGroup};
use geminga_proto::pulsar::{KeyValue, MessageMetadata};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

pub(super) type Subs = BTreeMap<String, BTreeMap<String, String>>;

pub(super) struct Fake {
    pub(super) topics: Mutex<BTreeMap<TopicName, Subs>>,
    pub(super) calls: Mutex<Vec<String>>,
    pub(super) namespaces: Namespaces,
    pub(super) driver: Mutex<Option<&'static str>>,
    /// A topic for which the fake broker reports that another broker is the owner.
    pub(super) remote_topic: Mutex<Option<TopicName>>,
}

impl Fake {
    fn with<T>(
        &self,
        topic: &TopicName,
        f: impl FnOnce(&mut Subs) -> Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        match self.topics.lock().get_mut(topic) {
            Some(subs) => f(subs),
            None => Err(ApiError::TopicNotFound(topic.clone())),
        }
    }

    fn on_sub(&self, what: &str, topic: &TopicName, sub: &SubscriptionName) -> Result<(), ApiError> {
        self.with(topic, |subs| match subs.contains_key(sub.as_str()) {
            true => {
                self.calls.lock().push(format!("{what} {} {sub}", topic.local()));
                Ok(())
            }
            false => Err(ApiError::SubscriptionNotFound { topic: topic.clone(), subscription: sub.clone() }),
        })
    }

    fn stats(subs: &Subs) -> TopicStats {
        let sub =
            SubscriptionStats { msg_backlog: 3, subscription_type: "Shared".into(), ..Default::default() };
        let subscriptions = subs.keys().map(|name| (name.clone(), sub.clone())).collect();
        TopicStats { msg_in_counter: 5, subscriptions, ..TopicStats::unused() }
    }
}

pub(super) fn ready<'a, T: Send + 'a>(answer: Result<T, ApiError>) -> ApiFuture<'a, T> {
    Box::pin(async move { answer })
}

fn not_owner() -> ApiError {
    let (pulsar_url, http_url) = ("pulsar://other:6650".into(), "http://other:8080".into());
    ApiError::NotOwner(Box::new(Member { id: "other:6650".into(), pulsar_url, http_url }))
}

impl BrokerApi for Fake {
    fn addresses<'a>(&'a self, _: &'a Member) -> ApiFuture<'a, BrokerAddresses> {
        ready(Ok(self.this_broker()))
    }
    fn refusals(&self) -> Option<RefusalCounts> {
        None
    }
    fn this_broker(&self) -> BrokerAddresses {
        BrokerAddresses {
            broker_id: "h:8080".into(),
            broker_url: "pulsar://h:6650".into(),
            broker_url_tls: None,
            http_url: "http://h:8080".into(),
            http_url_tls: None,
        }
    }
    fn tenant_usage<'a>(&'a self, _: &'a TenantName) -> ApiFuture<'a, TenantUsage> {
        ready(Ok(TenantUsage { topics: 3, ..TenantUsage::default() }))
    }
    fn tenant_usage_on_broker(&self) -> BTreeMap<TenantName, TenantUsage> {
        BTreeMap::new()
    }
    fn brokers(&self) -> ApiFuture<'_, Vec<String>> {
        ready(Ok(vec!["h:8080".into()]))
    }
    fn leader(&self) -> ApiFuture<'_, BrokerAddresses> {
        ready(Ok(self.this_broker()))
    }
    fn bookies(&self) -> ApiFuture<'_, Vec<String>> {
        ready(Ok(vec!["b1".into()]))
    }
    fn health(&self) -> ApiFuture<'_, ()> {
        ready(Ok(()))
    }
    fn max_message_size(&self) -> usize {
        5 << 20
    }
    fn request_shutdown(&self) {
        self.calls.lock().push("shutdown".into());
    }
    fn scan_unloaded_topics(&self) -> ApiFuture<'_, ()> {
        self.calls.lock().push("scan".into());
        ready(Ok(()))
    }
    fn lookup<'a>(&'a self, _: &'a TopicName, _: Option<&'a str>) -> ApiFuture<'a, BrokerAddresses> {
        ready(Ok(self.this_broker()))
    }
    fn snapshot(&self) -> futures::future::BoxFuture<'_, Vec<(TopicName, TopicStats)>> {
        let all = self.topics.lock().iter().map(|(t, s)| (t.clone(), Fake::stats(s))).collect();
        Box::pin(async move { all })
    }
    fn create_topic<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, ()> {
        Box::pin(async move {
            if self.topics.lock().contains_key(topic) {
                return Err(ApiError::Conflict("exists".into()));
            }
            self.topics.lock().insert(topic.clone(), Subs::new());
            let keys = self.namespaces.cluster_keys();
            let key = if topic.is_persistent() { keys.topic(topic) } else { keys.non_persistent(topic) };
            let txn = Txn { compares: vec![], ops: vec![Op::put(key, &b"t"[..])] };
            self.namespaces.metadata().txn(txn).await.unwrap();
            Ok(())
        })
    }
    fn delete_topic<'a>(&'a self, topic: &'a TopicName, force: bool) -> ApiFuture<'a, ()> {
        Box::pin(async move {
            if self.remote_topic.lock().as_ref() == Some(topic) {
                return Err(not_owner());
            }
            // Simulates a producer that reconnects while other partitions are being deleted.
            if topic.partition_index().is_some() && self.namespaces.topic_creation_guard(topic).await.is_ok()
            {
                self.calls.lock().push(format!("{} could be recreated", topic.local()));
            }
            if topic.local().contains("busy") && !force {
                return Err(ApiError::Busy("Topic has active producers/subscriptions".into()));
            }
            self.topics.lock().remove(topic).ok_or_else(|| ApiError::TopicNotFound(topic.clone()))?;
            let key = self.namespaces.cluster_keys().topic(topic);
            let txn = Txn { compares: vec![], ops: vec![Op::delete(key)] };
            self.namespaces.metadata().txn(txn).await.unwrap();
            Ok(())
        })
    }
    fn unload_topic<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, ()> {
        ready(self.with(topic, |_| Ok(())))
    }
    fn terminate_topic<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, PartialPosition> {
        ready(self.with(topic, |_| Ok(Position::new(LedgerId(3), EntryId(2)).into())))
    }
    fn truncate_topic<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, ()> {
        ready(self.with(topic, |_| Ok(())))
    }
    fn trim_topic<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, ()> {
        ready(self.with(topic, |_| Ok(())))
    }
    fn require_topic_state<'a>(&'a self, _: &'a str) -> ApiFuture<'a, ()> {
        ready(Ok(()))
    }

    fn compact_topic<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, ()> {
        ready(self.with(topic, |_| Ok(())))
    }

    fn compaction_status<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, CompactionStatus> {
        ready(self.with(topic, |_| Ok(CompactionStatus::NotRun)))
    }

    fn delayed_messages<'a>(
        &'a self,
        topic: &'a TopicName,
        _: &'a SubscriptionName,
        _: usize,
    ) -> ApiFuture<'a, DelayedMessages> {
        ready(self.with(topic, |_| Ok(DelayedMessages { total: 0, first: Vec::new() })))
    }

    fn cancel_delayed<'a>(
        &'a self,
        topic: &'a TopicName,
        _: &'a SubscriptionName,
        _: Position,
    ) -> ApiFuture<'a, bool> {
        ready(self.with(topic, |_| Ok(false)))
    }

    fn offload_store(&self) -> Option<OffloadStore> {
        let driver = (*self.driver.lock())?;
        Some(OffloadStore { driver, bucket: "tier".to_owned(), endpoint: "http://s3:9000".to_owned() })
    }
    fn offload_topic<'a>(&'a self, _: &'a TopicName, _: Position) -> ApiFuture<'a, ()> {
        ready(Ok(()))
    }
    fn offload_status<'a>(&'a self, _: &'a TopicName) -> ApiFuture<'a, OffloadStatus> {
        ready(Ok(OffloadStatus::default()))
    }
    fn topic_stats<'a>(&'a self, topic: &'a TopicName, _: StatsOptions) -> ApiFuture<'a, TopicStats> {
        ready(self.with(topic, |subs| Ok(Fake::stats(subs))))
    }
    fn internal_stats<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, InternalStats> {
        ready(self.with(topic, |_| Ok(InternalStats::default())))
    }
    fn last_message_id<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, PartialPosition> {
        ready(self.with(topic, |_| Ok(PartialPosition { ledger: Some(LedgerId(3)), entry: None })))
    }
    fn find_by_time<'a>(&'a self, topic: &'a TopicName, since: u64) -> ApiFuture<'a, PartialPosition> {
        ready(self.with(topic, |_| Ok(Position::new(LedgerId(3), EntryId(since)).into())))
    }
    fn find_by_index<'a>(&'a self, topic: &'a TopicName, index: u64) -> ApiFuture<'a, Position> {
        ready(self.with(topic, |_| Ok(Position::new(LedgerId(3), EntryId(index)))))
    }
    fn read_entry<'a>(&'a self, topic: &'a TopicName, at: Position) -> ApiFuture<'a, StoredEntry> {
        ready(self.with(topic, |_| match at.entry.0 {
            0 => Ok(entry(at)),
            _ => Err(ApiError::MessageNotFound("Message not found".into())),
        }))
    }
    fn examine<'a>(&'a self, topic: &'a TopicName, _: bool, _: u64) -> ApiFuture<'a, Option<StoredEntry>> {
        ready(self.with(topic, |_| Ok(None)))
    }
    fn backlog_bytes_from<'a>(&'a self, topic: &'a TopicName, _: PartialPosition) -> ApiFuture<'a, u64> {
        ready(self.with(topic, |_| Ok(102)))
    }
    fn subscriptions<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, Vec<String>> {
        ready(self.with(topic, |subs| Ok(subs.keys().cloned().collect())))
    }
    fn create_subscription<'a>(
        &'a self,
        topic: &'a TopicName,
        sub: &'a SubscriptionName,
        at: Target,
        properties: BTreeMap<String, String>,
    ) -> ApiFuture<'a, ()> {
        if self.remote_topic.lock().as_ref() == Some(topic) {
            return ready(Err(not_owner()));
        }
        self.calls.lock().push(format!("create {sub} {at:?}"));
        let mut topics = self.topics.lock();
        let subs = topics.entry(topic.clone()).or_default();
        let old = subs.insert(sub.to_string(), properties);
        ready(if old.is_some() { Err(ApiError::Conflict("exists".into())) } else { Ok(()) })
    }
    fn delete_subscription<'a>(
        &'a self,
        topic: &'a TopicName,
        sub: &'a SubscriptionName,
        _: bool,
    ) -> ApiFuture<'a, ()> {
        let found = self.on_sub("delete", topic, sub);
        ready(found.and_then(|()| {
            self.with(topic, |subs| {
                subs.remove(sub.as_str());
                Ok(())
            })
        }))
    }
    fn skip_all<'a>(&'a self, topic: &'a TopicName, sub: &'a SubscriptionName) -> ApiFuture<'a, ()> {
        ready(self.on_sub("skip_all", topic, sub))
    }
    fn skip<'a>(&'a self, topic: &'a TopicName, sub: &'a SubscriptionName, n: u64) -> ApiFuture<'a, ()> {
        ready(self.on_sub(&format!("skip {n}"), topic, sub))
    }
    fn expire_by_age<'a>(
        &'a self,
        topic: &'a TopicName,
        sub: &'a SubscriptionName,
        s: u64,
    ) -> ApiFuture<'a, ()> {
        let found = self.on_sub("expire", topic, sub);
        ready(found.and_then(|()| if s > 99 { Err(ApiError::NothingToDo("nothing".into())) } else { Ok(()) }))
    }
    fn expire_to<'a>(
        &'a self,
        topic: &'a TopicName,
        sub: &'a SubscriptionName,
        end: Target,
    ) -> ApiFuture<'a, ()> {
        ready(self.on_sub(&format!("expire_to {end:?}"), topic, sub))
    }
    fn reset_cursor<'a>(
        &'a self,
        topic: &'a TopicName,
        sub: &'a SubscriptionName,
        to: Target,
    ) -> ApiFuture<'a, ()> {
        ready(self.on_sub(&format!("reset {to:?}"), topic, sub))
    }
    fn peek<'a>(
        &'a self,
        topic: &'a TopicName,
        sub: &'a SubscriptionName,
        nth: u64,
    ) -> ApiFuture<'a, StoredEntry> {
        let found = self.on_sub("peek", topic, sub);
        ready(found.and_then(|()| match nth {
            1 => Ok(entry(Position::new(LedgerId(3), EntryId(0)))),
            _ => Err(ApiError::MessageNotFound("Message not found".into())),
        }))
    }
    fn count_messages<'a>(
        &'a self,
        _: &'a TopicName,
        _: Option<(&'a SubscriptionName, geminga_broker_core::topic::BacklogRange)>,
    ) -> ApiFuture<'a, MessageCount> {
        ready(Ok(MessageCount { messages: 3, entries: 2, exact: true }))
    }

    fn analyze_backlog<'a>(
        &'a self,
        topic: &'a TopicName,
        sub: &'a SubscriptionName,
        _: Option<Position>,
    ) -> ApiFuture<'a, BacklogAnalysis> {
        ready(self.on_sub("analyze", topic, sub).map(|()| BacklogAnalysis {
            entries: 2,
            messages: 3,
            ..Default::default()
        }))
    }
    fn subscription_properties<'a>(
        &'a self,
        topic: &'a TopicName,
        sub: &'a SubscriptionName,
    ) -> ApiFuture<'a, BTreeMap<String, String>> {
        let found = self.on_sub("properties", topic, sub);
        ready(found.and_then(|()| self.with(topic, |subs| Ok(subs[sub.as_str()].clone()))))
    }
    fn set_subscription_properties<'a>(
        &'a self,
        topic: &'a TopicName,
        sub: &'a SubscriptionName,
        properties: BTreeMap<String, String>,
    ) -> ApiFuture<'a, ()> {
        let found = self.on_sub("set", topic, sub);
        ready(found.and_then(|()| {
            self.with(topic, |subs| {
                subs.insert(sub.to_string(), properties);
                Ok(())
            })
        }))
    }
}

pub(super) fn entry(position: Position) -> StoredEntry {
    let packed = geminga_proto::compression::compress(1, b"hello hello hello").unwrap();
    let metadata = MessageMetadata {
        producer_name: "p\n1".into(),
        sequence_id: 7,
        publish_time: 1_795_520_926_783,
        properties: vec![KeyValue { key: "a".into(), value: "b".into() }],
        compression: Some(1),
        uncompressed_size: Some(17),
        ..Default::default()
    };
    let mut bytes = BytesMut::new();
    geminga_proto::payload::encode_payload(&metadata, &packed, &mut bytes);
    StoredEntry { position, bytes: bytes.freeze() }
}

pub(super) struct Server {
    pub(super) port: u16,
    pub(super) tasks: TaskGroup,
    pub(super) fake: Arc<Fake>,
    pub(super) rest: Rest,
}

/// Starts a server that allows every request.
pub(super) async fn server() -> Server {
    server_on(TestCluster::new(1).start(Config::default()).await.core).await
}

/// Starts a server whose requests `core` authorizes. Handlers work on separate metadata and a fake broker, so
/// no request can change the grants.
pub(super) async fn server_on(core: Arc<Core>) -> Server {
    let clock = Arc::new(ManualClock::at_wall_ms(1000));
    let store: Arc<dyn MetadataStore> = Arc::new(MemoryStore::new(clock.clone()));
    let tasks = TaskGroup::new();
    let namespaces = Namespaces::start(store.clone(), Defaults::of_cluster("c1"), &tasks).await.unwrap();
    namespaces.bootstrap().await.unwrap();
    let fake = Arc::new(Fake {
        topics: Mutex::default(),
        calls: Mutex::default(),
        namespaces: namespaces.clone(),
        driver: Mutex::default(),
        remote_topic: Mutex::default(),
    });
    let rest = Rest {
        session: Session::unauthenticated(core.clone(), "test".into()),
        namespaces,
        balancing: geminga_broker_core::testing::TestCore::new(core.clone()).admin.balancing().clone(),
        schemas: SchemaRegistry::new(store, "c1"),
        broker: fake.clone(),
        backend: crate::Backend(geminga_broker_core::testing::TestCore::new(core.clone()).admin),
        redrives: Default::default(),
        forwarder: crate::forward::Forwarder::new(core.clone(), None),
        clock,
        metrics_level: core.config().metrics_level,
        version: "0.1.0".into(),
        metadata_url: "memory".into(),
        limiters: geminga_common::connections::PortLimiters::new(
            geminga_common::connections::ConnectionLimits::NONE,
        ),
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let granted = rest.clone();
    let make_rest = Box::new(move |session, _| Rest { session, ..granted.clone() });
    let server = HttpServer::with_rest(core, make_rest, rest.limiters.http.clone());
    tasks.spawn("rest", OnFailure::Log, server.serve(vec![listener.into()], tasks.token()));
    Server { port, tasks, fake, rest }
}

impl Server {
    /// Sends a request. Returns the status, the response head in lower case, and the body.
    pub(super) async fn ask(
        &self,
        method: &str,
        path: &str,
        kind: &str,
        body: &str,
    ) -> (u16, String, String) {
        let kind = if kind.is_empty() { String::new() } else { format!("content-type: {kind}\r\n") };
        self.ask_with(method, path, &kind, body).await
    }

    /// Like [`Self::ask`], with header lines that each end in CR LF.
    pub(super) async fn ask_with(
        &self,
        method: &str,
        path: &str,
        headers: &str,
        body: &str,
    ) -> (u16, String, String) {
        let mut stream = tokio::net::TcpStream::connect(("127.0.0.1", self.port)).await.unwrap();
        let size = body.len();
        let text = format!(
            "{method} {path} HTTP/1.1\r\nhost: h\r\nconnection: close\r\n{headers}content-length: {size}\r\n\r\n{body}"
        );
        stream.write_all(text.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await.unwrap();
        let answer = String::from_utf8(answer).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        (head[9..12].parse().unwrap(), head.to_lowercase(), body.to_owned())
    }

    /// Checks rows of method, path, body, expected status and expected text. The response must contain the
    /// text, or equal it if the text starts with `=`.
    pub(super) async fn table(&self, rows: &[(&str, &str, &str, u16, &str)]) {
        for (method, path, body, status, wanted) in rows {
            let path =
                if path.starts_with("/lookup") { (*path).to_owned() } else { format!("/admin/v2{path}") };
            let kind = if body.is_empty() { "" } else { "application/json" };
            let (got, _, text) = self.ask(method, &path, kind, body).await;
            assert_eq!(got, *status, "{method} {path} {body} answered {text}");
            let whole = wanted.strip_prefix('=');
            assert!(
                whole.map_or(text.contains(wanted), |w| text == w),
                "{method} {path} {body}: {text} is not {wanted}"
            );
        }
    }
}
