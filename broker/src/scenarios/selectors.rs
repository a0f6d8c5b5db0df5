//! JMS selectors on consumers and on subscriptions.

use super::workbench::{Subscriber, Workbench, entry, pair, unpack};
use geminga_broker_dispatch::SubscriptionType::{self, Exclusive, KeyShared, Shared};
use geminga_broker_rules::{Config, Reply, TopicError};
use geminga_broker_topic::{Ack, AckedId};
use geminga_common::ids::Position;
use geminga_proto::pulsar::MessageMetadata;

async fn subscribe(
    bench: &Workbench,
    kind: SubscriptionType,
    selector: &str,
    action: &str,
) -> Result<Subscriber, TopicError> {
    let metadata = [
        ("jms.filtering", "true"),
        ("jms.selector", selector),
        ("jms.selector.reject.action", action),
        ("jms.acknowledgeMode", "AUTO_ACKNOWLEDGE"),
    ];
    bench
        .subscribe("s", kind, |spec| spec.metadata = metadata.map(|(k, v)| (k.into(), v.into())).into())
        .await
}

/// A queue's consumer that selects the messages whose value is one of these letters.
pub(super) async fn consumer(bench: &Workbench, letters: &str) -> Subscriber {
    let choices: Vec<_> = letters.chars().map(|letter| format!("value = '{letter}'")).collect();
    subscribe(bench, Shared, &choices.join(" OR "), "reschedule").await.unwrap()
}

/// Publishes an entry with a message for each letter.
pub(super) async fn publish(bench: &Workbench, letters: &str) -> Position {
    let messages: Vec<_> = letters.chars().map(|letter| pair("", letter)).collect();
    bench.publish(vec![entry(&messages, MessageMetadata::default())]).await[0]
}

pub(super) async fn next(subscriber: &Subscriber) -> String {
    unpack(&subscriber.next().await.1).into_iter().map(|(_, value)| value).collect()
}

async fn ack(subscriber: &Subscriber, position: Position, set: &[u64]) -> Result<(), TopicError> {
    let (receipt, durable) = Reply::channel();
    let id = AckedId { position, batch_size: 0, ack_set: set.to_vec() };
    subscriber.consumer.ack(Ack {
        cumulative: false,
        ids: vec![id],
        properties: Vec::new(),
        receipt: Some(receipt),
    });
    durable.await
}

#[tokio::test]
async fn consumers_hold_parts_of_a_batch_and_the_rest_survives_a_crash() {
    let bench = Workbench::start(Config::default()).await;
    let first = consumer(&bench, "ac").await;
    let second = consumer(&bench, "bd").await;
    let single = publish(&bench, "x").await;
    let batch = publish(&bench, "abcde").await;
    assert_eq!([next(&first).await, next(&second).await], ["ac", "bd"]);
    first.ack(batch).await;
    ack(&second, batch, &[0b10]).await.unwrap();
    bench.crash().await;
    let rest = consumer(&bench, "").await;
    for (letters, position) in [("x", single), ("de", batch)] {
        assert_eq!(next(&rest).await, letters);
        rest.ack(position).await;
    }
    assert_eq!(bench.snapshot().await.subscriptions[0].backlog, 0);
}

#[tokio::test]
async fn an_acknowledgement_of_an_earlier_delivery_loses_nothing() {
    let bench = Workbench::start(Config::default()).await;
    let subscriber = consumer(&bench, "abc").await;
    let batch = publish(&bench, "abcd").await;
    assert_eq!(next(&subscriber).await, "abc");
    ack(&subscriber, batch, &[0b110]).await.unwrap();
    bench.crash().await;
    let subscriber = consumer(&bench, "abc").await;
    assert_eq!(next(&subscriber).await, "bc");
    ack(&subscriber, batch, &[0b100]).await.expect_err("in the new numbering, this would cover c");
    let waiting = consumer(&bench, "cd").await;
    ack(&waiting, batch, &[]).await.expect_err("this consumer holds nothing");
    ack(&subscriber, batch, &[0b10]).await.unwrap();
    subscriber.consumer.close(None);
    assert_eq!(next(&waiting).await, "cd");
}

#[tokio::test]
async fn a_late_consumer_gets_the_chunks_that_it_selects_in_order() {
    let bench = Workbench::start(Config::default()).await;
    let early = consumer(&bench, "a").await;
    let chunk = |n: i32| {
        let letter = if n % 2 == 0 { "a" } else { "b" };
        let uuid = Some(letter.to_owned());
        let chunk_id = Some(n / 2);
        entry(
            &[pair("", letter)],
            MessageMetadata { uuid, chunk_id, num_chunks_from_msg: Some(3), ..Default::default() },
        )
    };
    let positions = bench.publish((0..6).map(chunk).collect()).await;
    let late = consumer(&bench, "b").await;
    for (position, subscriber) in positions.into_iter().zip([&early, &late].into_iter().cycle()) {
        assert_eq!(subscriber.next().await.0, position);
    }
}

#[tokio::test]
async fn the_selector_of_a_topic_drops_messages_while_its_consumers_are_connected() {
    for kind in [Exclusive, Shared, KeyShared] {
        let bench = Workbench::start(Config::default()).await;
        let stored = [("jms.selector".to_owned(), "value <> 'c'".to_owned())].into();
        bench.subscribe("s", kind, |spec| spec.properties = stored).await.unwrap();
        bench.crash().await;
        for (selector, letters) in [("value <> 'a'", "b"), ("", "ab")] {
            let subscriber = subscribe(&bench, kind, selector, "drop").await.unwrap();
            let position = publish(&bench, "abc").await;
            assert_eq!(next(&subscriber).await, letters);
            subscriber.ack(position).await;
            subscriber.consumer.close(None);
        }
        assert_eq!(bench.snapshot().await.subscriptions[0].backlog, 0);
    }
}

#[tokio::test]
async fn selectors_that_cannot_work_are_refused() {
    let bench = Workbench::start(Config::default()).await;
    assert!(matches!(subscribe(&bench, Shared, "a =", "drop").await, Err(TopicError::InvalidFilter(_))));
    assert!(matches!(subscribe(&bench, KeyShared, "a", "reschedule").await, Err(TopicError::NotAllowed(_))));
    assert!(bench.snapshot().await.subscriptions.is_empty());
    let _connected = consumer(&bench, "a").await;
    assert!(matches!(subscribe(&bench, Shared, "a", "drop").await, Err(TopicError::NotAllowed(_))));
}
