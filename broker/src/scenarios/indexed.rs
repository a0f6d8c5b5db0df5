//! Kafka batches in the core: idempotence, reads by index, transactions, compaction and conversion, through crashes.

use super::workbench::{Workbench, entry, pair, raw_entry, unpack};
use super::*;
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_bookie_client::entry::{Header, Kind};
use geminga_broker_catalog::Retention;
use geminga_broker_catalog::reserved::Table;
use geminga_broker_dispatch::SubscriptionType::Shared;
use geminga_broker_gateway::session::{Appender, Logs};
use geminga_broker_gateway::state_table::{Coordinator, Shard, StateTable};
use geminga_broker_kafka::KafkaFormat;
use geminga_broker_node::testing::topic;
use geminga_broker_pulsar::PulsarFormat;
use geminga_broker_rpc::Encoding;
use geminga_broker_rules::format::{EntryFormat as _, Record};
use geminga_broker_rules::transaction::{Outcome, ProducerTransaction};
use geminga_broker_rules::{Bounds, Reply, TopicError};
use geminga_broker_topic::table::{ShardId, TransactionQuery};
use geminga_broker_topic::testing::Recorder;
use geminga_broker_topic::{BatchRefusal, LogQuery, LogReader, NewBatch};
use geminga_common::ids::MessageIndex;
use geminga_proto::pulsar::{EncryptionKeys, MessageMetadata};

const PRODUCER: u64 = 8;

fn header(messages: usize) -> Header {
    let messages = messages as u32;
    let first_index = MessageIndex(0);
    Header { kind: Kind::KafkaBatch, messages, first_index, timestamp_ms: 1, bytes_before: 0 }
}

/// A batch of keys, values and times. An empty value is a tombstone.
fn batch(records: &[(&str, &str, u64)]) -> NewBatch {
    let mut encoder = KafkaFormat.encoder(&header(records.len()));
    for (nth, (key, value, time_ms)) in (0..).zip(records) {
        let key = Some(key.as_bytes());
        let value = Some(value.as_bytes()).filter(|value| !value.is_empty());
        encoder.push(&Record { nth, key, value, headers: &[], time_ms: Some(*time_ms) });
    }
    NewBatch {
        kind: Kind::KafkaBatch,
        payload: encoder.finish().unwrap().0.into(),
        messages: records.len() as u32,
        max_time_ms: records.iter().map(|record| record.2).max().unwrap(),
        sequence: None,
        is_transactional: false,
    }
}

/// One record of [`PRODUCER`], whose value is its sequence number.
fn numbered(sequence: u32, is_transactional: bool) -> NewBatch {
    let plain = batch(&[("k", &sequence.to_string(), 1)]);
    let mut bytes = plain.payload.to_vec();
    bytes[22] = u8::from(is_transactional) << 4;
    bytes[43..57].copy_from_slice(&[&PRODUCER.to_be_bytes()[..], &[0, 0], &sequence.to_be_bytes()].concat());
    let payload = Bytes::from(bytes);
    NewBatch { sequence: KafkaFormat.sequence(&payload), payload: payload.into(), is_transactional, ..plain }
}

async fn start(retention_minutes: i32) -> Workbench {
    let bench = Workbench::start(Config::default()).await;
    retain(&bench, retention_minutes).await;
    bench.topic().await;
    bench
}

async fn retain(bench: &Workbench, time_minutes: i32) {
    let retention = || Retention { time_minutes, size_mb: time_minutes.into() };
    let name = topic("t");
    let updated = bench.server.admin.namespaces().update_topic_record(&name, |record| {
        record.policies.retention = Some(retention());
        Ok(())
    });
    updated.await.unwrap();
}

type Stored = Result<Result<u64, BatchRefusal>, TopicError>;

async fn queue(appender: &Appender, batch: NewBatch) -> BoxFuture<'static, Stored> {
    let (reply, stored) = Reply::channel();
    appender.append(batch, reply).await;
    Box::pin(async { Ok(stored.await?.map(|appended| appended.index)) })
}

async fn append(bench: &Workbench, batch: NewBatch) -> Result<u64, BatchRefusal> {
    let appender = Logs(&bench.server.session).appender(&topic("t"), Recorder::new()).await.unwrap();
    queue(&appender, batch).await.await.unwrap()
}

async fn reader(bench: &Workbench) -> LogReader {
    Logs(&bench.server.session).reader(&topic("t"), &Recorder::new().producer_spec().client).await.unwrap()
}

/// The messages from an index to the end, as `index=value`.
async fn read(bench: &Workbench, mut from: u64, committed_only: bool) -> Result<String, TopicError> {
    let mut reader = reader(bench).await;
    let mut found = Vec::new();
    while from < reader.bounds().await?.limit(committed_only) {
        let query = LogQuery { from, bytes_max: 300, committed_only, prefers_compacted: true };
        let read = reader.read(query, Kind::KafkaBatch).await?;
        for entry in &read.entries {
            let mut add = |record: &Record<'_>| {
                let index = entry.indexes().start + u64::from(record.nth);
                let value = record.value.unwrap_or_default();
                found.extend((index >= from).then(|| format!("{index}={}", String::from_utf8_lossy(value))));
            };
            KafkaFormat.decode(&entry.entry.payload, 0, &mut add).unwrap();
        }
        from = read.next;
    }
    Ok(found.join(" "))
}

#[tokio::test]
async fn a_repeated_batch_gets_its_first_index_through_crashes_and_trimming() {
    let bench = start(0).await;
    for sequence in 0..20 {
        assert_eq!(append(&bench, numbered(sequence, false)).await, Ok(2 * u64::from(sequence)));
        bench.publish(vec![entry(&[pair("", "pulsar")], Default::default())]).await;
        if sequence % 3 == 0 {
            bench.crash().await
        } else if sequence % 7 == 0 {
            bench.topic().await.unload().await
        }
        let oldest = sequence.saturating_sub(4);
        assert_eq!(append(&bench, numbered(oldest, false)).await, Ok(2 * u64::from(oldest)));
        assert_eq!(
            append(&bench, numbered(sequence + 2, false)).await,
            Err(BatchRefusal::OutOfOrder(sequence + 1))
        );
    }
    eventually("ledgers are trimmed", async || reader(&bench).await.bounds().await.unwrap().first > 30).await;
}

#[tokio::test]
async fn a_topic_with_batches_of_an_older_release_gets_a_retention_before_it_is_trimmed() {
    let bench = Workbench::start(Config::default()).await;
    bench.topic().await;
    append(&bench, batch(&[("k", "kept", 1)])).await.unwrap();
    bench.crash().await;
    bench.topic().await;
    let record = || bench.server.admin.namespaces().topic_record(&topic("t"));
    eventually("the topic is adopted", async || record().is_some_and(|it| !it.kafka_configs.is_empty()))
        .await;
    assert_eq!(read(&bench, 0, false).await.unwrap(), "0=kept");
}

#[tokio::test]
async fn no_reader_sees_an_expiry_that_a_crash_could_undo() {
    let bench = start(1).await;
    let name = topic("t");
    let updated = bench.server.admin.namespaces().update_topic_record(&name, |record| {
        record.kafka_configs.insert("retention.ms".into(), "1000".into());
        Ok(())
    });
    updated.await.unwrap();
    let old = MessageMetadata { publish_time: bench.cluster.clock.wall_ms() - 5000, ..Default::default() };
    bench.publish(vec![entry(&[pair("", "old")], old)]).await;
    let reader = reader(&bench).await;
    let bookies = &bench.cluster.bookies;
    bookies.stepping(true);
    let during_the_write = async {
        eventually("the log start is being written", async || {
            while let Some(nth) = bookies.underway().iter().position(|call| !call.1.starts_with("add")) {
                bookies.deliver(nth);
            }
            !bookies.underway().is_empty()
        })
        .await;
        let first = reader.bounds().await.unwrap().first;
        bookies.stepping(false);
        while !bookies.underway().is_empty() {
            bookies.deliver(0);
        }
        first
    };
    assert_eq!(tokio::join!(during_the_write, reader.first_index()), (0, Ok(1)));
}

#[tokio::test]
async fn the_duplicate_of_a_batch_that_fails_is_not_confirmed() {
    let server = Server::start().await;
    let name = super::topic();
    let logs = Logs(&server.session);
    let loaded = server.admin.0.topic_or_auto_create(&name).await.unwrap();
    logs.appender(&name, Recorder::new()).await.unwrap();
    loaded.unload().await;
    server.switches.no_bookies.store(true, SeqCst);
    let appender = logs.appender(&name, Recorder::new()).await.unwrap();
    let original = queue(&appender, numbered(0, false)).await;
    let duplicate = queue(&appender, numbered(0, false)).await;
    assert_eq!((original.await, duplicate.await), (Err(TopicError::NotReady), Err(TopicError::NotReady)));
    server.switches.no_bookies.store(false, SeqCst);
    let appender = logs.appender(&name, Recorder::new()).await.unwrap();
    assert_eq!(queue(&appender, numbered(0, false)).await.await, Ok(Ok(0)));
    assert_eq!(logs.describe(&name).await.unwrap().bounds().await.unwrap().end, 1);
}

#[tokio::test]
async fn unordered_times_are_found_and_a_truncation_lasts() {
    let bench = start(-1).await;
    let mut rng = Rng::seeded(1);
    let times: Vec<_> = (0..60).map(|n| n + rng.below(30)).collect();
    for two in times.chunks(2) {
        append(&bench, batch(&[("k", "v", two[0]), ("k", "v", two[1])])).await.unwrap();
    }
    for first in [0, 31] {
        Logs(&bench.server.session).truncate(&reader(&bench).await, first).await.unwrap();
        bench.crash().await;
        let reader = reader(&bench).await;
        assert_eq!(reader.bounds().await, Ok(Bounds { first, stable: 60, end: 60 }));
        for wanted in 0..90 {
            let expected = (first..60).find(|index| times[*index as usize] >= wanted);
            assert_eq!(reader.index_at(Some(wanted)).await.unwrap().map(|it| it.index), expected, "{wanted}");
        }
        assert_eq!(reader.index_at(None).await.unwrap().map(|it| it.time_ms), times.iter().copied().max());
    }
    eventually("two ledgers are deleted", async || bench.snapshot().await.ledger.entries == 16).await;
}

/// Reports no transaction as finished, so that only the test ends them.
struct Decider(Arc<Shard>);

impl Coordinator for Decider {
    type Summary = ();
    type Request = TransactionQuery;

    fn call(
        self: Arc<Self>,
        _: TransactionQuery,
        encoding: Encoding,
    ) -> BoxFuture<'static, Result<Bytes, TopicError>> {
        Box::pin(async move { Ok(encoding.encode(&Vec::<()>::new())) })
    }
}

#[tokio::test]
async fn an_abort_after_a_crash_hides_only_the_producers_latest_transaction() {
    let bench = start(-1).await;
    let name = topic("t");
    let table = StateTable::register(&bench.server.core, Table::KafkaTransactions, |shard, _| {
        Ok(Arc::new(Decider(shard)))
    });
    let shard = &table.local(&ShardId::of(name.namespace(), Table::KafkaTransactions, "")).await.unwrap().0;
    let role = || Logs(&bench.server.session).role().to_string();
    let id = |count| ProducerTransaction { producer: PRODUCER, epoch: 0, count }.id();
    for (count, outcome) in (0..).zip([Outcome::Commit, Outcome::Abort, Outcome::Commit, Outcome::Abort]) {
        assert_eq!(append(&bench, numbered(count as u32, true)).await, Err(BatchRefusal::NoTransaction));
        // A delayed enrolment of the previous transaction does no harm, before or after that of the next.
        shard.enrol(&name, id(count), role()).await.unwrap();
        shard.enrol(&name, id(count + 1), role()).await.unwrap();
        shard.enrol(&name, id(count), role()).await.unwrap_err();
        assert_eq!(append(&bench, numbered(count as u32, true)).await, Ok(count));
        bench.crash().await;
        assert_eq!(shard.bounds(&name).await, Ok(Bounds { first: 0, stable: count, end: count + 1 }));
        shard.end_transaction(name.clone(), id(count + 1), outcome).await;
    }
    assert_eq!(read(&bench, 0, true).await.unwrap(), "0=0 2=2");
    assert_eq!(read(&bench, 1, false).await.unwrap(), "1=1 2=2 3=3");
    let subscriber = bench.subscribe("s", Shared, |_| {}).await.unwrap();
    for value in [0, 2] {
        assert_eq!(unpack(&subscriber.next().await.1), [pair("k", value)]);
    }
}

#[tokio::test]
async fn compaction_keeps_offsets_and_keeps_tombstones_for_the_retention_time() {
    let bench = start(-1).await;
    append(&bench, batch(&[("a", "1", 5), ("b", "2", 6), ("c", "3", 7)])).await.unwrap();
    append(&bench, batch(&[("a", "4", 8), ("c", "", 9)])).await.unwrap();
    bench.compact().await;
    assert_eq!(read(&bench, 0, true).await.unwrap(), "1=2 3=4 4=");
    retain(&bench, 0).await;
    bench.topic().await.unload().await;
    eventually("the log is trimmed", async || bench.snapshot().await.ledger.entries == 0).await;
    append(&bench, batch(&[("d", "5", 1)])).await.unwrap();
    assert_eq!(read(&bench, 3, true).await.unwrap(), "3=4 4= 5=5");
    let name = topic("t");
    let updated = bench.server.admin.namespaces().update_topic_record(&name, |record| {
        record.kafka_configs.insert("delete.retention.ms".into(), "0".into());
        Ok(())
    });
    updated.await.unwrap();
    bench.compact().await;
    assert_eq!(read(&bench, 0, true).await.unwrap(), "1=2 3=4 5=5");
    assert_eq!(bench.read_view().await, [pair("b", 2), pair("a", 4), pair("d", 5)]);
    assert_eq!(reader(&bench).await.index_at(Some(7)).await.unwrap().unwrap().index, 3);
}

#[tokio::test]
async fn an_entry_that_cannot_be_converted_is_set_aside() {
    let bench = start(-1).await;
    let encrypted =
        MessageMetadata { encryption_keys: vec![EncryptionKeys::default()], ..Default::default() };
    let zstd = MessageMetadata { compression: Some(3), ..Default::default() };
    bench.publish(vec![raw_entry(&encrypted, b"x"), entry(&[pair("a", 1), pair("b", 2)], zstd)]).await;
    assert_eq!(read(&bench, 0, true).await.unwrap(), "1=1 2=2");
    assert_eq!(read(&bench, 1, true).await.unwrap(), "1=1 2=2");
}

#[test]
fn binary_keys_headers_and_null_values_survive_the_pulsar_format() {
    let headers = [("binary", Some(&b"\xfe"[..])), ("text.b64", Some(b"YQ=="))];
    let large = vec![1; 2 << 20];
    for (nth, messages, value) in [(0, 1, None), (1, 3, None), (0, 1, Some(&large[..])), (1, 2, Some(&large))]
    {
        let record = Record { nth, key: Some(b"\xff\0"), value, headers: &headers, time_ms: Some(77) };
        let mut encoder = PulsarFormat.encoder(&header(messages));
        let mut matches = Vec::new();
        encoder.push(&record);
        let (payload, _) = encoder.finish().unwrap();
        PulsarFormat
            .decode(&payload, messages as u32, &mut |decoded| matches.push(*decoded == record))
            .unwrap();
        assert_eq!((matches, payload.len() < 1000), (vec![true], true));
    }
}
