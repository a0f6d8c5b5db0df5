//! Stats and metrics of topics.

use super::*;
use geminga_broker_admin::ApiError;
use geminga_broker_node::testing::{TestCluster, topic as named};

#[tokio::test(start_paused = true)]
async fn a_stuck_topic_blocks_neither_metrics_nor_stats() {
    let server = TestCluster::new(1).start(Config::default()).await;
    let admin = Backend(server.admin, server.node);
    admin.create_topic(&named("working")).await.unwrap();
    let stuck = named("stuck");
    let limit = Duration::from_secs(60);
    let _never_answers = admin.0.add_stuck_topic(stuck.clone());
    let all = tokio::time::timeout(limit, admin.snapshot()).await.expect("a scrape ends");
    assert_eq!(all.into_iter().map(|(name, _)| name).collect::<Vec<_>>(), [named("working")]);
    let one = tokio::time::timeout(limit, admin.topic_stats(&stuck, Default::default())).await;
    assert!(matches!(one, Ok(Err(ApiError::Unavailable(_)))));
}

#[tokio::test]
async fn publish_latency_is_recorded_once_per_group_of_sends() {
    let server = TestCluster::new(1).start(Config::default()).await;
    for _ in 0..2 {
        server.publish(&topic(), vec!["a".into(), "b".into(), "c".into()]).await;
    }
    assert_eq!(server.admin.publish_latency().count(), 2);
}
