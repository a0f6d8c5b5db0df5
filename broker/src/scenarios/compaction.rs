//! The compacted view: its contents, its readers and its ledger.

use super::workbench::{Pair, Subscriber, Workbench, entry, pair, raw_entry, unpack};
use super::*;
use geminga_broker_dispatch::SubscriptionType::Exclusive;
use geminga_broker_rules::Reply;
use geminga_broker_storage::managed_ledger::record;
use geminga_broker_topic::snapshot::CompactionStatus;
use geminga_broker_topic::{AdminRequest, LastMessage, NewEntry, SeekTarget};
use geminga_common::ids::{EntryId, Position};
use geminga_common::names::SubscriptionName;
use geminga_proto::pulsar::{EncryptionKeys, MessageMetadata};

impl Workbench {
    pub(super) async fn compact(&self) {
        self.topic().await.admin(AdminRequest::Compact).await.unwrap();
        eventually("compaction ends", async || {
            self.snapshot().await.compaction.status != CompactionStatus::Running
        })
        .await;
        assert_eq!(self.snapshot().await.compaction.status, CompactionStatus::Success);
    }

    async fn view_consumer(&self, name: &str, durable: bool) -> Subscriber {
        self.subscribe(name, Exclusive, |spec| (spec.reads_compacted, spec.durable) = (true, durable))
            .await
            .unwrap()
    }

    /// Reads up to the last message id, as a table view does.
    pub(super) async fn read_view(&self) -> Vec<Pair> {
        let reader = self.view_consumer("reader", false).await;
        let mut messages = Vec::new();
        let last = last_message(&reader).await.position;
        let mut position = None;
        while position < last {
            let (at, payload, _) = reader.next().await;
            messages.extend(unpack(&payload));
            position = Some(at);
        }
        reader.consumer.close(None);
        messages
    }

    async fn trimmed(&self) {
        self.topic().await.unload().await;
        eventually("all ledgers are trimmed", async || self.snapshot().await.ledger.entries == 0).await;
    }

    /// With the threshold, nothing is trimmed before the first compaction.
    async fn for_compaction() -> Self {
        let bench = Self::start(Config::default()).await;
        bench.server.set_policies(|policies| policies.compaction_threshold = Some(1 << 30)).await;
        bench
    }
}

async fn last_message(subscriber: &Subscriber) -> LastMessage {
    let (reply, last) = Reply::channel();
    subscriber.consumer.last_message(reply);
    last.await.unwrap()
}

fn singles(messages: &[(&str, &str)]) -> Vec<NewEntry> {
    messages.iter().map(|(key, value)| entry(&[pair(key, value)], Default::default())).collect()
}

#[tokio::test]
async fn the_view_has_the_latest_value_of_each_key_through_crashes() {
    let bench = Workbench::for_compaction().await;
    let mut rng = Rng::seeded(1);
    let mut expected = Vec::<Pair>::new();
    for round in 0..12 {
        let mut entries = Vec::new();
        for nth in 0..rng.below(40) {
            let size = 1 + rng.below(4);
            let compression = Some(rng.below(5) as i32);
            // Large values spread the view over several blocks.
            let value =
                |rng: &mut Rng| format!("{round}.{nth}.").repeat([0, 1, 1, 3000][rng.below(4) as usize]);
            let message =
                |_| (Some(rng.below(90)).filter(|key| *key > 5).map(|key| key.to_string()), value(&mut rng));
            let messages: Vec<Pair> = (0..size).map(message).collect();
            entries.push(entry(&messages, MessageMetadata { compression, ..Default::default() }));
            expected.extend(messages);
        }
        bench.publish(entries).await;
        if round % 2 == 0 {
            assert_eq!(bench.read_view().await, expected, "the old view, then the log");
        }
        // Interrupt a compaction at some point.
        bench.topic().await.admin(AdminRequest::Compact).await.unwrap();
        for _ in 0..rng.below(60) {
            bench.topic().await.settled().await;
        }
        bench.crash().await;
        bench.compact().await;
        let is_latest = |(nth, (key, value)): &(usize, &Pair)| {
            key.is_some() && !value.is_empty() && expected[nth + 1..].iter().all(|(later, _)| later != key)
        };
        expected =
            expected.iter().enumerate().filter(is_latest).map(|(_, message)| message.clone()).collect();
        assert_eq!(bench.read_view().await, expected, "round {round}");
    }
    bench.trimmed().await;
    assert_eq!(bench.read_view().await, expected);
    bench.server.node.start_maintenance();
    eventually("abandoned ledgers are deleted", async || bench.keys(Keys::side_writers_prefix).await == 0)
        .await;
}

#[tokio::test]
async fn a_durable_subscription_resumes_and_seeks_within_trimmed_ledgers() {
    let bench = Workbench::for_compaction().await;
    let now_ms = bench.cluster.clock.wall_ms();
    let at = |nth: u64| MessageMetadata { publish_time: now_ms + nth, ..Default::default() };
    let key = |nth: u64| if nth.is_multiple_of(5) { format!("k{nth}") } else { String::new() };
    let positions = bench.publish((0..30).map(|nth| entry(&[pair(&key(nth), nth)], at(nth))).collect()).await;
    bench.compact().await;
    bench.trimmed().await;
    let subscriber = bench.view_consumer("s", true).await;
    assert_eq!(last_message(&subscriber).await.position, Some(positions[25]));
    for nth in [0, 5, 10, 15, 20, 25] {
        assert_eq!(subscriber.next().await.0, positions[nth]);
    }
    for nth in [0, 5, 15] {
        subscriber.ack(positions[nth]).await;
    }
    bench.crash().await;
    let mut subscriber = bench.view_consumer("s", true).await;
    for nth in [10, 20, 25] {
        assert_eq!(subscriber.next().await.0, positions[nth]);
        subscriber.ack(positions[nth]).await;
    }
    assert_eq!(bench.snapshot().await.subscriptions[0].hole_ranges, 0);
    let targets = [
        (SeekTarget::Time(now_ms + 11), 15),
        (SeekTarget::Entry(positions[3], Vec::new()), 5),
        (SeekTarget::Earliest, 0),
    ];
    for (target, nth) in targets {
        let (reply, moved) = Reply::channel();
        subscriber.consumer.seek(target, reply);
        moved.await.unwrap();
        subscriber = bench.view_consumer("s", true).await;
        assert_eq!(subscriber.next().await.0, positions[nth]);
    }
}

/// Leaves a view with the fourth entry of each of 40 trimmed ledgers, and returns their positions.
async fn compact_many_ledgers(bench: &Workbench) -> Vec<Position> {
    let mut kept = Vec::new();
    bench.server.set_policies(|policies| policies.compaction_threshold = Some(1 << 30)).await;
    for key in 0..40 {
        kept.push(bench.publish(singles(&[(key.to_string().as_str(), "v"); 4])).await[3]);
        bench.topic().await.unload().await;
    }
    bench.compact().await;
    bench.trimmed().await;
    kept
}

async fn summary_bytes(bench: &Workbench) -> usize {
    let key = Keys::new("standalone").topic(bench.topic().await.name());
    let stored = bench.cluster.metadata.get(&key).await.unwrap().unwrap();
    record::decode(&stored.value).unwrap().0.side[0].summary.len()
}

#[tokio::test]
async fn the_spans_of_a_large_view_stay_out_of_the_topic_record() {
    let cluster = geminga_broker_node::testing::TestCluster::new(1);
    let bench = Workbench::start_in(cluster, Config::default()).await;
    let kept = compact_many_ledgers(&bench).await;
    assert!(summary_bytes(&bench).await < 20);
    bench.publish(singles(&[("0", "later")])).await;
    let before = bench.read_view().await;
    for name in ["written", "loaded"] {
        let subscriber = bench.view_consumer(name, true).await;
        for position in &kept {
            assert_eq!(subscriber.next().await.0, *position);
        }
        for position in kept.iter().rev() {
            subscriber.ack(*position).await;
        }
        assert!(bench.snapshot().await.subscriptions.iter().all(|it| it.hole_ranges == 0));
        assert_eq!(bench.read_view().await, before);
        bench.crash().await;
    }
}

#[tokio::test]
async fn a_reader_skips_nothing_if_the_spans_were_unreadable_at_the_load() {
    let bench = Workbench::start(Config::default()).await;
    let kept = compact_many_ledgers(&bench).await;
    assert!(summary_bytes(&bench).await < 20);
    bench.topic().await.unload().await;
    let bookies = &bench.cluster.bookies;
    bookies.faults(&bookies.refs()[0].id, |it| it.down = true);
    bench.snapshot().await;
    bookies.faults(&bookies.refs()[0].id, |it| it.down = false);
    let target = SeekTarget::Entry(kept[20], Vec::new());
    let subscriber = bench.subscribe("s", Exclusive, |_| {}).await.unwrap();
    let (reply, moved) = Reply::channel();
    subscriber.consumer.seek(target, reply);
    moved.await.unwrap();
    let subscriber = bench.view_consumer("s", true).await;
    for position in &kept[20..] {
        assert_eq!(subscriber.next().await.0, *position);
    }
}

#[tokio::test]
async fn entries_that_cannot_be_unpacked_are_kept_with_the_tombstones_after_them() {
    let bench = Workbench::for_compaction().await;
    let batch = MessageMetadata { num_messages_in_batch: Some(2), ..Default::default() };
    let bomb = geminga_proto::compression::compress(3, &vec![0; 1 << 20]).unwrap();
    let mut entries = singles(&[("a", "old"), ("gone", "x"), ("gone", "")]);
    entries.extend([
        raw_entry(&batch, b"not a batch"),
        raw_entry(
            &MessageMetadata { compression: Some(3), uncompressed_size: Some(u32::MAX), ..batch.clone() },
            &bomb,
        ),
        raw_entry(
            &MessageMetadata { compression: Some(3), uncompressed_size: Some(100), ..batch.clone() },
            &bomb,
        ),
        raw_entry(&MessageMetadata { encryption_keys: vec![EncryptionKeys::default()], ..batch }, b"secret"),
    ]);
    entries.extend(singles(&[("a", "")]));
    let positions = bench.publish(entries).await;
    bench.compact().await;
    let reader = bench.view_consumer("reader", false).await;
    for position in &positions[3..] {
        assert_eq!(reader.next().await.0, *position);
    }
}

#[tokio::test]
async fn a_threshold_starts_a_compaction_and_deletion_removes_the_view() {
    let bench = Workbench::start(Config::default()).await;
    bench.server.set_policies(|policies| policies.compaction_threshold = Some(1)).await;
    bench.publish(singles(&[("a", "1"), ("a", "2")])).await;
    eventually("a view exists", async || bench.snapshot().await.compaction.view.is_some()).await;
    bench.server.set_policies(|policies| policies.compaction_threshold = None).await;
    let name = SubscriptionName::parse("__compaction").unwrap();
    let requests: [Box<dyn FnOnce(Reply<()>) -> AdminRequest>; 3] = [
        Box::new(|reply| AdminRequest::DeleteSubscription(name, false, reply)),
        Box::new(AdminRequest::Truncate),
        Box::new(|reply| AdminRequest::Delete(false, reply)),
    ];
    for request in requests {
        eventually("compaction ends", async || {
            bench.snapshot().await.compaction.status != CompactionStatus::Running
        })
        .await;
        bench.publish(singles(&[("b", "1")])).await;
        bench.compact().await;
        let (ledger, ..) = bench.snapshot().await.compaction.view.unwrap();
        let bookie = &bench.cluster.bookies.refs()[0].id;
        let is_stored =
            || bench.cluster.bookies.with_store(bookie, |store| store.entry(ledger, EntryId(0)).is_some());
        assert_eq!(is_stored(), Some(true));
        bench.topic().await.admin(request).await.unwrap();
        eventually("the view's ledger is deleted", async || is_stored() == Some(false)).await;
        assert_eq!(bench.snapshot().await.compaction.view, None);
    }
}

#[tokio::test]
async fn under_the_delete_policy_the_view_expires_with_its_entries() {
    let bench = Workbench::for_compaction().await;
    bench.publish(singles(&[("a", "1")])).await;
    bench.compact().await;
    bench.server.set_policies(|policies| policies.compaction_threshold = None).await;
    let name = bench.topic().await.name().clone();
    let updated = bench.server.admin.namespaces().update_topic_record(&name, |record| {
        record.kafka_configs.insert("cleanup.policy".into(), "delete".into());
        Ok(())
    });
    bench.trimmed().await;
    updated.await.unwrap();
    assert_eq!(bench.read_view().await, [pair("a", 1)]);
    let retention = geminga_broker_catalog::Retention { time_minutes: 1, size_mb: -1 };
    let updated = bench.server.admin.namespaces().update_topic_record(&name, |record| {
        record.kafka_configs.insert("retention.ms".into(), "0".into());
        record.policies.retention = Some(retention);
        Ok(())
    });
    updated.await.unwrap();
    eventually("the view is deleted", async || bench.snapshot().await.compaction.view.is_none()).await;
}
