//! An idle queue releases its topic, and behaves as if it had stayed in memory.

use super::declarations::encode;
use super::fixture::{Fixture, SETTLE_MS, drain, get, settle};
use crate::queue::types::Outcome;
use geminga_bookie_client::entry::Kind;
use geminga_broker_gateway::NewBatch;
use geminga_broker_gateway::session::Logs;
use geminga_broker_node::simulated_cluster::elapse;
use geminga_broker_node::testing::Recorder;
use geminga_broker_queue::DeathReason;
use geminga_broker_rules::Reply;

const HOUR: u64 = 3_600_000;

conformance!(durable:
    only_delivered_messages_are_redelivered,
    messages_and_the_queue_expire_on_time,
    a_length_limit_applies_to_other_protocols,
    a_move_keeps_the_deadline,
);

async fn idle_for_an_hour(it: &Fixture) {
    elapse(HOUR).await;
    assert!(it.brokers[0].0.server.admin.loaded_topics().is_empty());
}

/// Adds a message without the queue, as another protocol does.
async fn append(it: &Fixture, body: &str) {
    let appender =
        Logs(&it.brokers[0].0.server.session).appender(&it.spec.topic, Recorder::new()).await.unwrap();
    let payload = encode(it.cluster.clock.wall_ms(), None, 0, body).into();
    let (reply, stored) = Reply::channel();
    let batch = NewBatch {
        kind: Kind::Amqp,
        payload,
        messages: 1,
        max_time_ms: 0,
        sequence: None,
        is_transactional: false,
    };
    appender.append(batch, reply).await;
    stored.await.unwrap().unwrap();
}

async fn only_delivered_messages_are_redelivered(mut it: Fixture) {
    it.spec.settings.delivery_limit = Some(5);
    let queue = it.handle();
    it.publish(&queue, "acked requeued unread").await;
    get(&queue).await.token.settle(Outcome::Ack);
    get(&queue).await.token.settle(Outcome::Requeue);
    idle_for_an_hour(&it).await;
    append(&it, "added").await;
    idle_for_an_hour(&it).await;
    let deliveries = [get(&queue).await, get(&queue).await, get(&queue).await];
    assert_eq!(
        deliveries.each_ref().map(|it| (it.redelivered, it.count)),
        [(true, 1), (false, 0), (false, 0)]
    );
    assert_eq!(settle(deliveries, Outcome::Ack), "requeued unread added");
}

async fn messages_and_the_queue_expire_on_time(mut it: Fixture) {
    it.spec.settings.message_ttl_ms = Some(HOUR + 1000);
    it.spec.settings.expires_ms = Some(3 * HOUR + 3000);
    it.handle().touch().await.unwrap();
    idle_for_an_hour(&it).await;
    append(&it, "a").await;
    idle_for_an_hour(&it).await;
    assert_eq!(it.dead_letters(DeathReason::Expired).await, "");
    elapse(SETTLE_MS).await;
    assert_eq!(it.dead_letters(DeathReason::Expired).await, "a");
    idle_for_an_hour(&it).await;
    assert_eq!((it.is_deleted_after(0).await, it.is_deleted_after(SETTLE_MS).await), (false, true));
}

async fn a_length_limit_applies_to_other_protocols(mut it: Fixture) {
    it.spec.settings.max_length = Some(1);
    it.publish(&it.handle(), "a").await;
    idle_for_an_hour(&it).await;
    append(&it, "b").await;
    elapse(SETTLE_MS).await;
    assert_eq!(it.dead_letters(DeathReason::Overflow).await, "a");
    assert_eq!(drain(&it.handle()).await, "b");
}

async fn a_move_keeps_the_deadline(mut it: Fixture) {
    it.spec.settings.message_ttl_ms = Some(2 * HOUR + 1000);
    let queue = it.handle();
    queue.keep_loaded();
    it.publish(&queue, "a").await;
    idle_for_an_hour(&it).await;
    it.move_bundle().await;
    idle_for_an_hour(&it).await;
    elapse(SETTLE_MS).await;
    assert_eq!(it.dead_letters(DeathReason::Expired).await, "a");
}
