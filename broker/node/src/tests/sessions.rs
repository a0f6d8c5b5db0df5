//! Topics as a protocol uses them: through a session, without a broker or a socket.

use crate::testing::{TestCluster, TestNode, topic};
use bytes::Bytes;
use geminga_broker_auth::{Permission, Resource};
use geminga_broker_catalog::DomainMode;
use geminga_broker_gateway::session::*;
use geminga_broker_rules::{Config, Reply, TopicError};
use geminga_broker_schema::{SchemaData, SchemaType};
use geminga_broker_topic::loading::Plugins;
use geminga_broker_topic::testing::{Event, Recorder};
use geminga_broker_topic::{
    AccessMode, Ack, AckedId, AdminRequest, ConsumerClosed, ConsumerSpec, InitialPosition, ProducerSpec,
    SeekTarget,
};
use geminga_common::ids::Position;
use geminga_common::metadata::{MetadataStore as _, Op, Txn};
use std::sync::Arc;
use std::time::Duration;

fn payloads(count: u8) -> Vec<Bytes> {
    (0..count).map(|n| Bytes::from(vec![n])).collect()
}

async fn subscribe(server: &TestNode, client: &Arc<Recorder>) -> Consumer {
    let spec = ConsumerSpec { initial: InitialPosition::Earliest, ..client.consumer_spec("s") };
    let options = SubscribeOptions { create_topic: true, schema: None };
    server.session.subscribe(&topic("t"), spec, &options).await.unwrap()
}

async fn ack(consumer: &Consumer, position: Position) {
    let (receipt, durable) = Reply::channel();
    let ids = vec![AckedId { position, batch_size: 0, ack_set: Vec::new() }];
    consumer.ack(Ack { cumulative: false, ids, properties: Vec::new(), receipt: Some(receipt) });
    durable.await.unwrap();
}

async fn next_position(client: &Recorder) -> Position {
    match client.next().await {
        Event::Entry(position, ..) => position,
        other => panic!("{other:?} instead of an entry"),
    }
}

#[tokio::test]
async fn messages_arrive_in_order_and_acknowledgements_survive_an_unload() {
    let server = TestCluster::new(1).start(Config::default()).await;
    let client = Recorder::new();
    let consumer = subscribe(&server, &client).await;
    let positions = server.publish(&topic("t"), payloads(4)).await;
    consumer.flow(10);
    for (position, payload) in positions.iter().zip(payloads(4)) {
        assert_eq!(client.next().await, Event::Entry(*position, payload, 0));
    }
    ack(&consumer, positions[0]).await;
    ack(&consumer, positions[2]).await;
    server.admin.topic(&topic("t")).await.unwrap().unload().await;
    assert_eq!(client.next().await, Event::ConsumerClosed(ConsumerClosed::ByBroker));
    subscribe(&server, &client).await.flow(10);
    assert_eq!([next_position(&client).await, next_position(&client).await], [positions[1], positions[3]]);
}

#[tokio::test]
async fn a_reader_resumes_where_it_sought_unless_it_stays_away() {
    let cluster = TestCluster::new(1);
    let client = Recorder::new();
    let name = topic("t");
    let server = cluster.start(Config::default()).await;
    let positions = server.publish(&name, payloads(6)).await;
    let handle = server.admin.topic(&name).await.unwrap();
    let read = async |id| {
        let spec = ConsumerSpec {
            id,
            durable: false,
            start: Some(SeekTarget::Earliest),
            ..client.consumer_spec("reader")
        };
        server.session.subscribe(&name, spec, &Default::default()).await.unwrap()
    };
    let seek = async |reader: Consumer, entry: usize| {
        let (reply, done) = Reply::channel();
        reader.seek(SeekTarget::Entry(positions[entry], Vec::new()), reply);
        done.await.unwrap();
        assert_eq!(client.next().await, Event::ConsumerClosed(ConsumerClosed::OwnSeek));
    };
    let subscriptions_after = async |time| {
        cluster.clock.jump(time);
        handle.settled().await;
        handle.admin(AdminRequest::Snapshot).await.unwrap().subscriptions.len()
    };
    seek(read(1).await, 4).await;
    assert_eq!(subscriptions_after(Duration::from_secs(60)).await, 1, "it is kept for the reader");
    let reader = read(1).await;
    assert_eq!(subscriptions_after(Duration::from_secs(130)).await, 1, "the reader is back");
    reader.flow(1000);
    assert_eq!([next_position(&client).await, next_position(&client).await], positions[4..]);
    seek(reader, 5).await;
    let other = read(2).await;
    other.flow(1);
    assert_eq!(next_position(&client).await, positions[0], "another reader starts where it asks to");
    seek(other, 2).await;
    assert_eq!(subscriptions_after(Duration::from_secs(130)).await, 0, "the reader stays away");
}

/// An exclusive producer reconnects while its successor's topic epoch is being stored. If it were admitted,
/// it would repeat its sends after the successor's messages.
#[tokio::test]
async fn a_producer_that_returns_while_the_next_epoch_is_being_stored_is_fenced() {
    let server = TestCluster::new(1).start(Config::default()).await;
    let [first, next, returning] = [(); 3].map(|()| Recorder::new());
    let add = async |client: &Arc<Recorder>, topic_epoch| {
        let spec = ProducerSpec { mode: AccessMode::WaitForExclusive, topic_epoch, ..client.producer_spec() };
        server.session.producer(&topic("t"), spec, None).await.unwrap()
    };
    let holder = add(&first, None).await;
    assert_eq!((holder.is_waiting, holder.topic_epoch), (false, Some(0)));
    let successor = add(&next, None).await;
    assert!(successor.is_waiting);
    // The topic's task handles both requests together, before the next epoch is stored.
    holder.close(None);
    assert!(add(&returning, Some(0)).await.is_waiting);
    assert_eq!(next.next().await, Event::Activated(Some(1)));
    successor.close(None);
    assert_eq!(returning.next().await, Event::ProducerClosed(TopicError::ProducerFenced));
    if add(&next, None).await.is_waiting {
        assert!(matches!(next.next().await, Event::Activated(_)), "the queue moves on");
    }
}

#[tokio::test]
async fn a_policy_applies_to_the_next_request() {
    let server = TestCluster::new(1).start(Config::default()).await;
    let add =
        async || server.session.producer(&topic("t"), Recorder::new().producer_spec(), None).await.err();
    assert_eq!(add().await, None);
    server.set_policies(|policies| policies.max_producers_per_topic = Some(1)).await;
    assert!(matches!(add().await, Some(TopicError::Limit(_))));
    server.set_policies(|policies| policies.max_producers_per_topic = Some(2)).await;
    assert_eq!(add().await, None);
}

#[tokio::test]
async fn a_partition_follows_the_subscription_creation_policy_of_its_partitioned_topic() {
    let server = TestCluster::new(1).start(Config::default()).await;
    let name = topic("t");
    let namespaces = server.admin.namespaces();
    namespaces.create_partitioned(&name, 2, Default::default()).await.unwrap();
    let forbid = |record: &mut geminga_broker_catalog::TopicRecord| {
        record.policies.auto_subscription_creation = Some(false);
        Ok(())
    };
    namespaces.update_topic_record(&name, forbid).await.unwrap();
    let options = SubscribeOptions { create_topic: true, schema: None };
    let refused =
        server.session.subscribe(&name.partition(1), Recorder::new().consumer_spec("s"), &options).await;
    assert_eq!(refused.err(), Some(TopicError::SubscriptionNotFound("s".to_owned())));
}

#[tokio::test]
async fn every_method_asks_the_authorizer_before_it_acts() {
    let node = crate::testing::auth::secure_node(&TestCluster::new(1), Plugins::default()).await;
    let session = Session::of_role(node.core().clone(), "eve");
    let client = Recorder::new();
    let name = topic("t");
    let schema = SchemaData {
        schema_type: SchemaType::NONE,
        name: String::new(),
        data: Bytes::new(),
        properties: Default::default(),
        timestamp_ms: 0,
        user: String::new(),
    };
    let options = SubscribeOptions { create_topic: true, schema: None };
    let refusals = [
        ("Lookup", session.lookup(&name).await.err()),
        ("Lookup", session.partitions(&name, true).await.err()),
        ("Lookup", session.schema(&name, None).await.err()),
        ("GetTopics", session.topics(name.namespace(), DomainMode::All).await.err()),
        ("Produce", session.register_schema(&name, &schema).await.err()),
        ("Produce", session.producer(&name, client.producer_spec(), None).await.err()),
        ("Consume", session.subscribe(&name, client.consumer_spec("s"), &options).await.err()),
        ("SuperUser", session.admin(Permission::SuperUser, &Resource::Cluster).err()),
    ];
    for (permission, refusal) in refusals {
        assert!(
            matches!(&refusal, Some(TopicError::Forbidden(text)) if text.contains(permission)),
            "{refusal:?}"
        );
    }
    assert_eq!(TestNode::new(node).admin.topic(&name).await.err(), Some(TopicError::NotFound(name)));
}

#[tokio::test(start_paused = true)]
async fn a_broker_knows_a_new_partitioned_topic_before_its_watch_reports_it() {
    let mut cluster = crate::simulated_cluster::Cluster::new().await;
    cluster.silent_watches.push(cluster.keys.all_partitioned_prefix());
    let broker = cluster.add_broker().await.server;
    for name in ["asked", "opened"] {
        let record = geminga_broker_catalog::PartitionedTopicMetadata::new(4, None, Default::default());
        let put = Op::put(cluster.keys.partitioned(&topic(name)), geminga_broker_catalog::encode(&record));
        cluster.store.txn(Txn { compares: Vec::new(), ops: vec![put] }).await.unwrap();
    }
    assert_eq!(broker.session.partitions(&topic("asked"), true).await.unwrap(), 4);
    assert_eq!(broker.publish(&topic("opened").partition(3), payloads(1)).await.len(), 1);
}
