//! Tests of a log on a real core with in-memory bookies.

use super::*;
use crate::format::MqttFormat;
use crate::message::Message;
use bytes::Bytes;
use geminga_broker_catalog::reserved::Table;
use geminga_broker_gateway::state_table::{Coordinator, Shard, StateTable};
use geminga_broker_gateway::table::ShardId;
use geminga_broker_gateway::{AdminRequest, TopicHandle};
use geminga_broker_node::Node;
use geminga_broker_node::testing::{Plugins, Snapshot, TestCluster, TestNode, topic};
use geminga_broker_rules::Config;
use geminga_broker_rules::format::EntryFormats;
use geminga_common::names::{NamespaceName, TopicName};
use std::sync::Arc;

struct Sessions(Arc<Shard>);

impl Coordinator for Sessions {
    type Summary = ();
    type Request = ();
}

struct Fixture {
    shard: Arc<Shard>,
    _cluster: TestCluster,
    broker: TestNode,
    logs: Arc<MessageLogs>,
    log: Arc<Log>,
}

impl Fixture {
    /// The log has one partition.
    async fn start() -> Self {
        Self::with_partitions(1).await
    }

    async fn with_partitions(count: u32) -> Self {
        let cluster = TestCluster::new(1);
        let plugins = Plugins { formats: EntryFormats(vec![Arc::new(MqttFormat)]), ..Plugins::default() };
        let broker =
            TestNode::new(Node::start(Config::default(), cluster.deps().await, plugins).await.unwrap());
        broker.admin.namespaces().create_partitioned(&topic("mqtt"), count, [].into()).await.unwrap();
        let logs = MessageLogs::start(&broker.core);
        let log = logs.open(&NamespaceName::public_default()).await.unwrap();
        assert_eq!(log.end(0).await, Ok(0));
        let table =
            StateTable::register(&broker.core, Table::MqttSessions, |shard, _| Ok(Arc::new(Sessions(shard))));
        let id = ShardId::of(&NamespaceName::public_default(), Table::MqttSessions, "client");
        let shard = table.local(&id).await.unwrap().0.clone();
        Self { shard, _cluster: cluster, broker, logs, log }
    }

    fn message(&self, name: &str, payload: impl Into<Bytes>) -> Message {
        let time_ms = self.broker.core.clock().wall_ms();
        Message { topic: name.into(), payload: payload.into(), time_ms, ..Message::default() }
    }

    async fn partition(&self) -> TopicHandle {
        self.broker.admin.topic(&topic("mqtt-partition-0")).await.unwrap()
    }

    async fn reopen(&self) -> Arc<Log> {
        self.logs.open(&NamespaceName::public_default()).await.unwrap()
    }

    async fn retained(&self, filter: &str) -> Vec<Bytes> {
        let routing = self.log.routing().await.unwrap();
        let mut all = Vec::new();
        for partition in 0..self.log.partitions() {
            all.extend(payloads(
                &self.log.retained(&routing, partition, filter, None).await.unwrap().messages,
            ));
        }
        all.sort();
        all
    }

    async fn await_generation(&self, generation: u32) {
        while self.log.routing().await.unwrap().generation != generation {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    }

    async fn read_all(&self) -> Vec<Bytes> {
        let end = self.log.end(0).await.unwrap();
        let mut from = 0;
        let mut all = Vec::new();
        while from < end {
            let batch = self.log.read(0, from).await.unwrap();
            all.extend(payloads(&batch.messages));
            from = batch.next;
        }
        all
    }
}

fn payloads(messages: &[Arc<Stored>]) -> Vec<Bytes> {
    messages.iter().map(|stored| stored.message.payload.clone()).collect()
}

#[tokio::test]
async fn appends_are_stored_once_and_in_order_across_crashes() {
    let it = Fixture::start().await;
    let mut receipts = Vec::new();
    let sent: Vec<_> = (0..1000).map(|n| n.to_string()).collect();
    for (round, payloads) in sent.chunks(50).enumerate() {
        for payload in payloads {
            receipts.push(it.log.append(&it.shard, &it.message("a", payload.clone()), None).await);
        }
        // Each round is interrupted at a later point.
        for _ in 0..round {
            tokio::task::yield_now().await;
        }
        it.partition().await.abandon().await;
        futures::future::try_join_all(receipts.drain(..)).await.unwrap();
    }
    assert_eq!(it.read_all().await, sent);
    let fetched = it.log.fetch(0, &[3, 4, 70, 900]).await.unwrap();
    assert_eq!(payloads(&fetched.messages), ["3", "4", "70", "900"]);
    assert_eq!(fetched.next, 901);
}

#[tokio::test]
async fn sequences_and_retained_messages_survive_crashes() {
    let it = Fixture::start().await;
    for (sequence, name, payload) in
        [(2, "a", "old"), (1, "a", "new"), (3, "b", "b"), (4, "b", ""), (2, "a", "old")]
    {
        let message = Message { retain: true, ..it.message(name, payload) };
        it.log
            .append(&it.shard, &message, Some(Once { producer: 7, sequence, settled: 0 }))
            .await
            .await
            .unwrap();
        it.partition().await.abandon().await;
    }
    assert_eq!(it.read_all().await, ["old", "new", "b", ""]);
    assert_eq!(it.retained("#").await, ["new"]);
}

#[tokio::test]
async fn neither_a_refused_message_nor_an_unreadable_entry_stops_the_log() {
    let it = Fixture::start().await;
    let huge = it.message("a", vec![0; 2 * it.broker.core.config().max_message()]);
    assert_eq!(it.log.append(&it.shard, &huge, None).await.await, Err(LogError::TooLarge));
    it.broker.publish(&topic("mqtt-partition-0"), vec!["no known format".into()]).await;
    it.log.append(&it.shard, &it.message("a", "1"), None).await.await.unwrap();
    assert_eq!(it.read_all().await, ["1"]);
    it.partition().await.admin(AdminRequest::Terminate).await.unwrap();
    assert!(matches!(
        it.log.append(&it.shard, &it.message("a", "2"), None).await.await,
        Err(LogError::Refused(_))
    ));
}

#[tokio::test]
async fn the_partition_count_is_fixed_until_the_topic_is_deleted() {
    let it = Fixture::start().await;
    let name = topic("mqtt");
    let namespaces = it.broker.admin.namespaces();
    namespaces.grow_partitioned(&name, 2).await.unwrap();
    assert_eq!(it.reopen().await.partitions(), 1);
    let deletions = geminga_broker_catalog::Deletions(namespaces);
    let decided = deletions.decide(geminga_broker_catalog::DeletionScope::Partitioned(&name)).await.unwrap();
    let remaining = deletions.remaining(&decided[0]).await.unwrap().unwrap();
    it.partition().await.admin(|reply| AdminRequest::Delete(true, reply)).await.unwrap();
    deletions.finish(remaining).await.unwrap();
    assert_eq!(it.log.read(0, 0).await.unwrap_err(), LogError::Deleted);
    assert!(!it.logs.exists(&NamespaceName::public_default()));
    let log = it.reopen().await;
    assert!(log.id() != it.log.id() && log.partitions() == 4);
    assert_eq!(*log.routing().await.unwrap(), Routing::first(1));
}

#[tokio::test]
async fn a_change_of_the_routing_keeps_sequences_and_is_repeated_after_a_rollback() {
    let it = Fixture::with_partitions(4).await;
    let names = ["$a", "b", "c", "d", "e", "f"];
    let publish_all = async |payload: &'static str| {
        for (sequence, name) in (0..).zip(names) {
            let message = Message { retain: true, ..it.message(name, payload) };
            let once = Some(Once { producer: 7, sequence, settled: 0 });
            it.log.append(&it.shard, &message, once).await.await.unwrap();
        }
    };
    publish_all("first").await;
    let old = it.log.routing().await.unwrap();
    let request = [("mqtt.active-partitions".to_owned(), "1".to_owned())];
    it.broker.set_policies(|policies| policies.properties = request.clone().into()).await;
    it.await_generation(1).await;
    publish_all("repeated").await;
    assert_eq!([it.retained("#").await.len(), it.retained("$a").await.len()], [5, 1]);
    assert!(it.read_all().await.iter().all(|payload| payload == "first"));
    let late = it.log.append_routed(&old, &it.shard, &it.message("b", "late"), None).await;
    assert_eq!(late.await, Err(LogError::Unavailable));

    it.broker.set_policies(|policies| policies.properties.clear()).await;
    let namespaces = it.broker.admin.namespaces();
    namespaces
        .change_partitioned_properties(&topic("mqtt"), |all| drop(all.remove("mqtt.routing")))
        .await
        .unwrap();
    assert_eq!(it.reopen().await.routing().await.unwrap().generation, 0);
    it.partition().await.abandon().await;
    it.log.end(0).await.unwrap();
    it.await_generation(1).await;
    assert_eq!(it.retained("#").await, ["first"; 5]);
}

#[tokio::test]
async fn a_rule_copies_matching_messages() {
    let it = Fixture::start().await;
    let rules = [("mqtt.copy.alarms", "+/alarm"), ("mqtt.copy.mqtt", "#"), ("mqtt.copy.invalid", "#/a")];
    it.broker
        .set_policies(|it| it.properties = rules.map(|(key, value)| (key.into(), value.into())).into())
        .await;
    for name in ["a/alarm", "a/other"] {
        it.reopen().await.append(&it.shard, &it.message(name, name), None).await.await.unwrap();
    }
    assert_eq!(it.read_all().await, ["a/alarm", "a/other"]);
    let mut copies = Vec::new();
    let count = |name: &TopicName, stats: Snapshot| {
        copies.push((name.base_local().to_owned(), stats.publishing.messages_in));
    };
    it.broker.admin.snapshot_all(count).await;
    copies.sort();
    assert_eq!(copies, [("alarms".to_owned(), 1), ("mqtt".to_owned(), 2)]);
}

#[tokio::test]
async fn a_retained_message_is_not_trimmed_before_its_checkpoint() {
    let it = Fixture::start().await;
    it.log.append(&it.shard, &Message { retain: true, ..it.message("a", "1") }, None).await.await.unwrap();
    for _ in 0..3 {
        it.partition().await.unload().await;
        it.partition().await.admin(AdminRequest::Truncate).await.unwrap();
    }
    assert_eq!(it.retained("a").await, ["1"]);
}

#[tokio::test]
async fn the_floor_has_the_time_below_which_the_ttl_has_passed() {
    let it = Fixture::start().await;
    assert_eq!(it.log.floor(0).await.unwrap().time_ms, 0);
    it.broker.set_policies(|it| it.message_ttl_in_seconds = Some(60)).await;
    it.partition().await.unload().await;
    let limit_ms = || it.broker.core.clock().wall_ms() - 60_000;
    let earliest_ms = limit_ms();
    let floor = it.log.floor(0).await.unwrap();
    assert!((earliest_ms..=limit_ms()).contains(&floor.time_ms));
}
