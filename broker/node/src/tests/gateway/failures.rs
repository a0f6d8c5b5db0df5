//! Moves, crashes and broken streams.

use super::fixture::*;
use crate::simulated_cluster::elapse;
use crate::testing::topic;
use geminga_broker_gateway::{Event, GatewayError, PublishOptions, SubscribeOptions};
use geminga_broker_topic::{AdminRequest, SeekTarget};
use std::time::Duration;

conformance!(any:
    moves_neither_repeat_nor_reorder_publishes,
    attempts_and_receipts_survive_a_move,
    deadlines_and_delays_survive_a_crash,
    a_receiver_gets_nothing_twice_after_a_move,
    a_non_durable_subscription_follows_a_move,
    sequences_and_acknowledgements_survive_a_crash,
);
conformance!(plain: a_seek_ends_all_leases);
conformance!(@ faults_under_load_lose_nothing: forwarded 1 0, partitioned 1 3);
conformance!(@ only_the_leases_of_receivers_end_with_their_broker: forwarded 1 0, partitioned 1 3);

async fn only_the_leases_of_receivers_end_with_their_broker(mut it: Fixture) {
    it.publish("k:received k:polled").await;
    let mut receiver = it.receiver(shared(), 1).await;
    let group = it.subscription(shared()).await;
    assert_eq!(words(&receive(&mut receiver).await), "k:received");
    assert_eq!(words(&poll_all(&group, up_to(1)).await), "k:polled");
    it.crash_other().await;
    elapse(3000).await;
    assert_eq!(drain(&it.subscription(shared()).await).await, "k:received#2");
}

async fn moves_neither_repeat_nor_reorder_publishes(mut it: Fixture) {
    let publisher = it.publisher().await;
    let mut answers = Vec::new();
    for _ in 0..3 {
        let publish = async {
            for _ in 0..300 {
                answers.push(publisher.publish(&batch("k:m"), PublishOptions::default()));
                tokio::task::yield_now().await;
            }
        };
        tokio::join!(publish, it.move_bundles());
        elapse(1000).await;
    }
    for (index, answer) in (0..).zip(answers) {
        assert_eq!(answer.await.unwrap().index, index);
    }
}

async fn attempts_and_receipts_survive_a_move(mut it: Fixture) {
    it.publish("k:a k:b+k:c").await;
    let group = it.subscription(shared()).await;
    let all = poll_all(&group, up_to(10)).await;
    group.release(all[0].receipt, Duration::ZERO).await.unwrap();
    it.move_bundles().await;
    assert_eq!(words(&group.poll(up_to(1)).await.unwrap()), "k:a#2");
    it.subscription(shared()).await.ack(all[2].receipt).await.unwrap();
    group.extend(all[1].receipt, 10 * SECOND).await.unwrap();
    assert_eq!(drain(&group).await, "");
    elapse(10_000).await;
    assert_eq!(drain(&group).await, "k:b#2");
}

async fn deadlines_and_delays_survive_a_crash(mut it: Fixture) {
    it.publish("deferred+leased+unread").await;
    let group = it.subscription(shared()).await;
    group.release(group.poll(up_to(2)).await.unwrap()[0].receipt, 2 * LEASE).await.unwrap();
    elapse(1000).await;
    it.crash_owner().await;
    assert_eq!(it.counts().await, (1, 1, 1));
    for expected in ["unread", "leased#2", "deferred#2"] {
        assert_eq!(drain(&it.subscription(shared()).await).await, expected);
        assert_eq!(
            it.topic().stats().await.unwrap().subscriptions["s"].expired,
            0,
            "no client has timed out"
        );
        elapse(60_000).await;
    }
}

async fn a_receiver_gets_nothing_twice_after_a_move(mut it: Fixture) {
    it.publish("a b c").await;
    let mut receiver = it.receiver(shared(), 10).await;
    let all = receive(&mut receiver).await;
    it.move_bundles().await;
    receiver.ack(all[0].receipt);
    it.publish("d").await;
    assert_eq!(words(&receive(&mut receiver).await), "d");
    assert!(tokio::time::timeout(10 * SECOND, receiver.recv()).await.is_err(), "its leases continue");
    assert!(receiver.ack(all[1].receipt) && receiver.release(all[2].receipt, LEASE));
    assert_eq!(it.counts().await, (0, 1, 1));
}

async fn a_non_durable_subscription_follows_a_move(mut it: Fixture) {
    let mut receiver = it.receiver(SubscribeOptions { durable: false, ..shared() }, 1).await;
    it.publish("k:a k:b").await;
    let first = receive(&mut receiver).await;
    receiver.ack(first[0].receipt);
    elapse(1).await;
    it.move_bundles().await;
    it.publish("k:c").await;
    elapse(60_000).await;
    receiver.set_ceiling(2);
    assert_eq!(words(&receive(&mut receiver).await), "k:b k:c");
    drop(receiver);
    elapse(1000).await;
    assert!(!it.topic().stats().await.unwrap().subscriptions.contains_key("s"));
}

async fn sequences_and_acknowledgements_survive_a_crash(mut it: Fixture) {
    let publish = async |it: &Fixture, word, sequence| {
        let options = PublishOptions { sequence: Some((7, sequence)), ..PublishOptions::default() };
        it.publisher().await.publish(&batch(word), options).await.map(|it| (it.index, it.position.is_some()))
    };
    assert_eq!(publish(&it, "k:a", 0).await, Ok((0, true)));
    assert_eq!(drain(&it.subscription(shared()).await).await, "k:a");
    assert_eq!(publish(&it, "k:b", 1).await, Ok((1, true)));
    it.crash_owner().await;
    assert_eq!(publish(&it, "k:b", 1).await, Ok((1, false)));
    assert_eq!(publish(&it, "k:d", 3).await, Err(GatewayError::OutOfOrder(2)));
    assert_eq!(drain(&it.subscription(shared()).await).await, "k:b");
}

async fn faults_under_load_lose_nothing(mut it: Fixture) {
    const COUNT: u32 = 600;
    let publisher = it.publisher().await;
    let mut receiver = it.receiver(SubscribeOptions { fifo: true, ..shared() }, 7).await;
    let network = it.cluster.network.clone();
    let publish = async {
        let mut answers = Vec::new();
        for nth in 0..COUNT {
            answers.push(
                publisher.publish(&batch(&format!("{}:{}", nth % 5, nth / 5)), PublishOptions::default()),
            );
            if nth % 20 == 0 {
                elapse(100).await
            } else {
                tokio::task::yield_now().await
            }
            if nth % 97 == 0 {
                network.cut_streams();
            }
        }
        futures::future::try_join_all(answers).await.unwrap();
    };
    let consume = async {
        let mut next = [0; 5];
        while next != [COUNT / 5; 5] {
            let Event::Delivery(delivery) = receiver.recv().await.unwrap() else { continue };
            let (key, number) = delivery.message.properties[0].1.split_once(':').unwrap();
            let next = &mut next[key.parse::<usize>().unwrap()];
            let number = number.parse::<u32>().unwrap();
            assert!(number <= *next, "{key}:{number} overtook {next}");
            *next += u32::from(number == *next);
            receiver.queue_ack(delivery.receipt);
            receiver.flush();
        }
    };
    let disturb = async {
        for _ in 0..4 {
            elapse(500).await;
            it.move_bundles().await;
        }
        elapse(500).await;
        it.crash_owner().await;
    };
    tokio::join!(publish, consume, disturb);
}

async fn a_seek_ends_all_leases(mut it: Fixture) {
    it.publish("a").await;
    let group = it.subscription(shared()).await;
    group.release(group.poll(up_to(1)).await.unwrap()[0].receipt, LEASE).await.unwrap();
    let handle = it.owner().admin.topic(&topic("t")).await.unwrap();
    handle.admin(|reply| AdminRequest::Seek(name("s"), SeekTarget::Earliest, reply)).await.unwrap();
    it.move_bundles().await;
    assert_eq!(drain(&group).await, "a");
}
