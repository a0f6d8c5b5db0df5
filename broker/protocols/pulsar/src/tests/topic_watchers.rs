//! Tests of topic list watchers.

use super::*;
use crate::topic_watchers::PATTERN_MAX;
use crate::watchers::Kind;
use geminga_broker_catalog::topics_hash;
use geminga_broker_node::testing::topic;
use geminga_broker_topic::AdminRequest;
use geminga_proto::pulsar::base_command::Type;
use geminga_proto::pulsar::{self as wire, ServerError};

async fn connect(server: &TestNode) -> TestClient {
    let (client, answer) = super::access::open(listen(server), Default::default()).await;
    assert!(answer.connected.unwrap().feature_flags.unwrap().supports_topic_watchers());
    client
}

fn watch(watcher_id: u64, pattern: &str, topics_hash: Option<String>) -> BaseCommand {
    let watch = wire::CommandWatchTopicList {
        request_id: 1,
        watcher_id,
        namespace: "public/default".to_owned(),
        topics_pattern: format!("persistent://public/default/{pattern}"),
        topics_hash,
    };
    let watch_topic_list = Some(Box::new(watch));
    BaseCommand { r#type: Type::WatchTopicList as i32, watch_topic_list, ..Default::default() }
}

fn names(locals: &[&str]) -> Vec<String> {
    locals.iter().map(|local| topic(local).to_string()).collect()
}

async fn expect_update(client: &mut TestClient, created: &[&str], deleted: &[&str]) -> String {
    let update = client.next().await.unwrap().watch_topic_update.unwrap();
    assert_eq!((update.new_topics, update.deleted_topics), (names(created), names(deleted)));
    update.topics_hash
}

#[tokio::test]
async fn a_watcher_learns_of_matching_topics_and_partitions() {
    let server = start_default().await;
    let mut client = connect(&server).await;
    let namespaces = server.admin.namespaces();
    let old = server.admin.create_topic(&topic("a-old")).await.unwrap();
    let success = client.request(&watch(1, "a-.*", None)).await.watch_topic_list_success.unwrap();
    assert_eq!(success.topic, names(&["a-old"]));

    server.admin.create_topic(&topic("other")).await.unwrap();
    server.admin.create_topic(&topic("a-new")).await.unwrap();
    expect_update(&mut client, &["a-new"], &[]).await;
    old.admin(|reply| AdminRequest::Delete(false, reply)).await.unwrap();
    let hash = expect_update(&mut client, &[], &["a-old"]).await;
    assert_eq!(hash, topics_hash([topic("a-new").as_str()]));
    let again = client.request(&watch(1, "a-.*", Some(hash))).await.watch_topic_list_success.unwrap();
    assert_eq!(again.topic, [""; 0], "the client knows this list");

    let parent = topic("a-p");
    namespaces.create_partitioned(&parent, 1, Default::default()).await.unwrap();
    expect_update(&mut client, &["a-p-partition-0"], &[]).await;
    namespaces.grow_partitioned(&parent, 2).await.unwrap();
    expect_update(&mut client, &["a-p-partition-1"], &[]).await;
    let deletions = geminga_broker_catalog::Deletions(namespaces);
    let decided =
        deletions.decide(geminga_broker_catalog::DeletionScope::Partitioned(&parent)).await.unwrap();
    let remaining = deletions.remaining(&decided[0]).await.unwrap().unwrap();
    deletions.finish(remaining).await.unwrap();
    expect_update(&mut client, &[], &["a-p-partition-0", "a-p-partition-1"]).await;
}

#[tokio::test]
async fn a_pattern_consumer_can_subscribe_to_an_unused_partition() {
    let server = start_default().await;
    server.admin.namespaces().create_partitioned(&topic("p"), 1, Default::default()).await.unwrap();
    let mut command = BaseCommand { r#type: Type::Subscribe as i32, ..Default::default() };
    let subscribe = command.subscribe.get_or_insert_default();
    subscribe.topic = "p-partition-0".to_owned();
    subscribe.subscription = "s".to_owned();
    subscribe.force_topic_creation = Some(false);
    assert_eq!(connect(&server).await.request(&command).await.error, None);
}

#[tokio::test]
async fn patterns_and_watchers_are_limited() {
    let server = start_default().await;
    let mut client = connect(&server).await;
    let mut error = async |command| client.request(&command).await.error.map(|error| error.error());
    for pattern in ["(", &"x".repeat(PATTERN_MAX)] {
        assert_eq!(error(watch(0, pattern, None)).await, Some(ServerError::NotAllowedError));
    }
    for id in 1..=Kind::TopicList.max() as u64 {
        assert_eq!(error(watch(id, "x", None)).await, None);
    }
    assert_eq!(error(watch(0, "x", None)).await, Some(ServerError::NotAllowedError));
    let mut close = BaseCommand { r#type: Type::WatchTopicListClose as i32, ..Default::default() };
    close.watch_topic_list_close.get_or_insert_default().watcher_id = 1;
    assert_eq!(error(close).await, None);
    assert_eq!(error(watch(0, "x", None)).await, None);
}
