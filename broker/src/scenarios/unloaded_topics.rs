//! TTL and backlog quotas apply to topics that are not loaded.

use super::client::JAVA;
use super::*;
use geminga_broker_catalog::{BacklogQuota, BacklogQuotaType, QuotaPolicy};
use geminga_proto::pulsar::ServerError;
use geminga_proto::pulsar::command_subscribe::SubType;

const HOUR_MS: u64 = 3_600_000;

/// An unloaded topic whose subscription `s` has a backlog of five messages.
async fn unloaded_with_backlog() -> Server {
    let server = Server::start().await;
    let mut client = server.connect(JAVA).await;
    client.subscribe("s", SubType::Shared, 0).await;
    client.producer().await.unwrap();
    client.publish(0..5).await;
    server.admin.unload_topic(&topic()).await.unwrap();
    server
}

fn one_hour_ttl(policies: &mut Policies) {
    policies.message_ttl_in_seconds = Some(3600);
}

fn one_hour_quota(policies: &mut Policies, policy: QuotaPolicy) {
    let quota = BacklogQuota { limit_size: -1, limit_time: 3600, policy: Some(policy) };
    policies.backlog_quota_map.insert(BacklogQuotaType::MessageAge, quota);
}

async fn scan_loads_topic(server: &Server) -> bool {
    server.admin.1.scan_unloaded_topics().await.unwrap();
    server.admin.0.loaded_topic(&topic()).is_some()
}

#[tokio::test]
async fn an_expired_backlog_is_deleted_without_any_client() {
    let rules: [fn(&mut Policies); 2] =
        [one_hour_ttl, |policies| one_hour_quota(policies, QuotaPolicy::ConsumerBacklogEviction)];
    for rule in rules {
        let server = unloaded_with_backlog().await;
        server.set_policies(rule).await;
        assert!(!scan_loads_topic(&server).await, "nothing expires soon");
        server.switches.clock_ahead_ms.store(2 * HOUR_MS, SeqCst);
        assert!(scan_loads_topic(&server).await);
        eventually("the ledger is deleted", async || server.stats().await.storage_size == 0).await;
    }
}

#[tokio::test]
async fn a_topic_that_expires_soon_is_loaded_early() {
    let server = unloaded_with_backlog().await;
    server.set_policies(one_hour_ttl).await;
    server.switches.clock_ahead_ms.store(HOUR_MS - 20_000, SeqCst);
    assert!(scan_loads_topic(&server).await);
    assert_eq!(server.stats().await.subscriptions["s"].msg_backlog, 5);
}

#[tokio::test]
async fn a_size_quota_evicts_from_an_unloaded_topic() {
    let server = unloaded_with_backlog().await;
    let quota =
        BacklogQuota { limit_size: 400, limit_time: -1, policy: Some(QuotaPolicy::ConsumerBacklogEviction) };
    let set = |policies: &mut Policies| {
        policies.backlog_quota_map.insert(BacklogQuotaType::DestinationStorage, quota.clone());
    };
    server.set_policies(set).await;
    assert!(scan_loads_topic(&server).await);
    eventually("the backlog shrinks", async || server.stats().await.subscriptions["s"].msg_backlog < 5).await;
}

#[tokio::test]
async fn the_first_consumer_gets_no_message_that_expired_while_the_topic_was_unloaded() {
    let server = unloaded_with_backlog().await;
    server.set_policies(one_hour_ttl).await;
    server.switches.clock_ahead_ms.store(2 * HOUR_MS, SeqCst);
    server.bookie(|faults| faults.delay = Duration::from_millis(50));
    let mut client = server.connect(JAVA).await;
    client.subscribe("s", SubType::Shared, 0).await;
    assert_eq!(server.stats().await.subscriptions["s"].msg_backlog, 0);
}

#[tokio::test]
async fn the_first_producer_is_refused_by_an_age_quota_that_was_exceeded_while_unloaded() {
    let server = unloaded_with_backlog().await;
    server.set_policies(|policies| one_hour_quota(policies, QuotaPolicy::ProducerException)).await;
    server.switches.clock_ahead_ms.store(2 * HOUR_MS, SeqCst);
    server.bookie(|faults| faults.delay = Duration::from_millis(50));
    let (error, _) = server.connect(JAVA).await.producer().await.unwrap_err();
    assert_eq!(error, ServerError::ProducerBlockedQuotaExceededException);
}
