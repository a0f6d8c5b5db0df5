//! Bundle moves, crashes and broken streams.

use super::declarations::body;
use super::fixture::{Fixture, Route, SETTLE_MS, Worker, credit, depth, drain, get, settle};
use crate::queue::client::{PendingConfirm, QueueHandle};
use crate::queue::types::Outcome;
use futures::FutureExt as _;
use futures::future::try_join_all;
use geminga_broker_gateway::AdminRequest;
use geminga_broker_gateway::home::Home;
use geminga_broker_node::simulated_cluster::elapse;
use geminga_broker_node::testing::SeekTarget;
use geminga_broker_queue::DeathReason;
use geminga_common::names::SubscriptionName;
use geminga_common::rng::Rng;
use std::collections::BTreeSet;

conformance!(any:
    moves_neither_lose_nor_repeat_messages,
    broken_connections_neither_lose_nor_repeat_messages,
    a_crashed_broker_returns_its_deliveries,
    failed_dead_lettering_is_repeated,
    auto_delete_waits_for_disconnected_consumers,
    auto_delete_follows_a_crashed_consumer,
);
conformance!(durable:
    confirmed_messages_survive_crashes,
    random_faults_lose_no_confirmed_message,
    acknowledgements_and_purges_survive_a_crash,
    a_dead_letter_stays_until_it_is_stored,
    consumers_follow_a_move,
    attempts_and_rejections_survive_moves_and_crashes,
    only_possible_deliveries_are_marked,
    a_lost_cursor_restarts_before_its_backlog,
    auto_delete_waits_for_consumers_after_a_move,
    auto_delete_follows_a_cancellation_during_a_move,
);

conformance!(@ a_broker_that_returns_drops_its_queues_in_memory: direct Direct false);

const ROUNDS: usize = 48;
const BURST: usize = 10;

/// Publishes the next numbers, and lets the brokers take some steps, so that a fault finds the messages in progress.
async fn burst(it: &Fixture, queue: &QueueHandle, receipts: &mut Vec<PendingConfirm>, steps: usize) {
    for _ in 0..BURST {
        receipts.push(it.send(queue, &receipts.len().to_string()).await);
    }
    for _ in 0..steps {
        tokio::task::yield_now().await;
    }
}

fn numbers(words: &str) -> Vec<usize> {
    words.split_whitespace().map(|word| word.parse().unwrap()).collect()
}

fn without_repeats(numbers: Vec<usize>) -> Vec<usize> {
    let mut seen = BTreeSet::new();
    numbers.into_iter().filter(|number| seen.insert(*number)).collect()
}

fn confirmed(receipts: Vec<PendingConfirm>) -> BTreeSet<usize> {
    (0..).zip(receipts).filter_map(|(number, it)| it.now_or_never()?.ok().map(|()| number)).collect()
}

async fn moves_neither_lose_nor_repeat_messages(mut it: Fixture) {
    let mut receipts = Vec::new();
    for steps in 0..ROUNDS {
        let queue = it.handle();
        queue.touch().await.unwrap();
        burst(&it, &queue, &mut receipts, steps).await;
        it.move_bundle().await;
        assert_eq!(depth(&queue).await.0, receipts.len() as u64);
    }
    try_join_all(receipts).await.unwrap();
    assert_eq!(numbers(&drain(&it.handle()).await), Vec::from_iter(0..ROUNDS * BURST));
}

async fn broken_connections_neither_lose_nor_repeat_messages(it: Fixture) {
    let queue = it.handle();
    let mut receipts = Vec::new();
    for steps in 0..ROUNDS {
        queue.touch().await.unwrap();
        burst(&it, &queue, &mut receipts, steps).await;
        it.cluster.network.cut_streams();
    }
    try_join_all(receipts).await.unwrap();
    assert_eq!(numbers(&drain(&queue).await), Vec::from_iter(0..ROUNDS * BURST));
}

async fn confirmed_messages_survive_crashes(mut it: Fixture) {
    let mut receipts = Vec::new();
    for steps in 0..ROUNDS {
        let queue = it.handle();
        queue.touch().await.unwrap();
        burst(&it, &queue, &mut receipts, steps).await;
        it.crash(Route::Direct).await;
        elapse(SETTLE_MS).await;
    }
    let confirmed = confirmed(receipts);
    let stored = without_repeats(numbers(&drain(&it.handle()).await));
    assert!(stored.is_sorted() && confirmed.iter().all(|number| stored.contains(number)), "{stored:?}");
    match it.route {
        Route::Direct => assert!(
            (1..ROUNDS * BURST).contains(&confirmed.len()),
            "crashes must precede and follow confirms"
        ),
        Route::Forwarded => assert_eq!(confirmed.len(), ROUNDS * BURST),
    }
}

async fn random_faults_lose_no_confirmed_message(mut it: Fixture) {
    let mut rng = Rng::seeded(1);
    let mut receipts = Vec::new();
    let mut finished = BTreeSet::new();
    for _ in 0..100 {
        let queue = it.handle();
        let mut worker = Worker::start(&queue, credit(15)).await.unwrap();
        elapse(1).await;
        for delivery in worker.arrived() {
            let outcome = [Outcome::Ack, Outcome::Reject, Outcome::Requeue][rng.below(3) as usize];
            if outcome == Outcome::Ack {
                finished.extend(numbers(&body(&delivery.payload)));
            }
            delivery.token.settle(outcome);
        }
        elapse(rng.below(2) * SETTLE_MS).await;
        burst(&it, &queue, &mut receipts, rng.below(ROUNDS as u64) as usize).await;
        match rng.below(4) {
            0 => it.crash(Route::Direct).await,
            1 => it.crash(Route::Forwarded).await,
            2 => it.move_bundle().await,
            _ => drop(it.cluster.network.cut_streams()),
        }
    }
    elapse(SETTLE_MS).await;
    finished.extend(numbers(&drain(&it.handle()).await));
    finished.extend(numbers(&it.dead_letters(DeathReason::Rejected).await));
    let confirmed = confirmed(receipts);
    assert!(confirmed.len() > 50 * BURST);
    assert_eq!(&confirmed - &finished, BTreeSet::new());
}

async fn acknowledgements_and_purges_survive_a_crash(mut it: Fixture) {
    let queue = it.handle();
    it.publish(&queue, "purged").await;
    queue.purge().await.unwrap();
    it.crash(Route::Direct).await;
    let queue = it.handle();
    it.publish(&queue, "a b c").await;
    let _held = get(&queue).await;
    get(&queue).await.token.settle(Outcome::Ack);
    elapse(SETTLE_MS).await;
    it.crash(Route::Direct).await;
    let queue = it.handle();
    assert!(get(&queue).await.redelivered);
    assert_eq!(drain(&queue).await, "a c");
}

async fn a_crashed_broker_returns_its_deliveries(mut it: Fixture) {
    let remote = it.handle_on(Route::Forwarded);
    it.publish(&it.handle(), "a b").await;
    let _held = get(&remote).await;
    it.crash(Route::Forwarded).await;
    assert_eq!(drain(&it.handle()).await, "a b");
}

async fn a_dead_letter_stays_until_it_is_stored(mut it: Fixture) {
    it.spec.settings.message_ttl_ms = Some(10);
    let protocol = it.protocol.clone();
    let gate = protocol.dead_letter_gate.lock().await;
    it.publish(&it.handle(), "a").await;
    elapse(SETTLE_MS).await;
    assert_eq!(it.handle().purge().await, Ok(0));
    it.crash(Route::Direct).await;
    drop(gate);
    let queue = it.handle();
    queue.keep_loaded();
    elapse(SETTLE_MS).await;
    assert_eq!(it.dead_letters(DeathReason::Expired).await, "a");
}

async fn failed_dead_lettering_is_repeated(it: Fixture) {
    *it.protocol.dead_letter_failures.lock() = 1;
    let queue = it.handle();
    it.publish(&queue, "a b").await;
    get(&queue).await.token.settle(Outcome::Reject);
    elapse(SETTLE_MS).await;
    assert_eq!(drain(&queue).await, "b");
    assert_eq!(it.dead_letters(DeathReason::Rejected).await, "a");
}

async fn a_lost_cursor_restarts_before_its_backlog(mut it: Fixture) {
    it.publish(&it.handle(), "a b").await;
    // The salvage of a cursor log leaves this marker in place of the cursors.
    let marker = SubscriptionName::parse("lost-cursors").unwrap();
    let topic = it.brokers[0].0.server.admin.topic(&it.spec.topic).await.unwrap();
    topic
        .admin(|reply| AdminRequest::CreateSubscription(marker, SeekTarget::Earliest, [].into(), reply))
        .await
        .unwrap();
    topic
        .admin(|reply| AdminRequest::DeleteSubscription(it.spec.subscription.clone(), true, reply))
        .await
        .unwrap();
    it.move_bundle().await;
    assert_eq!(drain(&it.handle()).await, "a b");
}

async fn consumers_follow_a_move(mut it: Fixture) {
    let queue = it.handle();
    let mut worker = Worker::start(&queue, credit(1)).await.unwrap();
    it.publish(&queue, "a b").await;
    let stale = worker.receive().await;
    it.move_bundle().await;
    assert_eq!(worker.ack_all().await, "", "a move adds no credit");
    settle(stale, Outcome::Ack);
    worker.consumer.credit(2, 0);
    assert_eq!(worker.ack_all().await, "a b");
}

async fn auto_delete_waits_for_disconnected_consumers(mut it: Fixture) {
    it.spec.auto_delete = true;
    let _staying = Worker::start(&it.handle_on(Route::Forwarded), credit(0)).await.unwrap();
    it.cluster.network.cut_streams();
    elapse(1).await;
    let queue = it.handle();
    drop(Worker::start(&queue, credit(0)).await.unwrap());
    assert!(!it.is_deleted_after(20_000).await);
}

async fn auto_delete_waits_for_consumers_after_a_move(mut it: Fixture) {
    it.spec.auto_delete = true;
    let _staying = Worker::start(&it.handle(), credit(0)).await.unwrap();
    it.publish(&it.handle(), "a").await;
    it.move_bundle().await;
    let queue = it.handle();
    drop(Worker::start(&queue, credit(0)).await.unwrap());
    assert!(!it.is_deleted_after(20_000).await);
}

async fn auto_delete_follows_a_cancellation_during_a_move(mut it: Fixture) {
    it.spec.auto_delete = true;
    let queue = it.handle();
    let worker = Worker::start(&queue, credit(0)).await.unwrap();
    it.move_bundle().await;
    drop(worker);
    assert!(it.is_deleted_after(20_000).await);
}

async fn auto_delete_follows_a_crashed_consumer(mut it: Fixture) {
    it.spec.auto_delete = true;
    let _crashed = Worker::start(&it.handle_on(Route::Forwarded), credit(0)).await.unwrap();
    it.crash(Route::Forwarded).await;
    assert!(it.is_deleted_after(20_000).await);
}

async fn attempts_and_rejections_survive_moves_and_crashes(mut it: Fixture) {
    it.spec.settings.delivery_limit = Some(3);
    let protocol = it.protocol.clone();
    let gate = protocol.dead_letter_gate.lock().await;
    it.publish(&it.handle(), "a").await;
    for count in 0..4 {
        let queue = it.handle();
        let delivery = get(&queue).await;
        assert_eq!(delivery.count, count);
        delivery.token.settle(Outcome::Requeue);
        elapse(SETTLE_MS).await;
        if count % 2 == 0 { it.move_bundle().await } else { it.crash(Route::Direct).await }
    }
    assert_eq!(drain(&it.handle()).await, "");
    drop(gate);
    assert_eq!(it.dead_letters(DeathReason::DeliveryLimit).await, "a");
}

async fn only_possible_deliveries_are_marked(mut it: Fixture) {
    it.publish(&it.handle(), "a b").await;
    it.crash(Route::Direct).await;
    let queue = it.handle();
    let held = get(&queue).await;
    it.move_bundle().await;
    let again = [get(&queue).await, get(&queue).await];
    assert_eq!([held.redelivered, again[0].redelivered, again[1].redelivered], [false, true, false]);
    // No record of these deliveries is stored yet.
    it.crash(Route::Direct).await;
    let queue = it.handle();
    let after_crash = [get(&queue).await, get(&queue).await];
    assert!(after_crash.iter().all(|it| it.redelivered));
}

async fn a_broker_that_returns_drops_its_queues_in_memory(mut it: Fixture) {
    let home = &it.brokers[1].0;
    it.spec.auto_delete = true;
    it.spec.home = Home(&home.server.core).id();
    let queue = it.handle_on(Route::Forwarded);
    let mut worker = Worker::start(&queue, credit(0)).await.unwrap();
    it.publish(&queue, "old").await;
    it.cluster.register_again(home).await;
    elapse(1000).await;
    it.publish(&it.handle(), "new").await;
    worker.consumer.credit(2, 0);
    assert_eq!(worker.ack_all().await, "new");
    assert!(!it.is_deleted_after(20_000).await);
}
