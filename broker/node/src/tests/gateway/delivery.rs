//! Leases, ceilings, filters and FIFO without faults.

use super::fixture::*;
use crate::simulated_cluster::elapse;
use crate::testing::topic;
use futures::FutureExt as _;
use geminga_broker_gateway::{Event, GatewayError, Message, Poll, PublishOptions, SubscribeOptions};
use geminga_broker_topic::AdminRequest;

conformance!(any:
    messages_of_a_batch_are_settled_singly,
    the_ceiling_holds_over_all_partitions,
    a_receiver_reports_expiry_before_the_next_attempt,
    a_cancelled_poll_strands_nothing,
    rejected_messages_are_acknowledged,
    a_failed_message_blocks_only_its_key,
    large_messages_respect_the_byte_limits,
);
conformance!(plain: an_unreadable_entry_is_set_aside);
conformance!(@ deferred_messages_do_not_stall_the_rest: direct 0 0);
conformance!(@ a_busy_partition_does_not_starve_a_new_one: partitioned 1 3);

async fn messages_of_a_batch_are_settled_singly(it: Fixture) {
    it.publish("a+b+c+d").await;
    let group = it.subscription(shared()).await;
    assert_eq!(it.counts().await, (4, 0, 0));
    let all = poll_all(&group, up_to(1)).await;
    assert_eq!(all.iter().map(|it| it.index).collect::<Vec<_>>(), [0, 1, 2, 3]);
    let [a, b, c, _] = std::array::from_fn(|nth| all[nth].receipt);
    group.ack(a).await.unwrap();
    group.release(b, LEASE).await.unwrap();
    group.release(b, 5 * SECOND).await.unwrap();
    group.extend(c, 2 * LEASE).await.unwrap();
    assert_eq!(group.extend(b, LEASE).await, Err(GatewayError::NotLeased));
    assert_eq!(group.fetch(a).await.unwrap_err(), GatewayError::NotLeased);
    assert_eq!(group.fetch(b).await.unwrap().message, message("b"));
    assert_eq!(it.counts().await, (0, 2, 1));
    for (ms, expected) in [(0, ""), (5000, "b#2"), (60_000, "d#2"), (60_000, "c#2")] {
        elapse(ms).await;
        assert_eq!(drain(&group).await, expected);
    }
    assert_eq!(it.counts().await, (0, 0, 0));
}

async fn the_ceiling_holds_over_all_partitions(it: Fixture) {
    let mut receiver = it.receiver(shared(), 5).await;
    assert!(receive(&mut receiver).await.is_empty());
    it.publish("m m m m m m").await;
    receiver.set_ceiling(0);
    assert!(receive(&mut receiver).await.is_empty());
    receiver.set_ceiling(1);
    let first = receive(&mut receiver).await;
    assert_eq!((words(&first), it.counts().await), ("m".into(), (5, 1, 0)));
    assert!(receiver.ack(first[0].receipt) && !receiver.ack(first[0].receipt));
    receiver.set_ceiling(3);
    let next = receive(&mut receiver).await;
    receiver.ack(next[0].receipt);
    drop(receiver);
    assert_eq!(drain(&it.subscription(shared()).await).await, "m m m#2 m#2");
}

async fn a_receiver_reports_expiry_before_the_next_attempt(it: Fixture) {
    it.publish("a").await;
    let mut receiver = it.receiver(shared(), 2).await;
    let receipt = receive(&mut receiver).await[0].receipt;
    assert!(receiver.extend(receipt, 2 * LEASE));
    assert!(tokio::time::timeout(2 * LEASE - SECOND, receiver.recv()).await.is_err());
    assert!(matches!(receiver.recv().await, Ok(Event::Expired(expired, _)) if expired == receipt));
    assert_eq!(words(&receive(&mut receiver).await), "a#2");
}

async fn a_cancelled_poll_strands_nothing(it: Fixture) {
    it.publish("a b c").await;
    for steps in 0..40 {
        let group = it.subscription(shared()).await;
        let mut poll = Box::pin(group.poll(up_to(10)));
        assert!((&mut poll).now_or_never().is_none());
        for _ in 0..steps {
            tokio::task::yield_now().await;
        }
    }
    assert_eq!(drain(&it.subscription(shared()).await).await, "a b c");
}

async fn rejected_messages_are_acknowledged(it: Fixture) {
    it.publish(&format!("{}a x+b+x x", "x ".repeat(1100))).await;
    let group = it.subscription(shared()).await;
    let with = |filter: &str| Poll { filter: Some(filter.into()), ..up_to(1) };
    assert!(matches!(group.poll(with("word <")).await, Err(GatewayError::InvalidFilter(_))));
    assert_eq!(words(&poll_all(&group, with("word <> 'x'")).await), "a b");
    assert_eq!(it.counts().await, (0, 2, 0));
    it.publish("x y").await;
    assert_eq!(words(&poll_all(&group, with("word = 'x'")).await), "x");
}

async fn a_failed_message_blocks_only_its_key(it: Fixture) {
    it.publish("a:1 a:2 a:3").await;
    drop(it.subscription(shared()).await);
    let group = it.subscription(SubscribeOptions { fifo: true, ..shared() }).await;
    let first = poll_all(&group, up_to(2)).await;
    assert_eq!(words(&first), "a:1 a:2");
    group.release(first[0].receipt, 10 * SECOND).await.unwrap();
    group.release(first[1].receipt, SECOND).await.unwrap();
    it.publish("b:1 c").await;
    assert_eq!(drain(&group).await, "b:1 c");
    elapse(10_000).await;
    for expected in ["a:1#2", "a:2#2", "a:3"] {
        let next = poll_all(&group, up_to(1)).await;
        assert_eq!(words(&next), expected);
        group.ack(next[0].receipt).await.unwrap();
    }
}

async fn large_messages_respect_the_byte_limits(it: Fixture) {
    let publisher = it.publisher().await;
    let group = it.subscription(shared()).await;
    let publish = |bytes| {
        publisher.publish(
            &[Message { payload: vec![0; bytes].into(), ..message("k:") }],
            PublishOptions::default(),
        )
    };
    assert!(matches!(publish(6 << 20).await, Err(GatewayError::TooLarge(_))));
    assert_eq!(drain(&group).await, "");
    for _ in 0..4 {
        publish(600_000).await.unwrap();
    }
    for _ in 0..4 {
        assert_eq!(group.poll(up_to(10)).await.unwrap().len(), 1);
    }
}

async fn an_unreadable_entry_is_set_aside(mut it: Fixture) {
    it.publish("a").await;
    it.owner().publish(&topic("t"), vec!["no entry".into()]).await;
    it.publish("b").await;
    let group = it.subscription(shared()).await;
    assert_eq!((drain(&group).await, it.counts().await), ("a b".into(), (0, 0, 0)));
    drop(group);
    it.move_bundles().await;
    let handle = it.owner().admin.topic(&topic("t")).await.unwrap();
    let snapshot = handle.admin(AdminRequest::Snapshot).await.unwrap();
    assert_eq!((snapshot.subscriptions[0].backlog, snapshot.set_aside.unwrap().entries), (1, 1));
    handle.admin(|reply| AdminRequest::Skip(name("s"), Some(1), reply)).await.unwrap();
    assert!(handle.admin(AdminRequest::Snapshot).await.unwrap().set_aside.is_none());
}

/// It defers more messages than a consumer may leave unacknowledged.
async fn deferred_messages_do_not_stall_the_rest(it: Fixture) {
    it.publish(&vec![["m"; 1000].join("+"); 52].join(" ")).await;
    let mut receiver = it.receiver(shared(), 1000).await;
    for _ in 0..52_000 {
        let Ok(Event::Delivery(delivery)) = receiver.recv().await else { panic!("no delivery") };
        receiver.release(delivery.receipt, 100 * LEASE);
    }
    assert_eq!(it.counts().await, (0, 0, 52_000));
}

async fn a_busy_partition_does_not_starve_a_new_one(it: Fixture) {
    let publisher = it.publisher().await;
    let group = it.subscription(shared()).await;
    it.publish(&["k:busy"; 100].join("+")).await;
    it.owner().admin.namespaces().grow_partitioned(&topic("t"), 4).await.unwrap();
    elapse(1).await;
    let options = PublishOptions { partition: Some(3), ..PublishOptions::default() };
    assert_eq!(publisher.publish(&batch("new"), options).await.unwrap().partition, 3);
    let mut seen = Vec::new();
    for _ in 0..20 {
        seen.extend(group.poll(up_to(1)).await.unwrap());
        elapse(10).await;
    }
    assert!(words(&seen).ends_with("new"));
}
