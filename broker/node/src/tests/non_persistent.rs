//! Tests of non-persistent topics on a core in memory.

use crate::testing::{TestCluster, TestNode};
use bytes::Bytes;
use geminga_broker_catalog::{AutoTopicCreation, DomainMode};
use geminga_broker_dispatch::SubscriptionType;
use geminga_broker_gateway::session::{Consumer, SubscribeOptions};
use geminga_broker_rules::{Config, TopicError};
use geminga_broker_topic::task::non_persistent::UNUSED_TIMEOUT;
use geminga_broker_topic::testing::{Event, Recorder};
use geminga_broker_topic::{AdminRequest, ConsumerSpec, InitialPosition};
use geminga_common::names::TopicName;
use std::sync::Arc;

fn name(local: &str) -> TopicName {
    TopicName::parse(&format!("non-persistent://public/default/{local}")).unwrap()
}

async fn subscribe(server: &TestNode, sub: &str, kind: SubscriptionType) -> (Arc<Recorder>, Consumer) {
    let client = Recorder::new();
    let options = SubscribeOptions { create_topic: true, schema: None };
    let spec = ConsumerSpec { kind, initial: InitialPosition::Earliest, ..client.consumer_spec(sub) };
    let consumer = server.session.subscribe(&name("t"), spec, &options).await.unwrap();
    (client, consumer)
}

/// Publishes the numbers. Their receipts follow their delivery.
async fn publish(server: &TestNode, numbers: std::ops::Range<u16>) {
    server.publish(&name("t"), numbers.map(|n| Bytes::from(n.to_string())).collect()).await;
}

fn received(client: &Recorder) -> Vec<u16> {
    let number = |event| match event {
        Event::Entry(_, payload, _) => str::from_utf8(&payload).unwrap().parse().ok(),
        _ => None,
    };
    client.take_events().into_iter().filter_map(number).collect()
}

async fn listed(server: &TestNode) -> Vec<TopicName> {
    server.session.topics(name("t").namespace(), DomainMode::NonPersistent).await.unwrap().unwrap()
}

/// Lets the loaded topics stay unused until they free themselves.
async fn free_unused(cluster: &TestCluster, server: &TestNode) {
    for topic in server.admin.loaded_topics() {
        topic.settled().await;
    }
    cluster.clock.jump(UNUSED_TIMEOUT);
    for topic in server.admin.loaded_topics() {
        while topic.admin(AdminRequest::Snapshot).await.is_ok() {}
    }
}

#[tokio::test]
async fn messages_reach_the_consumers_that_have_permits_and_are_otherwise_dropped() {
    use SubscriptionType::{Exclusive, Failover, KeyShared, Shared};
    for kind in [Exclusive, Failover, Shared, KeyShared] {
        let server = TestCluster::new(1).start(Config::default()).await;
        server.set_policies(|policies| policies.max_unacked_messages_per_consumer = Some(1)).await;
        publish(&server, 0..2).await;
        let (client, consumer) = subscribe(&server, "s", kind).await;
        consumer.flow(3);
        publish(&server, 2..9).await;
        assert_eq!(received(&client), [2, 3, 4], "{kind}");
        consumer.flow(10_000);
        consumer.redeliver(None, None);
        // More entries than one dispatch of a subscription covers.
        publish(&server, 9..7000).await;
        assert_eq!(received(&client), Vec::from_iter(9..7000), "{kind}");
        let topic = server.admin.loaded_topic(&name("t")).unwrap();
        let snapshot = topic.admin(AdminRequest::Snapshot).await.unwrap();
        let sub = &snapshot.subscriptions[0];
        assert_eq!((sub.backlog, sub.durable, sub.dispatcher.unacked_messages), (0, false, 0), "{kind}");
        assert!(sub.drop_rate.is_some_and(|rate| rate > 0.0 && rate <= 4.0), "{kind}: {:?}", sub.drop_rate);
        assert_eq!(snapshot.ledger.ledgers, []);
    }
}

#[tokio::test]
async fn a_new_active_consumer_gets_only_new_messages() {
    let server = TestCluster::new(1).start(Config::default()).await;
    let mut consumers = Vec::new();
    for _ in 0..2 {
        consumers.push(subscribe(&server, "s", SubscriptionType::Failover).await);
        consumers.last().unwrap().1.flow(10);
    }
    publish(&server, 0..2).await;
    let active = consumers.iter().position(|(client, _)| received(client) == [0, 1]).unwrap();
    consumers.remove(active).1.close(None);
    publish(&server, 2..4).await;
    assert_eq!(received(&consumers[0].0), [2, 3]);
}

#[tokio::test]
async fn an_unused_topic_is_freed_and_only_a_created_one_keeps_existing() {
    let cluster = TestCluster::new(1);
    let server = cluster.start(Config::default()).await;
    server.admin.create_topic(&name("created")).await.unwrap();
    publish(&server, 0..1).await;
    server.admin.topic_or_auto_create(&name("unloaded")).await.unwrap().unload().await;
    assert_eq!(listed(&server).await, ["created", "t", "unloaded"].map(name));
    crate::maintenance::non_persistent::sweep(&server.node.topics).await.unwrap();
    free_unused(&cluster, &server).await;
    assert!(server.admin.loaded_topics().is_empty());
    assert_eq!(listed(&server).await, [name("created")]);

    let off = AutoTopicCreation {
        allow_auto_topic_creation: false,
        topic_type: None,
        default_num_partitions: None,
    };
    server.set_policies(|policies| policies.auto_topic_creation = Some(off.clone())).await;
    server.publish(&name("created"), vec![Bytes::new()]).await;
    let refused = server.session.producer(&name("t"), Recorder::new().producer_spec(), None).await.err();
    assert_eq!(refused, Some(TopicError::NotFound(name("t"))));
}

#[tokio::test]
async fn limits_apply_and_a_deletion_makes_room() {
    let server = TestCluster::new(1).start(Config::default()).await;
    server
        .set_policies(|policies| {
            policies.max_topics_per_namespace = Some(1);
            policies.max_subscriptions_per_topic = Some(1);
        })
        .await;
    let (client, _consumer) = subscribe(&server, "s", SubscriptionType::Shared).await;
    let second = server.session.subscribe(&name("t"), client.consumer_spec("2"), &Default::default()).await;
    assert!(matches!(second.err(), Some(TopicError::NotAllowed(_))));
    assert!(matches!(server.admin.create_topic(&name("other")).await.err(), Some(TopicError::NotAllowed(_))));

    let topic = server.admin.topic(&name("t")).await.unwrap();
    assert!(matches!(topic.admin(AdminRequest::Terminate).await, Err(TopicError::NotAllowed(_))));
    let delete = |force| topic.admin(move |reply| AdminRequest::Delete(force, reply));
    assert!(matches!(delete(false).await, Err(TopicError::Precondition(_))));
    delete(true).await.unwrap();
    assert!(matches!(client.next().await, Event::ConsumerClosed(_)));
    server.admin.create_topic(&name("other")).await.unwrap();
}
