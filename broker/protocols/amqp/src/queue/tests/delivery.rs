//! Publishing, consumers, settlement, purge and deletion.

use super::declarations::encode;
use super::declarations::encode_batch;
use super::fixture::{Fixture, Route, Worker, credit, depth, drain, get, settle};
use crate::DeleteIf;
use crate::queue::types::{ConsumerOptions, Outcome, QueueError};
use geminga_bookie_client::entry::Kind;
use geminga_broker_gateway::NewBatch;
use geminga_broker_gateway::session::Logs;
use geminga_broker_node::simulated_cluster::elapse;
use geminga_broker_node::testing::Recorder;
use geminga_broker_rules::Reply;

conformance!(any:
    calls_see_earlier_messages,
    credit_limits_deliveries,
    a_drain_delivers_what_it_can_and_ends_the_credit,
    bytes_in_transit_are_bounded,
    requeued_messages_keep_their_place,
    deliveries_outlive_their_consumer,
    consumers_are_served_by_priority,
    an_exclusive_consumer_is_alone,
    a_single_active_consumer_has_a_successor,
    priorities_order_a_backlog_larger_than_the_cache,
    purge_keeps_unsettled_messages,
    deletion_checks_its_conditions,
);
conformance!(durable: batches_are_settled_message_by_message, requeued_messages_are_found_among_acknowledged_ones);

async fn calls_see_earlier_messages(it: Fixture) {
    let queue = it.handle();
    for body in ["a", "b\nb", "c"] {
        drop(it.send(&queue, body).await);
    }
    assert_eq!(drain(&queue).await, "a b\nb c");
    assert_eq!(depth(&queue).await, (0, 0));
    assert_eq!(it.cluster.network.cut_streams(), usize::from(it.route == Route::Forwarded));
}

async fn a_drain_delivers_what_it_can_and_ends_the_credit(it: Fixture) {
    let queue = it.handle();
    let mut worker = Worker::start(&queue, credit(0)).await.unwrap();
    for (at_once, delivered) in [(false, "a b"), (true, "")] {
        if !at_once {
            it.send(&queue, "a").await.await.unwrap();
            it.send(&queue, "b").await.await.unwrap();
        }
        worker.consumer.credit(5, 0);
        worker.consumer.drain(at_once);
        assert_eq!(worker.ack_all().await, delivered);
        assert!(std::mem::take(&mut worker.is_drained));
        it.send(&queue, "later").await.await.unwrap();
        assert_eq!(worker.ack_all().await, "");
        assert_eq!(drain(&queue).await, "later");
    }
}

async fn credit_limits_deliveries(it: Fixture) {
    let queue = it.handle();
    let mut worker = Worker::start(&queue, credit(2)).await.unwrap();
    it.publish(&queue, "a b c d").await;
    assert_eq!(depth(&queue).await, (2, 2));
    assert_eq!(worker.ack_all().await, "a b");
    assert_eq!(worker.ack_all().await, "");
    worker.consumer.credit(1, 0);
    assert_eq!(worker.ack_all().await, "c");
}

async fn bytes_in_transit_are_bounded(it: Fixture) {
    let queue = it.handle();
    let large = "x".repeat(600 << 10);
    let mut worker = Worker::start(&queue, credit(9)).await.unwrap();
    it.publish(&queue, &format!("{large} a")).await;
    assert!(worker.ack_all().await == large);
    worker.consumer.credit(0, large.len());
    assert_eq!(worker.ack_all().await, "a");
}

async fn requeued_messages_keep_their_place(it: Fixture) {
    let queue = it.handle();
    it.publish(&queue, "a b c d").await;
    let mut seen = get(&queue).await;
    let unseen = get(&queue).await;
    let requeued = get(&queue).await;
    requeued.token.settle(Outcome::Requeue);
    seen.token.mark_sent();
    drop((unseen, seen));
    let again = Worker::start(&queue, credit(9)).await.unwrap().receive().await;
    assert!(again.iter().map(|it| it.redelivered).eq([true, false, true, false]));
    assert_eq!(settle(again, Outcome::Ack), "a b c d");
}

async fn deliveries_outlive_their_consumer(it: Fixture) {
    let queue = it.handle();
    let mut worker = Worker::start(&queue, credit(9)).await.unwrap();
    it.publish(&queue, "a").await;
    let held = worker.receive().await;
    it.publish(&queue, "unread").await;
    drop(worker);
    elapse(1).await;
    assert_eq!(depth(&queue).await, (1, 1));
    settle(held, Outcome::Ack);
    assert_eq!(depth(&queue).await, (1, 0));
}

async fn consumers_are_served_by_priority(it: Fixture) {
    let queue = it.handle();
    let mut workers = Vec::new();
    for priority in [0, 1, 0] {
        workers.push(Worker::start(&queue, ConsumerOptions { priority, ..credit(2) }).await.unwrap());
    }
    it.publish(&queue, "a b c d e f").await;
    for (worker, expected) in workers.iter_mut().zip(["c e", "a b", "d f"]) {
        assert_eq!(worker.ack_all().await, expected);
    }
}

async fn an_exclusive_consumer_is_alone(it: Fixture) {
    let queue = it.handle();
    let exclusive = ConsumerOptions { exclusive: true, ..credit(1) };
    for (first, second) in [(exclusive, credit(1)), (credit(1), exclusive)] {
        let _first = Worker::start(&queue, first).await.unwrap();
        assert_eq!(Worker::start(&it.handle(), second).await.err(), Some(QueueError::ExclusiveConsumer));
    }
}

async fn a_single_active_consumer_has_a_successor(mut it: Fixture) {
    it.spec.settings.single_active = true;
    let queue = it.handle();
    let first = Worker::start(&queue, credit(1)).await.unwrap();
    let mut second = Worker::start(&queue, credit(9)).await.unwrap();
    it.publish(&queue, "a b").await;
    assert_eq!(second.ack_all().await, "");
    drop(first);
    assert_eq!(second.ack_all().await, "a b");
}

async fn priorities_order_a_backlog_larger_than_the_cache(mut it: Fixture) {
    it.spec.settings.max_priority = 2;
    let queue = it.handle();
    let mut sent: Vec<_> = (0..600).map(|n| ((n % 4) as u8, format!("{n}{}", "x".repeat(6000)))).collect();
    for (priority, body) in &sent {
        drop(queue.publish(encode(0, None, *priority, body)).await);
    }
    sent.sort_by_key(|(priority, _)| 2u8.saturating_sub(*priority));
    assert!(drain(&queue).await.split(' ').eq(sent.iter().map(|(_, body)| body)));
}

async fn purge_keeps_unsettled_messages(it: Fixture) {
    let queue = it.handle();
    it.publish(&queue, "a b").await;
    assert_eq!(queue.purge().await, Ok(2));
    it.publish(&queue, "c d e").await;
    let held = get(&queue).await;
    assert_eq!(queue.purge().await, Ok(2));
    it.publish(&queue, "f").await;
    drop(held);
    assert_eq!(drain(&queue).await, "c f");
}

async fn deletion_checks_its_conditions(mut it: Fixture) {
    let old = it.handle();
    let mut worker = Worker::start(&it.handle(), credit(0)).await.unwrap();
    it.publish(&old, "a").await;
    assert_eq!(old.delete(DeleteIf { unused: true, empty: false }).await, Err(QueueError::InUse));
    assert_eq!(old.delete(DeleteIf { unused: false, empty: true }).await, Err(QueueError::NotEmpty));
    assert_eq!(old.delete(DeleteIf::default()).await, Ok(1));
    assert!(worker.receive().await.is_empty() && worker.is_cancelled);

    it.spec.id += 1;
    let new = it.handle();
    it.publish(&new, "b").await;
    assert_eq!(it.send(&old, "c").await.await, Err(QueueError::Deleted));
    assert_eq!(old.delete(DeleteIf::default()).await, Err(QueueError::Deleted));
    assert_eq!(drain(&new).await, "b");
}

async fn batches_are_settled_message_by_message(mut it: Fixture) {
    let queue = it.handle();
    queue.touch().await.unwrap();
    let appender =
        Logs(&it.brokers[0].0.server.session).appender(&it.spec.topic, Recorder::new()).await.unwrap();
    let payload = encode_batch(&["a", "b", "c"]).into();
    let batch = NewBatch {
        kind: Kind::Amqp,
        payload,
        messages: 3,
        max_time_ms: 0,
        sequence: None,
        is_transactional: false,
    };
    let (reply, stored) = Reply::channel();
    appender.append(batch, reply).await;
    stored.await.unwrap().unwrap();
    let _held = get(&queue).await;
    assert_eq!(Worker::start(&queue, credit(1)).await.unwrap().ack_all().await, "b");
    assert_eq!(depth(&queue).await, (1, 1));
    it.move_bundle().await;
    assert_eq!(drain(&queue).await, "a c");
}

async fn requeued_messages_are_found_among_acknowledged_ones(it: Fixture) {
    let queue = it.handle();
    let numbers = Vec::from_iter((0..3000).map(|n| n.to_string()));
    it.publish(&queue, &numbers.join(" ")).await;
    let deliveries = Worker::start(&queue, credit(3000)).await.unwrap().receive().await;
    for (delivery, outcome) in
        deliveries.into_iter().zip([Outcome::Requeue, Outcome::Ack].into_iter().cycle())
    {
        delivery.token.settle(outcome);
    }
    assert!(drain(&queue).await.split(' ').eq(numbers.iter().step_by(2)));
}
