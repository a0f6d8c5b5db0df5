//! Time to live, length, delivery and rate limits, and queues that delete themselves.

use super::declarations::encode;
use super::fixture::{Fixture, Worker, credit, drain, get};
use crate::DeleteIf;
use crate::queue::types::{Outcome, Overflow, QueueError};
use futures::FutureExt as _;
use geminga_broker_catalog::PublishRate;
use geminga_broker_node::simulated_cluster::elapse;
use geminga_broker_queue::DeathReason;

conformance!(any:
    the_shorter_time_to_live_applies,
    a_time_to_live_of_zero_needs_a_waiting_consumer,
    a_full_queue_drops_its_head,
    a_full_queue_refuses_exactly_the_excess,
    refused_messages_can_be_dead_lettered,
    the_delivery_limit_ends_requeueing,
    auto_delete_follows_the_last_consumer,
    an_unused_queue_expires,
    deletion_waits_for_dead_letters,
    a_pipelining_publisher_keeps_to_the_rate,
    a_throttled_publisher_delays_only_its_own_calls,
);

conformance!(@ a_queue_outgrows_its_memory: in_memory Direct false);

async fn a_queue_outgrows_its_memory(mut it: Fixture) {
    it.spec.settings.max_priority = 1;
    let queue = it.handle();
    let message =
        |n: usize| encode(0, None, (n % 2) as u8, &format!("{n}{}", "x".repeat([1 << 20, 9, 40_000][n % 3])));
    for n in 0..420 {
        queue.publish(message(n)).await.await.unwrap();
    }
    for n in (1..420).step_by(2).chain((0..420).step_by(2)) {
        let delivery = get(&queue).await;
        assert!(delivery.payload == message(n), "{n}");
        delivery.token.settle(Outcome::Ack);
    }
    assert_eq!(drain(&queue).await, "");
}

async fn the_shorter_time_to_live_applies(mut it: Fixture) {
    it.spec.settings.message_ttl_ms = Some(1000);
    let queue = it.handle();
    let now_ms = it.cluster.clock.wall_ms();
    for (ttl_ms, body) in [(Some(500), "a"), (Some(9000), "b"), (None, "c")] {
        queue.publish(encode(now_ms, ttl_ms, 0, body)).await.await.unwrap();
    }
    for expected in ["", "a", "b c"] {
        elapse(400).await;
        assert_eq!(it.dead_letters(DeathReason::Expired).await, expected);
    }
    assert_eq!(drain(&queue).await, "");
}

async fn a_time_to_live_of_zero_needs_a_waiting_consumer(mut it: Fixture) {
    it.spec.settings.message_ttl_ms = Some(0);
    let queue = it.handle();
    let mut worker = Worker::start(&queue, credit(1)).await.unwrap();
    it.publish(&queue, "a b").await;
    assert_eq!(worker.ack_all().await, "a");
    assert_eq!(it.dead_letters(DeathReason::Expired).await, "b");
}

async fn a_full_queue_drops_its_head(mut it: Fixture) {
    it.spec.settings.max_length = Some(3);
    it.spec.settings.max_bytes = Some(5);
    let queue = it.handle();
    for (sent, dropped) in [("a b c d", "a"), ("long", "b c")] {
        it.publish(&queue, sent).await;
        assert_eq!(it.dead_letters(DeathReason::Overflow).await, dropped);
    }
    assert_eq!(drain(&queue).await, "d long");
}

async fn a_full_queue_refuses_exactly_the_excess(mut it: Fixture) {
    it.spec.settings.max_length = Some(2);
    it.spec.settings.overflow = Overflow::Reject;
    let queue = it.handle();
    for _ in 0..2 {
        let receipts = [it.send(&queue, "a").await, it.send(&queue, "b").await, it.send(&queue, "c").await];
        assert_eq!(futures::future::join_all(receipts).await, [Ok(()), Ok(()), Err(QueueError::Full)]);
        assert_eq!(drain(&queue).await, "a b");
    }
    assert_eq!(it.dead_letters(DeathReason::Overflow).await, "");
}

async fn refused_messages_can_be_dead_lettered(mut it: Fixture) {
    it.spec.settings.max_bytes = Some(4);
    it.spec.settings.overflow = Overflow::RejectAndDeadLetter;
    let queue = it.handle();
    it.publish(&queue, "a").await;
    assert_eq!(it.send(&queue, "long").await.await, Err(QueueError::Full));
    assert_eq!(it.dead_letters(DeathReason::Overflow).await, "long");
    assert_eq!(drain(&queue).await, "a");
}

async fn the_delivery_limit_ends_requeueing(mut it: Fixture) {
    it.spec.settings.delivery_limit = Some(2);
    let queue = it.handle();
    it.publish(&queue, "a b").await;
    for count in 0..=2 {
        let delivery = get(&queue).await;
        assert_eq!(delivery.count, count);
        delivery.token.settle(Outcome::Requeue);
    }
    assert_eq!(it.dead_letters(DeathReason::DeliveryLimit).await, "a");
    assert_eq!(drain(&queue).await, "b");
}

async fn auto_delete_follows_the_last_consumer(mut it: Fixture) {
    it.spec.auto_delete = true;
    let queue = it.handle();
    queue.touch().await.unwrap();
    assert!(!it.is_deleted_after(20_000).await);
    for worker in [Worker::start(&queue, credit(1)).await, Worker::start(&queue, credit(1)).await] {
        assert!(!it.is_deleted_after(20_000).await);
        drop(worker.unwrap());
    }
    assert_eq!(queue.stats().await.err(), Some(QueueError::Deleted));
}

async fn an_unused_queue_expires(mut it: Fixture) {
    it.spec.settings.expires_ms = Some(1000);
    let queue = it.handle();
    let worker = Worker::start(&queue, credit(1)).await.unwrap();
    assert!(!it.is_deleted_after(20_000).await);
    drop(worker);
    assert!(!it.is_deleted_after(800).await);
    queue.touch().await.unwrap();
    assert!(!it.is_deleted_after(800).await);
    it.publish(&queue, "a").await;
    assert!(it.is_deleted_after(400).await);
}

async fn a_pipelining_publisher_keeps_to_the_rate(it: Fixture) {
    let owner = &it.brokers[0].0.server;
    let queue = it.handle();
    let mut receipts = Vec::new();
    let rate = (owner.core.config().cluster.clone(), PublishRate { messages: 10, bytes: -1 });
    owner.set_policies(|policies| policies.publish_max_message_rate.extend([rate.clone()])).await;
    for _ in 0..2000 {
        receipts.push(it.send(&queue, "a").await);
    }
    elapse(45_000).await;
    let confirmed = receipts.iter_mut().filter_map(|receipt| receipt.now_or_never()).count();
    assert!((400..500).contains(&confirmed), "{confirmed}");
    owner.set_policies(|policies| policies.publish_max_message_rate.clear()).await;
    elapse(3000).await;
    assert_eq!(receipts.pop().unwrap().now_or_never(), Some(Ok(())));
}

async fn a_throttled_publisher_delays_only_its_own_calls(it: Fixture) {
    let owner = &it.brokers[0].0.server;
    let queue = it.handle();
    let rate = (owner.core.config().cluster.clone(), PublishRate { messages: 10, bytes: -1 });
    owner.set_policies(|policies| policies.publish_max_message_rate.extend([rate.clone()])).await;
    for _ in 0..199 {
        drop(it.send(&queue, "a").await);
    }
    let mut last = it.send(&queue, "a").await;
    queue.for_client(1).stats().await.unwrap();
    assert_eq!((&mut last).now_or_never(), None);
    assert_eq!(queue.stats().await.unwrap().ready, 200);
}

async fn deletion_waits_for_dead_letters(mut it: Fixture) {
    it.spec.auto_delete = true;
    let queue = it.handle();
    it.publish(&queue, "a b").await;
    let mut worker = Worker::start(&queue, credit(2)).await.unwrap();
    *it.protocol.dead_letter_failures.lock() = 3;
    worker.receive().await.into_iter().for_each(|delivery| delivery.token.settle(Outcome::Reject));
    drop(worker);
    queue.delete(DeleteIf::default()).await.unwrap();
    assert_eq!(it.dead_letters(DeathReason::Rejected).await, "a b");
}
