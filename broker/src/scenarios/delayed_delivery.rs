//! Delayed messages with a stored index, and redelivery counts that outlast an unload.

use super::workbench::{Subscriber, Workbench, entry, pair};
use super::*;
use geminga_broker_catalog::DelayedDelivery;
use geminga_broker_dispatch::SubscriptionType::{self, KeyShared, Shared};
use geminga_broker_storage::managed_ledger::record;
use geminga_broker_storage::managed_ledger::side::SideLedger;
use geminga_broker_topic::AdminRequest;
use geminga_broker_topic::testing::Event;
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;
use geminga_proto::pulsar::MessageMetadata;
use std::collections::{BTreeMap, BTreeSet};

const HOUR_MS: u64 = 3_600_000;

/// The delivery time of each entry that is not delivered yet; 0 if it is not delayed.
type Schedule = BTreeMap<Position, u64>;

/// Publishes entries of which most fall due after 1 to 6 hours, and waits until they are in the index.
async fn with_delayed(kind: SubscriptionType) -> (Workbench, Schedule) {
    let bench = Workbench::start(Config { delay_buffer_entries: 16, ..Config::default() }).await;
    bench.subscribe("s", kind, |_| {}).await.unwrap().consumer.close(None);
    let mut rng = Rng::seeded(1);
    let now_ms = bench.cluster.clock.wall_ms();
    let mut schedule = Schedule::new();
    for _ in 0..20 {
        let due = |nth| if nth == 7 { 0 } else { now_ms + (1 + rng.below(6)) * HOUR_MS };
        let times: Vec<u64> = (0..18).map(due).collect();
        let delayed = |(nth, due_ms): (usize, &u64)| {
            let deliver_at_time = (*due_ms > 0).then_some(*due_ms as i64);
            entry(&[pair(&nth.to_string(), "v")], MessageMetadata { deliver_at_time, ..Default::default() })
        };
        let newest = async || runs(&bench).await.iter().map(|run| run.ledger.id).max();
        let before = newest().await;
        let positions = bench.publish(times.iter().enumerate().map(delayed).collect()).await;
        schedule.extend(positions.into_iter().zip(times));
        eventually("a run is written", async || newest().await > before).await;
    }
    eventually("runs are merged", async || runs(&bench).await.len() < 16).await;
    (bench, schedule)
}

async fn runs(bench: &Workbench) -> Vec<SideLedger> {
    let key = Keys::new("standalone").topic(&geminga_broker_node::testing::topic("t"));
    record::decode(&bench.cluster.metadata.get(&key).await.unwrap().unwrap().value).unwrap().0.side
}

/// Receives and acknowledges exactly the entries that are due by `until_ms`.
async fn receive_due(bench: &Workbench, subscriber: &Subscriber, schedule: &mut Schedule, until_ms: u64) {
    subscriber.consumer.flow(0);
    let mut due: BTreeSet<_> =
        schedule.extract_if(.., |_, due_ms| *due_ms <= until_ms).map(|(at, _)| at).collect();
    while !due.is_empty() {
        let (position, ..) = subscriber.next().await;
        assert!(due.remove(&position), "{position} came early or twice");
        subscriber.ack(position).await;
    }
    bench.topic().await.settled().await;
    assert_eq!(subscriber.client.take_events(), []);
}

#[tokio::test]
async fn every_entry_is_delivered_once_and_never_early_across_crashes() {
    for kind in [Shared, KeyShared] {
        let (bench, mut schedule) = with_delayed(kind).await;
        let mut subscriber = bench.subscribe("s", kind, |_| {}).await.unwrap();
        for hour in 0..=6 {
            receive_due(&bench, &subscriber, &mut schedule, bench.cluster.clock.wall_ms()).await;
            let stats = async || bench.snapshot().await.subscriptions.remove(0);
            eventually("all are counted", async || stats().await.delayed == schedule.len() as u64).await;
            assert!(stats().await.dispatcher.delayed_entries < 40, "the rest is only in the index");
            if hour % 2 == 1 {
                bench.crash().await;
            }
            bench.cluster.clock.jump(Duration::from_millis(HOUR_MS));
            if hour % 2 == 1 {
                subscriber = bench.subscribe("s", kind, |_| {}).await.unwrap();
            }
        }
        assert_eq!(bench.snapshot().await.subscriptions[0].backlog, 0);
        eventually("the index is deleted", async || runs(&bench).await.is_empty()).await;
    }
}

#[tokio::test]
async fn skipped_entries_are_read_when_the_index_expires_or_delays_are_turned_off() {
    for turns_off in [false, true] {
        let (bench, mut schedule) = with_delayed(Shared).await;
        let subscriber = bench.subscribe("s", Shared, |_| {}).await.unwrap();
        receive_due(&bench, &subscriber, &mut schedule, 0).await;
        if turns_off {
            let off = DelayedDelivery { tick_time_ms: 1, active: false, delay_max_ms: 0 };
            bench.server.set_policies(|policies| policies.delayed_delivery_policies = Some(off)).await;
        } else {
            bench.cluster.clock.jump(Duration::from_millis(8 * HOUR_MS));
        }
        receive_due(&bench, &subscriber, &mut schedule, u64::MAX).await;
    }
}

#[tokio::test]
async fn delayed_entries_are_listed_in_order_and_can_be_cancelled() {
    let (bench, mut schedule) = with_delayed(Shared).await;
    let in_a_day = bench.cluster.clock.wall_ms() + 24 * HOUR_MS;
    let unindexed = entry(
        &[pair("", "v")],
        MessageMetadata { deliver_at_time: Some(in_a_day as i64), ..Default::default() },
    );
    schedule.insert(bench.publish(vec![unindexed]).await[0], in_a_day);
    let name = || SubscriptionName::parse("s").unwrap();
    let cancel =
        async |at| bench.topic().await.admin(|reply| AdminRequest::CancelDelayed(name(), at, reply)).await;
    let cancelled = schedule.pop_first().unwrap().0;
    let plain = *schedule.keys().nth(6).unwrap();
    assert_eq!(
        [cancel(cancelled).await, cancel(cancelled).await, cancel(plain).await],
        [Ok(true), Ok(false), Ok(false)]
    );
    bench.crash().await;
    let mut expected: Vec<_> =
        schedule.iter().filter(|(_, due_ms)| **due_ms > 0).map(|(at, due_ms)| (*due_ms, *at)).collect();
    expected.sort_unstable();
    let list = async || bench.topic().await.admin(|reply| AdminRequest::ListDelayed(name(), 50, reply)).await;
    eventually("the index is loaded", async || list().await.is_ok()).await;
    let listed = list().await.unwrap();
    assert_eq!((listed.total, &listed.first[..]), (expected.len() as u64, &expected[..50]));
    bench.cluster.clock.jump(Duration::from_millis(25 * HOUR_MS));
    receive_due(&bench, &bench.subscribe("s", Shared, |_| {}).await.unwrap(), &mut schedule, u64::MAX).await;
}

#[tokio::test]
async fn redelivery_counts_outlast_an_unload_and_count_disconnects_only_on_request() {
    for count_disconnect_as_redelivery in [false, true] {
        let bench = Workbench::start(Config { count_disconnect_as_redelivery, ..Config::default() }).await;
        let mut subscriber = bench.subscribe("s", Shared, |_| {}).await.unwrap();
        bench.publish(vec![entry(&[pair("", "poison")], Default::default())]).await;
        for count in 0..3 {
            assert_eq!(subscriber.next().await.2, count);
            subscriber.consumer.redeliver(None, None);
            assert_eq!(subscriber.next().await.2, count + 1);
            bench.topic().await.unload().await;
            subscriber = bench.subscribe("s", Shared, |_| {}).await.unwrap();
        }
        subscriber.next().await;
        subscriber.consumer.close(None);
        let count = bench.subscribe("s", Shared, |_| {}).await.unwrap().next().await.2;
        assert_eq!(count, 3 + u32::from(count_disconnect_as_redelivery));
    }
}

#[tokio::test]
async fn a_delay_above_the_limit_is_refused() {
    let bench = Workbench::start(Config::default()).await;
    let limit = DelayedDelivery { tick_time_ms: 1, active: true, delay_max_ms: 5_000 };
    bench.server.set_policies(|policies| policies.delayed_delivery_policies = Some(limit)).await;
    let delayed = |sequence_id, delay_ms: i64| {
        let deliver_at_time = Some(1_000 + delay_ms);
        let metadata =
            MessageMetadata { sequence_id, publish_time: 1_000, deliver_at_time, ..Default::default() };
        entry(&[pair("k", "v")], metadata)
    };
    let (client, producer) = bench.producer("").await;
    producer.send(None, vec![delayed(1, 5_000), delayed(2, 5_001)], None).await;
    assert!(matches!(client.next().await, Event::Receipt(1, _)));
    assert!(matches!(client.next().await, Event::SendFailed(2)));
    assert_eq!(bench.snapshot().await.ledger.entries, 1);
}
