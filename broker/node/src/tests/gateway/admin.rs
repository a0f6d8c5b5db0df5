//! The life of subscriptions, and their administration.

use super::fixture::*;
use crate::simulated_cluster::elapse;
use crate::testing::topic;
use geminga_broker_catalog::{DelayedDelivery, PublishRate};
use geminga_broker_gateway::{GatewayError, Message, PublishOptions, SubscribeOptions};
use geminga_broker_topic::{AdminRequest, Start};

conformance!(any:
    only_the_first_subscription_gets_earlier_messages,
    pausing_and_emptying_apply_to_prefetched_messages,
    a_deletion_ends_receivers,
    delayed_messages_are_counted_without_a_consumer,
    a_cancelled_message_is_not_delivered,
);
conformance!(plain: an_idle_subscription_has_no_consumer, policies_limit_publishing, a_publisher_outlives_deletions);

async fn only_the_first_subscription_gets_earlier_messages(it: Fixture) {
    it.publish("old").await;
    it.topic().empty(None).await.unwrap();
    it.publish("a b+c").await;
    assert_eq!(it.topic().stats().await.unwrap().unclaimed, 3);
    assert_eq!(it.topic().subscription_properties(&name("s")).await, Ok(None));
    it.topic().create_subscription(&name("s"), Start::Unclaimed).await.unwrap();
    let second = it.subscription(SubscribeOptions { name: name("second"), ..shared() }).await;
    it.publish("d").await;
    assert_eq!(drain(&second).await, "d");
    assert_eq!(drain(&it.subscription(shared()).await).await, "a b c d");
    assert_eq!(it.topic().stats().await.unwrap().unclaimed, 0);
}

async fn pausing_and_emptying_apply_to_prefetched_messages(mut it: Fixture) {
    let mut receiver = it.receiver(shared(), 10).await;
    for paused in [Some(&name("s")), None] {
        it.topic().set_paused(paused, true).await.unwrap();
        it.publish("old old+old").await;
        assert!(receive(&mut receiver).await.is_empty());
        it.move_bundles().await;
        assert!(receive(&mut receiver).await.is_empty());
        it.topic().empty(Some(&name("s"))).await.unwrap();
        it.publish("new").await;
        assert_eq!(it.counts().await, (1, 0, 0));
        it.topic().set_paused(paused, false).await.unwrap();
        assert_eq!(words(&receive(&mut receiver).await), "new");
    }
}

async fn a_deletion_ends_receivers(it: Fixture) {
    for (durable, ceiling) in [(true, 1), (true, 0), (false, 1)] {
        let mut receiver = it.receiver(SubscribeOptions { durable, ..shared() }, ceiling).await;
        it.topic().delete_subscription(&name("s")).await.unwrap();
        assert!(matches!(receiver.recv().await, Err(GatewayError::SubscriptionNotFound(_))));
        elapse(1000).await;
        assert!(it.topic().stats().await.unwrap().subscriptions.is_empty());
    }
}

async fn a_publisher_outlives_deletions(it: Fixture) {
    let publisher = it.publisher().await;
    let publish = async |word| publisher.publish(&batch(word), PublishOptions::default()).await.unwrap();
    for word in ["a", "b"] {
        publish(word).await;
        assert_eq!(
            drain(&it.subscription(SubscribeOptions { durable: false, ..shared() }).await).await,
            word
        );
        elapse(1).await;
    }
    let mut receiver = it.receiver(shared(), 1).await;
    let handle = it.owner().admin.topic(&topic("t")).await.unwrap();
    handle.admin(|reply| AdminRequest::Delete(true, reply)).await.unwrap();
    assert!(matches!(receiver.recv().await, Err(GatewayError::TopicNotFound(_))));
    publish("c").await;
    assert_eq!(drain(&it.subscription(shared()).await).await, "c");
}

fn delayed(it: &Fixture, word: &str) -> [Message; 1] {
    [Message { deliver_at_ms: Some(it.cluster.clock.wall_ms() + 10_000), ..message(word) }]
}

async fn a_cancelled_message_is_not_delivered(it: Fixture) {
    let publisher = it.publisher().await;
    for word in ["cancelled", "kept"] {
        let stored = publisher.publish(&delayed(&it, word), PublishOptions::default()).await.unwrap();
        let result = it
            .topic()
            .cancel_delayed(stored.partition, stored.position.unwrap(), ("word", "cancelled"))
            .await;
        assert_eq!(result, Ok(word == "cancelled"));
    }
    let group = it.subscription(SubscribeOptions { start: Start::Earliest, ..shared() }).await;
    assert_eq!((drain(&group).await, it.counts().await), (String::new(), (0, 0, 1)));
    elapse(10_000).await;
    let later =
        it.subscription(SubscribeOptions { name: name("later"), start: Start::Earliest, ..shared() }).await;
    assert_eq!([drain(&group).await, drain(&later).await], ["kept"; 2]);
}

async fn an_idle_subscription_has_no_consumer(it: Fixture) {
    let group = it.subscription(shared()).await;
    assert_eq!(drain(&group).await, "");
    it.publish("a").await;
    elapse(40_000).await;
    let handle = it.owner().admin.topic(&topic("t")).await.unwrap();
    let snapshot = handle.admin(AdminRequest::Snapshot).await.unwrap();
    assert!(snapshot.subscriptions[0].consumers.is_empty() && snapshot.publishing.publishers.is_empty());
    assert_eq!(drain(&group).await, "a");
}

async fn policies_limit_publishing(it: Fixture) {
    let rate: PublishRate = serde_json::from_str(r#"{"publishThrottlingRateInMsg":100}"#).unwrap();
    let delays = DelayedDelivery { active: true, tick_time_ms: 1, delay_max_ms: 1000 };
    let change = it.owner().set_policies(|policies| {
        policies.publish_max_message_rate.insert(it.owner().core.config().cluster.clone(), rate);
        policies.delayed_delivery_policies = Some(delays);
    });
    change.await;
    let refused = it.publisher().await.publish(&delayed(&it, "late"), PublishOptions::default()).await;
    assert!(matches!(refused, Err(GatewayError::Refused(_))));
    let started = it.cluster.clock.mono();
    it.publish(&["m"; 1000].join(" ")).await;
    assert!(it.cluster.clock.mono() - started > 5 * SECOND);
    elapse(10_000).await;
    let started = it.cluster.clock.mono();
    for _ in 0..10 {
        it.publish(&["m"; 100].join("+")).await;
    }
    assert!(it.cluster.clock.mono() - started > 5 * SECOND, "new publishers are limited too");
}

async fn delayed_messages_are_counted_without_a_consumer(it: Fixture) {
    it.publish("now").await;
    it.topic().create_subscription(&name("s"), Start::Unclaimed).await.unwrap();
    it.publisher().await.publish(&delayed(&it, "later"), PublishOptions::default()).await.unwrap();
    assert_eq!(it.counts().await, (1, 0, 1));
}
