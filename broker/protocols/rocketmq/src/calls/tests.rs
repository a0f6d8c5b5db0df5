//! Runs the handlers on two brokers in simulated time, for crashes between the steps of a commit and for long waits.

use super::{consume, produce, transactions};
use crate::RocketMqServer;
use crate::client::{Client, Kind};
use crate::grpc::{Budgets, Output};
use crate::half::{Operation, Request, Sequence, decode_entry};
use crate::message::{ID, property};
use crate::wire::TransactionResolution::{Commit, Rollback};
use crate::wire::*;
use bytes::Buf as _;
use futures::FutureExt as _;
use geminga_broker_gateway::PublishOptions;
use geminga_broker_gateway::testing::MetadataOnly;
use geminga_broker_node::simulated_cluster::{Broker, Cluster, elapse};
use geminga_broker_node::testing::topic;
use geminga_common::budget::Budget;
use geminga_common::names::NamespaceName;
use prost::Message as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

fn named(name: &str) -> Option<Resource> {
    Some(Resource { resource_namespace: String::new(), name: name.to_owned() })
}

fn responses<T: prost::Message + Default>(output: &Output) -> Vec<T> {
    let mut rest = output.as_ref();
    let next = || {
        let length = rest.try_get_uint(5).ok()? as usize;
        Some(T::decode(rest.copy_to_bytes(length)).unwrap())
    };
    std::iter::from_fn(next).collect()
}

/// A broker with one client.
struct Node {
    broker: Broker,
    server: RocketMqServer,
    client: Arc<Client>,
}

/// Returns the owner of the topic `t` and of the half messages, and a second broker.
async fn start() -> (Cluster, Node, Node) {
    let mut cluster = Cluster::new().await;
    cluster.formats.0.push(Arc::new(MetadataOnly));
    let owner = Node::start(&mut cluster).await;
    for name in ["t", "__rocketmq-half"] {
        owner.broker.server.admin.owner(&topic(name)).await.unwrap();
    }
    let front = Node::start(&mut cluster).await;
    (cluster, owner, front)
}

impl Node {
    async fn start(cluster: &mut Cluster) -> Self {
        let broker = Box::pin(cluster.add_broker()).await;
        let server = RocketMqServer::start(&broker.server.core);
        let session = broker.server.session.clone();
        let connection = broker.server.core.client("test", "test");
        let client = Client::new(
            server.deps.clone(),
            session,
            connection,
            NamespaceName::public_default(),
            Kind::Grpc,
        );
        elapse(1).await;
        Self { broker, server, client: Arc::new(client) }
    }

    /// Returns the transaction id, if any.
    async fn send(&self, kind: MessageType, body: &'static str) -> String {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let message_id = format!("{:034X}", NEXT_ID.fetch_add(1, Ordering::Relaxed));
        let system = SystemProperties { message_id, message_type: kind.into(), ..Default::default() };
        let message = Message {
            topic: named("t"),
            system_properties: Some(system),
            body: body.into(),
            ..Default::default()
        };
        let request = SendMessageRequest { messages: vec![message] }.encode_to_vec().into();
        let output = produce::send(&self.client, &self.server.check_back, request).boxed().await.unwrap();
        responses::<SendMessageResponse>(&output)[0].entries[0].transaction_id.clone()
    }

    async fn prepare(&self, body: &'static str) -> String {
        self.send(MessageType::Transaction, body).await
    }

    async fn end(&self, id: &str, resolution: TransactionResolution) -> Code {
        let request = EndTransactionRequest {
            topic: named("t"),
            transaction_id: id.into(),
            resolution: resolution.into(),
            ..Default::default()
        };
        let result = transactions::end(&self.client, request.encode_to_vec().into()).boxed().await;
        result.map_or_else(|error| error.code(), |()| Code::Ok)
    }

    /// Runs only the first step of a commit, or the first two.
    async fn interrupted_commit(&self, id: &str, publishes: bool) {
        let id = transactions::parse_id("t", id);
        let topic = self.client.topic(named("t").as_ref()).unwrap();
        let request =
            Request { sequence: Sequence::first(0, id), ..Request::new(Operation::Commit, "t", id) };
        let decided = self.server.deps.half_messages.call(topic.name.namespace(), request).await.unwrap();
        if publishes {
            let options = PublishOptions {
                sequence: decided.sequence.map(|it| (it.producer, it.number)),
                ..Default::default()
            };
            let messages = [decode_entry(&decided.entry).unwrap().1];
            topic.publisher().await.unwrap().publish(&messages, options).await.unwrap();
        }
    }

    /// The transactions that a producer is asked about within some seconds.
    async fn checks(&self, seconds: u64) -> Vec<String> {
        let (sender, mut commands) = tokio::sync::mpsc::channel(100);
        let _registered = self.server.check_back.register(self.client.clone(), sender);
        elapse(seconds * 1000).await;
        std::iter::from_fn(|| commands.try_recv().ok())
            .map(|it| transactions::id_text("t", it.id, property(&it.message, ID).unwrap()))
            .collect()
    }

    /// Polls like a push consumer, and returns the bodies.
    async fn receive(&self, topic: &str, attempt_id: &str) -> Vec<bytes::Bytes> {
        let request = ReceiveMessageRequest {
            group: named("g"),
            message_queue: Some(MessageQueue { topic: named(topic), ..Default::default() }),
            batch_size: 32,
            auto_renew: true,
            long_polling_timeout: Some(Time::from_ms(3000)),
            attempt_id: attempt_id.into(),
            ..Default::default()
        };
        let budgets = Budgets { connection: Budget::new(1 << 20), broker: Budget::new(1 << 20) };
        let output =
            consume::receive(&self.client, request.encode_to_vec().into(), None, &budgets).boxed().await;
        responses(&output.unwrap())
            .into_iter()
            .filter_map(|it: ReceiveMessageResponse| Some(it.message?.body))
            .collect()
    }

    async fn receive_all(&self) -> Vec<bytes::Bytes> {
        let mut all = Vec::new();
        loop {
            match self.receive("t", "").await {
                bodies if bodies.is_empty() => return all,
                bodies => all.extend(bodies),
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_crash_after_any_step_delivers_exactly_the_committed_messages() {
    let (cluster, owner, front) = start().await;
    let undecided = front.prepare("undecided").await;
    let dropped = front.prepare("dropped").await;
    let decided = front.prepare("decided").await;
    assert_eq!(front.end(&dropped, Rollback).await, Code::Ok);
    assert_eq!(front.end(&front.prepare("finished").await, Commit).await, Code::Ok);
    front.interrupted_commit(&front.prepare("published").await, true).await;
    front.interrupted_commit(&decided, false).await;
    cluster.crash(&owner.broker).await;
    assert_eq!(front.end(&dropped, Commit).await, Code::InvalidTransactionId);
    assert_eq!(front.end(&decided, Rollback).await, Code::InvalidTransactionId);
    assert_eq!(front.checks(20).await, [undecided]);
    assert_eq!(front.receive_all().await, ["finished", "published", "decided"]);
}

#[tokio::test(start_paused = true)]
async fn concurrent_commits_on_two_brokers_publish_once() {
    let (cluster, owner, front) = start().await;
    let id = front.prepare("a").await;
    cluster.network.cut_streams();
    let codes = tokio::join!(front.end(&id, Commit), owner.end(&id, Commit), owner.end(&id, Commit));
    assert_eq!(codes, (Code::Ok, Code::Ok, Code::Ok));
    assert_eq!(front.receive_all().await, ["a"]);
}

#[tokio::test(start_paused = true)]
async fn a_commit_that_is_cancelled_at_any_point_can_be_repeated() {
    let (_cluster, owner, _front) = start().await;
    for polls in 1..=12 {
        let id = owner.prepare("a").await;
        let mut commit = owner.end(&id, Commit).boxed_local().fuse();
        for _ in 0..polls {
            elapse(20).await;
            (&mut commit).now_or_never();
        }
        drop(commit);
        // This replaces the entries that were read ahead.
        assert_eq!(owner.end(&owner.prepare("b").await, Commit).await, Code::Ok);
        assert_eq!(owner.end(&id, Commit).await, Code::Ok);
    }
    assert_eq!(owner.receive_all().await.len(), 24);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_waits_for_a_producer_and_is_rolled_back_after_its_checks() {
    let (_cluster, _owner, front) = start().await;
    let id = front.prepare("a").await;
    elapse(200_000).await;
    assert_eq!(front.checks(500).await.len(), 15);
    assert_eq!(front.end(&id, Commit).await, Code::InvalidTransactionId);
    assert!(front.receive_all().await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_push_consumer_keeps_its_messages_until_it_leaves() {
    let (_cluster, owner, front) = start().await;
    front.send(MessageType::Normal, "a").await;
    assert_eq!(front.receive_all().await, ["a"]);
    tokio::select! {
        () = front.client.maintain() => {}
        () = elapse(300_000) => {}
    }
    assert!(owner.receive_all().await.is_empty());
    front.client.terminate();
    assert_eq!(owner.receive_all().await, ["a"]);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_attempt_gets_its_message_again_until_it_is_a_dead_letter() {
    let (_cluster, _owner, front) = start().await;
    front.send(MessageType::Normal, "a").await;
    for _ in 0..17 {
        assert_eq!(front.receive("t", "lost").await, ["a"]);
    }
    assert!(front.receive("t", "lost").await.is_empty());
    assert_eq!(front.receive("%DLQ%g", "").await, ["a"]);
}
