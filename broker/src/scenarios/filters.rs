//! Subscriptions with a filter.

use super::workbench::{Subscriber, Workbench, entry, pair, raw_entry, unpack};
use super::*;
use geminga_broker_dispatch::SubscriptionType::{self, Exclusive, KeyShared, Shared};
use geminga_broker_rules::TopicError;
use geminga_broker_rules::filter::FILTER_PROPERTY;
use geminga_broker_topic::AdminRequest;
use geminga_common::names::SubscriptionName;
use geminga_proto::pulsar::MessageMetadata;
use std::collections::BTreeMap;

fn properties(filter: &str) -> BTreeMap<String, String> {
    BTreeMap::from([(FILTER_PROPERTY.to_owned(), filter.to_owned())])
}

async fn subscribe(
    bench: &Workbench,
    kind: SubscriptionType,
    filter: &str,
) -> Result<Subscriber, TopicError> {
    bench.subscribe("s", kind, |spec| spec.properties = properties(filter)).await
}

#[tokio::test]
async fn only_matching_messages_are_delivered_and_the_others_leave_no_backlog() {
    for kind in [Exclusive, Shared, KeyShared] {
        let bench = Workbench::start(Config::default()).await;
        subscribe(&bench, kind, "value % 3 = 0 OR __key__ = 'k4'").await.unwrap();
        bench.crash().await;
        let messages: Vec<_> = (0..60).map(|n| pair(&format!("k{n}"), n)).collect();
        let mut entries = Vec::new();
        for (part, size) in messages.chunks(20).zip([1, 2, 10]) {
            let compression = Some(size as i32 % 5);
            entries.extend(
                part.chunks(size)
                    .map(|batch| entry(batch, MessageMetadata { compression, ..Default::default() })),
            );
        }
        let malformed = MessageMetadata { num_messages_in_batch: Some(2), ..Default::default() };
        entries.push(raw_entry(&malformed, b"not a batch"));
        let last = bench.publish(entries).await.pop().unwrap();
        // The filter is stored, so this consumer need not name it.
        let subscriber = bench.subscribe("s", kind, |_| {}).await.unwrap();
        let mut received = Vec::new();
        loop {
            let (position, payload, _) = subscriber.next().await;
            subscriber.ack(position).await;
            if position == last {
                break;
            }
            received.extend(unpack(&payload).into_iter().map(|(_, value)| value.parse::<u32>().unwrap()));
        }
        assert_eq!(received, (0..60).filter(|n| n % 3 == 0 || *n == 4).collect::<Vec<_>>());
        let stats = bench.snapshot().await.subscriptions.remove(0);
        assert_eq!((stats.backlog, stats.filtered), (0, [21, 39]));
    }
}

#[tokio::test]
async fn a_filter_changes_only_by_request_and_without_consumers() {
    let bench = Workbench::start(Config::default()).await;
    assert!(matches!(subscribe(&bench, Shared, "value =").await, Err(TopicError::InvalidFilter(_))));
    assert!(bench.snapshot().await.subscriptions.is_empty());
    let subscriber = subscribe(&bench, Shared, "value = 1").await.unwrap();
    assert!(matches!(subscribe(&bench, Shared, "value = 2").await, Err(TopicError::NotAllowed(_))));
    let set = async |filter| {
        let name = SubscriptionName::parse("s").unwrap();
        bench
            .topic()
            .await
            .admin(|reply| AdminRequest::SetSubscriptionProperties(name, properties(filter), reply))
            .await
    };
    assert!(matches!(set("value = 2").await, Err(TopicError::Precondition(_))));
    subscriber.consumer.close(None);
    assert!(matches!(set("(").await, Err(TopicError::InvalidFilter(_))));
    set("value = 2").await.unwrap();
    let positions = bench.publish([1, 2].map(|n| entry(&[pair("", n)], Default::default())).into()).await;
    assert_eq!(subscribe(&bench, Shared, "value = 2").await.unwrap().next().await.0, positions[1]);
}
