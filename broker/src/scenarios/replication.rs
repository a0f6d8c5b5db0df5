//! A replicator's cursor, and copies and markers from another cluster. Nothing is sent here;
//! `tests/e2e/replication` connects real servers.

use super::workbench::{Workbench, entry, pair, raw_entry};
use geminga_broker_catalog::{InactiveDeleteMode, InactiveTopicPolicies};
use geminga_broker_dispatch::SubscriptionType::Exclusive;
use geminga_broker_rules::replication::Marker;
use geminga_broker_rules::{Config, TopicError};
use geminga_broker_topic::testing::Event;
use geminga_broker_topic::{AdminRequest, NewEntry};
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;
use geminga_proto::pulsar::{KeyValue, MessageMetadata};
use geminga_proto::replication::SOURCE_POSITION;
use std::time::Duration;

const CURSOR: &str = "pulsar.repl.west";
const PRODUCER: &str = "pulsar.repl.west-->standalone";

fn entries(count: usize) -> Vec<NewEntry> {
    (0..count).map(|_| entry(&[pair("", "v")], MessageMetadata::default())).collect()
}

async fn replicate(bench: &Workbench) {
    bench.server.set_policies(|policies| policies.replication_clusters.extend(["west".to_owned()])).await;
}

/// The backlogs in the order of the subscriptions' names.
async fn backlogs(bench: &Workbench) -> Vec<u64> {
    bench.snapshot().await.subscriptions.iter().map(|sub| sub.backlog).collect()
}

#[tokio::test]
async fn the_cursor_starts_at_the_policy_change_and_is_durable_before_the_next_receipt() {
    let bench = Workbench::start(Config::default()).await;
    bench.publish(entries(3)).await;
    replicate(&bench).await;
    bench.publish(entries(2)).await;
    bench.crash().await;
    assert_eq!(backlogs(&bench).await, [2]);
}

#[tokio::test]
async fn the_cursor_is_safe_from_consumers_expiry_and_inactivity() {
    let bench = Workbench::start(Config::default()).await;
    replicate(&bench).await;
    let inactive = InactiveTopicPolicies {
        inactive_topic_delete_mode: Some(InactiveDeleteMode::DeleteWhenSubscriptionsCaughtUp),
        max_inactive_duration_seconds: 1,
        delete_while_inactive: true,
    };
    let limits = bench.server.set_policies(|policies| {
        policies.subscription_expiration_time_minutes = Some(1);
        policies.inactive_topic_policies = Some(inactive.clone());
        policies.max_subscriptions_per_topic = Some(1);
    });
    limits.await;
    let topic = bench.topic().await;
    for count in [0, 0, 1, 0, 0] {
        bench.publish(entries(count)).await;
        topic.settled().await;
        bench.cluster.clock.jump(Duration::from_secs(120));
        topic.settled().await;
    }
    assert!(topic.admin(AdminRequest::Snapshot).await.is_ok(), "the topic was deleted");
    assert!(matches!(bench.subscribe(CURSOR, Exclusive, |_| ()).await, Err(TopicError::NotAllowed(_))));
    bench.subscribe("s", Exclusive, |_| ()).await.unwrap();
    assert_eq!(backlogs(&bench).await, [1, 1]);
}

/// Sends copies, each given by its producer, sequence id and source position. Returns whether each was stored.
async fn copy(bench: &Workbench, copies: &[(&str, u64, Option<&str>)]) -> Vec<bool> {
    let (client, producer) = bench.producer(PRODUCER).await;
    let mut stored = Vec::new();
    assert_eq!(producer.last_sequence_id, None);
    let entries = copies.iter().map(|&(name, sequence_id, position)| {
        let property = position.map(|at| KeyValue { key: SOURCE_POSITION.to_owned(), value: at.to_owned() });
        let metadata = MessageMetadata {
            producer_name: name.to_owned(),
            sequence_id,
            replicated_from: Some("west".to_owned()),
            properties: property.into_iter().collect(),
            ..Default::default()
        };
        raw_entry(&metadata, b"v")
    });
    producer.send(None, entries.collect(), None).await;
    for _ in copies {
        stored.push(matches!(client.next().await, Event::Receipt(..)));
    }
    stored
}

#[tokio::test]
async fn copies_are_deduplicated_by_source_position_or_else_by_original_producer() {
    let bench = Workbench::start(Config::default()).await;
    bench.server.set_policies(|policies| policies.deduplication_enabled = Some(true)).await;
    let copies =
        [("a", 9, Some("1:5")), ("a", 0, Some("2:0")), ("b", 7, None), ("c", 0, None), ("b", 7, None)];
    assert_eq!(copy(&bench, &copies).await, [true, true, true, true, false]);
    let forged = MessageMetadata { producer_name: CURSOR.to_owned(), sequence_id: 99, ..Default::default() };
    bench.publish(vec![entry(&[pair("", "v")], forged)]).await;
    bench.crash().await;
    assert_eq!(copy(&bench, &copies).await, [false; 5]);
    bench.topic().await.unload().await;
    assert_eq!(copy(&bench, &[copies[1], ("a", 0, Some("2:1")), ("c", 1, None)]).await, [false, true, true]);
    assert_eq!(bench.producer("a").await.1.last_sequence_id, None);
}

#[tokio::test]
async fn an_update_moves_only_a_users_subscription_and_only_forwards_within_the_topic() {
    let bench = Workbench::start(Config::default()).await;
    replicate(&bench).await;
    bench.subscribe("s", Exclusive, |_| ()).await.unwrap();
    let at = bench.publish(entries(5)).await;
    let (_, replicator) = bench.producer(PRODUCER).await;
    let update = |name, below| Marker::Update(SubscriptionName::parse(name).unwrap(), below);
    let beyond = Position::new(at[4].ledger.next(), at[4].entry);
    for (name, below) in [("s", at[2]), ("s", at[1]), ("s", beyond), (CURSOR, at[4])] {
        replicator.marker(update(name, below));
    }
    bench.producer("ordinary").await.1.marker(update("s", at[4]));
    assert_eq!(backlogs(&bench).await, [5, 3]);
}

#[tokio::test]
async fn the_replicated_flag_survives_new_properties_and_a_crash() {
    let bench = Workbench::start(Config::default()).await;
    let name = SubscriptionName::parse("s").unwrap();
    bench.subscribe("s", Exclusive, |_| ()).await.unwrap();
    for is_on in [true, false] {
        let topic = bench.topic().await;
        let properties = [("a".to_owned(), "b".to_owned())].into();
        topic.admin(|reply| AdminRequest::SetReplicated(name.clone(), is_on, reply)).await.unwrap();
        topic
            .admin(|reply| AdminRequest::SetSubscriptionProperties(name.clone(), properties, reply))
            .await
            .unwrap();
        bench.crash().await;
        let sub = bench.snapshot().await.subscriptions.remove(0);
        assert_eq!((sub.replicated, sub.properties.len()), (is_on, 1));
    }
}
