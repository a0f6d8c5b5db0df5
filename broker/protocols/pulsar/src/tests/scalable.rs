//! Tests of the v5 API's commands. `tests/e2e/pulsar/test_v5.py` has those that the Java client can make.

use super::access::{error_of, open};
use super::*;
use crate::scalable::lists::FILTER_BYTES_MAX;
use bytes::Bytes;
use geminga_broker_catalog::reserved::GROWING_PROPERTY;
use geminga_broker_catalog::scalable;
use geminga_broker_node::testing::topic;
use geminga_proto::pulsar::base_command::Type;
use geminga_proto::pulsar::{self as wire, ServerError};

async fn connect(address: SocketAddr) -> TestClient {
    open(address, Default::default()).await.0
}

fn command(kind: Type, set: impl FnOnce(&mut BaseCommand)) -> BaseCommand {
    let mut command = BaseCommand { r#type: kind as i32, ..Default::default() };
    set(&mut command);
    command
}

fn lookup(topic: &str, create_if_missing: bool) -> BaseCommand {
    let create_if_missing = Some(create_if_missing);
    let lookup =
        wire::CommandScalableTopicLookup { session_id: 1, topic: topic.to_owned(), create_if_missing };
    command(Type::ScalableTopicLookup, |c| c.scalable_topic_lookup = Some(Box::new(lookup)))
}

fn join(name: &str) -> BaseCommand {
    command(Type::ScalableTopicSubscribe, |c| {
        let join = c.scalable_topic_subscribe.get_or_insert_default();
        join.topic = "t".to_owned();
        join.subscription = "s".to_owned();
        join.consumer_name = name.to_owned();
    })
}

fn leave() -> BaseCommand {
    command(Type::ScalableTopicUnsubscribe, |c| c.scalable_topic_unsubscribe = Some(Box::default()))
}

fn assigned(command: BaseCommand) -> Vec<u64> {
    let first = command.scalable_topic_subscribe_response.and_then(|it| it.assignment);
    let assignment = first.or(command.scalable_topic_assignment_update.map(|it| it.assignment));
    assignment.unwrap().segments.iter().map(|segment| segment.segment_id).collect()
}

#[tokio::test]
async fn a_scalable_topic_is_created_on_request_and_its_layout_grows() {
    let server = start_default().await;
    let mut client = connect(listen(&server)).await;
    let name = "topic://public/default/t";
    for (wrong, code) in [
        (name, ServerError::TopicNotFound),
        ("topic://public/missing/t", ServerError::TopicNotFound),
        ("topic://t", ServerError::InvalidTopicName),
        ("topic://public/default/t-partition-0", ServerError::InvalidTopicName),
        ("non-persistent://public/default/t", ServerError::InvalidTopicName),
    ] {
        assert_eq!(error_of(&client.request(&lookup(wrong, wrong != name)).await), Some(code), "{wrong}");
    }
    let segments = |command: BaseCommand| -> Vec<_> {
        let layout = command.scalable_topic_update.unwrap().dag.unwrap();
        layout
            .segments
            .iter()
            .map(|segment| topic(segment.legacy_topic_name().rsplit('/').next().unwrap()))
            .collect()
    };
    assert_eq!(segments(client.request(&lookup(name, true)).await), [topic("t-partition-0")]);
    let namespaces = server.admin.namespaces();
    assert!(scalable::is_marked(&namespaces.partitioned(&topic("t")).unwrap()));

    namespaces.grow_partitioned(&topic("t"), 2).await.unwrap();
    assert_eq!(segments(client.next().await.unwrap()), ["t-partition-0", "t-partition-1"].map(topic));
}

#[tokio::test]
async fn members_divide_the_partitions_and_keep_them_across_a_reconnection() {
    let server = start_default().await;
    let address = listen(&server);
    let namespaces = server.admin.namespaces();
    namespaces.create_partitioned(&topic("t"), 3, Default::default()).await.unwrap();
    let mut second = connect(address).await;
    assert_eq!(assigned(second.request(&join("b")).await), [0, 1, 2]);
    let mut first = connect(address).await;
    assert_eq!(assigned(first.request(&join("a")).await), [0, 2]);
    assert_eq!(assigned(second.next().await.unwrap()), [1]);

    drop(first);
    namespaces.grow_partitioned(&topic("t"), 4).await.unwrap();
    assert_eq!(assigned(second.next().await.unwrap()), [1, 3]);
    let mut first = connect(address).await;
    assert_eq!(assigned(first.request(&join("a")).await), [0, 2]);

    for _ in 0..2 {
        assert!(first.request(&leave()).await.success.is_some());
    }
    assert_eq!(assigned(second.next().await.unwrap()), [0, 1, 2, 3]);
}

#[tokio::test]
async fn a_member_that_leaves_ends_the_other_connections_with_its_name() {
    let server = start_default().await;
    let address = listen(&server);
    let mut old = connect(address).await;
    let mut new = connect(address).await;
    for client in [&mut old, &mut new] {
        assert_eq!(assigned(client.request(&join("a")).await), [0]);
    }
    assert!(new.request(&leave()).await.success.is_some());
    assert_eq!(old.next().await, None);
}

#[tokio::test]
async fn a_member_that_leaves_does_not_end_its_successor() {
    let server = start_default().await;
    let address = listen(&server);
    let mut old = connect(address).await;
    let mut new = connect(address).await;
    for client in [&mut old, &mut new] {
        assert_eq!(assigned(client.request(&join("a")).await), [0]);
    }
    assert!(old.request(&leave()).await.success.is_some());
    assert!(assigned(connect(address).await.request(&join("b")).await).is_empty());
}

#[tokio::test]
async fn a_consumer_that_arrives_during_a_growth_reads_the_new_partition_from_its_start() {
    let server = start_default().await;
    let growing = [(GROWING_PROPERTY.to_owned(), "1".to_owned())].into();
    server.admin.namespaces().create_partitioned(&topic("t"), 2, growing).await.unwrap();
    let mut client = connect(listen(&server)).await;
    for (partition, backlog) in [(0, 0), (1, 1)] {
        let name = topic(&format!("t-partition-{partition}"));
        server.publish(&name, vec![Bytes::from_static(b"early")]).await;
        let subscribe = command(Type::Subscribe, |c| {
            let subscribe = c.subscribe.get_or_insert_default();
            subscribe.topic = name.to_string();
            subscribe.subscription = "s".to_owned();
            subscribe.consumer_id = partition;
        });
        assert!(client.request(&subscribe).await.success.is_some());
        let stats = command(Type::ConsumerStats, |c| {
            c.consumer_stats.get_or_insert_default().consumer_id = partition
        });
        assert_eq!(client.request(&stats).await.consumer_stats_response.unwrap().msg_backlog(), backlog);
    }
}

#[tokio::test]
async fn a_layout_that_does_not_fit_in_a_frame_is_refused() {
    let server = start_default().await;
    let local = "t".repeat(200);
    server.admin.namespaces().create_partitioned(&topic(&local), 20_000, Default::default()).await.unwrap();
    let answer = connect(listen(&server)).await.request(&lookup(&local, false)).await;
    assert_eq!(error_of(&answer), Some(ServerError::NotAllowedError));
}

#[tokio::test]
async fn names_and_filters_are_limited() {
    let server = start_default().await;
    let mut client = connect(listen(&server)).await;
    let watch = command(Type::WatchScalableTopics, |c| {
        let watch = c.watch_scalable_topics.get_or_insert_default();
        watch.namespace = "public/default".to_owned();
        watch.property_filters =
            vec![wire::KeyValue { key: "k".into(), value: "v".repeat(FILTER_BYTES_MAX) }];
    });
    for refused in [watch, join(&"a".repeat(2000))] {
        assert_eq!(error_of(&client.request(&refused).await), Some(ServerError::NotAllowedError));
    }
}
