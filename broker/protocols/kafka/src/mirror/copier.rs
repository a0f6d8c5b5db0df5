//! Copies the records of the mirror partitions that this broker owns, with one connection to each leader at the source.
//!
//! A source can lose records and then give their offsets to others. So after a new connection or a change of its
//! leader, a partition continues only if the source still has the last record that was copied.

use super::batches::{self, Committed, Fetched, Fingerprint};
use super::connection::{Connection, check};
use super::link::Link;
use super::source::{self, EARLIEST, LATEST, Remote, Source};
use super::topics::compacts;
use super::versions::Versions;
use crate::catalog::TopicInfo;
use anyhow::{Context as _, Result, anyhow, bail};
use futures::StreamExt as _;
use futures::future::{BoxFuture, join_all};
use geminga_bookie_client::entry::Kind;
use geminga_broker_gateway::Session;
use geminga_broker_gateway::session::{AppendOptions, Appender, Logs};
use geminga_broker_rules::{BrokerClient, Client, Reply};
use geminga_broker_topic::{CopiedAt, LogQuery, NewBatch};
use geminga_common::clock::Mono;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_response::PartitionData;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const PARTITION_BYTES_MAX: i32 = 4 << 20;
const WAIT_MS: i32 = 500;
/// How often a partition follows the first offset of its source.
const TRUNCATION_INTERVAL: Duration = Duration::from_secs(5);
/// The most partitions that are loaded at a time.
const CONCURRENCY: usize = 16;

struct Partition {
    topic: Arc<TopicInfo>,
    remote: Remote,
    appender: Appender,
    /// The end here, once the queued batches are stored.
    end: u64,
    /// The offset of the next fetch. Only records that are not copied lie between `end` and it.
    position: u64,
    /// The last record here, until the source has shown that it has the same. `position` is then its offset.
    unconfirmed: Option<Fingerprint>,
    /// The highest leader epoch of the batches that were fetched.
    leader_epoch: Option<i32>,
    /// The latest append. The topic stores none after one that has failed.
    receipt: Option<BoxFuture<'static, Result<()>>>,
    /// The first offset here, and when it may be raised again.
    first: (u64, Mono),
    versions: Versions,
}

/// One run of the copy. It ends with `stop`, and is repeated with fresh leaders after an error.
pub(super) struct Copier<'a> {
    pub(super) link: &'a Link,
    pub(super) stop: CancellationToken,
    /// Reports an error that has ended the copy of some partitions. The others continue until `stop`.
    pub(super) report: &'a (dyn Fn(anyhow::Error) + Sync),
}

impl Copier<'_> {
    pub(super) async fn run(&self, owned: &[(Arc<TopicInfo>, i32)]) -> Result<()> {
        let mut source = Source::connect(self.link).await?;
        let names: BTreeSet<_> = owned.iter().map(|(topic, _)| topic.name.clone()).collect();
        let found = source.topics(Some(names.into_iter().collect())).await?;
        let mut by_leader = BTreeMap::<_, Vec<_>>::new();
        let found: BTreeMap<_, _> =
            found.iter().map(|(name, it)| (name, source::partitions_of(it))).collect();
        for (topic, index) in owned {
            let is_same = |it: &&(Remote, _)| {
                topic
                    .record
                    .mirror
                    .as_ref()
                    .is_some_and(|own| own.source_id == it.0.topic_id.simple().to_string())
            };
            match found.get(&topic.name).and_then(|it| it.get(*index as usize)).filter(is_same) {
                Some((remote, leader)) => {
                    by_leader.entry(*leader).or_default().push((topic.clone(), remote.clone()))
                }
                None => {
                    (self.report)(anyhow!("the source does not offer partition {index} of {}", topic.name))
                }
            }
        }
        let source = &source;
        join_all(by_leader.into_iter().map(|(leader, partitions)| async move {
            let copy = async {
                self.copy(Connection::open(self.link, source.address(leader)?).await?, partitions).await
            };
            copy.await.unwrap_or_else(self.report);
        }))
        .await;
        Ok(())
    }

    fn session(&self) -> Session {
        Session::internal(&self.link.shared.core, self.link.namespace())
    }

    fn client(&self) -> Arc<dyn Client> {
        Arc::new(BrokerClient::new(
            self.link.shared.core.next_id(),
            self.link.servers[0].to_string(),
            "geminga-mirror",
        ))
    }

    async fn open(&self, topic: Arc<TopicInfo>, remote: Remote) -> Result<Partition> {
        let name = topic.partition(remote.index)?;
        let session = self.session();
        let appender =
            Logs(&session).mirror_appender(&name, self.client()).await.with_context(|| name.to_string())?;
        let bounds = Logs(&session).describe(&name).await?.bounds().await?;
        let mut partition = Partition {
            topic,
            remote,
            appender,
            end: bounds.end,
            position: bounds.end,
            unconfirmed: None,
            leader_epoch: None,
            receipt: None,
            first: (bounds.first, Mono::ZERO),
            versions: Versions::default(),
        };
        self.step_back(&mut partition).await.with_context(|| name.to_string())?;
        Ok(partition)
    }

    /// Makes the next fetch start at the last record that is here, if there is one. No append may be pending.
    async fn step_back(&self, it: &mut Partition) -> Result<()> {
        it.position = it.end;
        let Some(last) = it.end.checked_sub(1) else { return Ok(()) };
        let mut reader = Logs(&self.session()).reader(it.appender.topic(), &self.client()).await?;
        let query = LogQuery { from: last, bytes_max: 1, committed_only: false, prefers_compacted: false };
        let read = reader.read_stored(query).await?;
        if let Some(entry) = read.entries.first().filter(|it| it.entry.header.kind == Kind::KafkaBatch) {
            let batch = Committed::stored(entry.indexes().start, &entry.entry.payload)?;
            it.unconfirmed =
                self.link.shared.background.run(async move { batch.fingerprint(last) }).await??;
        }
        if it.unconfirmed.is_some() {
            it.position = last;
        }
        Ok(())
    }

    /// Fails the topic unless the response has the unconfirmed record, or compaction may have removed that.
    async fn confirm(&self, leader: &mut Connection, it: &mut Partition, fetched: &Fetched) -> Result<()> {
        let offset = it.position;
        let found = match fetched.batches.first().cloned() {
            Some(batch) => {
                self.link.shared.background.run(async move { batch.fingerprint(offset) }).await??
            }
            None => None,
        };
        let is_compacted = found.is_none() && compacts(leader, it.topic.name.clone()).await?;
        if found != it.unconfirmed && !is_compacted {
            let reason = format!(
                "the source has lost offset {offset} of partition {}, and used it again",
                it.remote.index
            );
            self.link.fail(&it.topic, reason.clone()).await?;
            bail!(reason);
        }
        it.unconfirmed = None;
        it.position = it.end;
        Ok(())
    }

    async fn copy(&self, mut leader: Connection, wanted: Vec<(Arc<TopicInfo>, Remote)>) -> Result<()> {
        let opening: Vec<_> = wanted.into_iter().map(|(topic, remote)| self.open(topic, remote)).collect();
        let opened: Vec<_> = futures::stream::iter(opening).buffered(CONCURRENCY).collect().await;
        let mut partitions: Vec<_> =
            opened.into_iter().filter_map(|it| it.map_err(self.report).ok()).collect();
        while !partitions.is_empty() && !self.stop.is_cancelled() {
            // This fetch overlaps with the writes of the previous response.
            let positions: Vec<_> = partitions.iter().map(|it| (&it.remote, it.position)).collect();
            let answers = source::fetch(&mut leader, &positions, PARTITION_BYTES_MAX, WAIT_MS).await?;
            let mut waiting = Vec::new();
            let mut served = Vec::new();
            for (mut partition, answer) in partitions.into_iter().zip(answers) {
                let before = partition.position;
                match self.apply(&mut leader, &mut partition, answer).await {
                    Ok(()) if partition.position == before => waiting.push(partition),
                    Ok(()) => served.push(partition),
                    Err(error) => (self.report)(error.context(partition.appender.topic().to_string())),
                }
            }
            // A full response leaves out the last partitions.
            waiting.append(&mut served);
            partitions = waiting;
        }
        join_all(partitions.into_iter().filter_map(|it| it.receipt)).await;
        Ok(())
    }

    async fn apply(
        &self,
        leader: &mut Connection,
        it: &mut Partition,
        answer: Option<PartitionData>,
    ) -> Result<()> {
        if let Some(receipt) = it.receipt.take() {
            receipt.await?;
        }
        let Some(data) = answer else { return Ok(()) };
        if data.error_code == ResponseError::OffsetOutOfRange.code() {
            return Box::pin(self.return_to_range(leader, it)).await;
        }
        check(data.error_code)?;
        self.follow_first_offset(it, data.log_start_offset.max(0) as u64).await?;
        let is_shorter = (data.high_watermark as u64) < it.end;
        let fetched = batches::committed(data, it.position)?;
        if fetched.next == it.position {
            return if is_shorter { Box::pin(self.check_length(leader, it)).await } else { Ok(()) };
        }
        let has_new_leader = it.leader_epoch.is_some() && fetched.leader_epoch > it.leader_epoch;
        it.leader_epoch = it.leader_epoch.max(fetched.leader_epoch);
        if it.unconfirmed.is_some() {
            Box::pin(self.confirm(leader, it, &fetched)).await?;
        } else if has_new_leader {
            return Box::pin(self.step_back(it)).await;
        }
        let from = it.position;
        let bytes_max = self.link.shared.core.config().max_message();
        for mut batch in fetched.batches.into_iter().filter(|batch| batch.end() > from) {
            if let Some(version) = batch.schema_version() {
                let local = it.versions.translate(self.link, leader, &it.topic, version);
                batch.set_schema_version(Box::pin(local).await?);
            }
            match batch.whole(from, bytes_max) {
                Some(whole) => append(it, whole).await,
                None => {
                    for part in
                        self.link.shared.background.run(async move { batch.split(from, bytes_max) }).await??
                    {
                        append(it, part).await;
                    }
                }
            }
        }
        it.position = fetched.next;
        Ok(())
    }

    async fn follow_first_offset(&self, it: &mut Partition, source_first: u64) -> Result<()> {
        let first = source_first.min(it.end);
        let now = self.link.shared.core.clock().mono();
        if first > it.first.0 && now >= it.first.1 {
            let session = self.session();
            Logs(&session).truncate(&Logs(&session).describe(it.appender.topic()).await?, first).await?;
            it.first = (first, now + TRUNCATION_INTERVAL);
        }
        Ok(())
    }

    /// A source that ends before the copy is no longer the same log.
    async fn check_length(&self, leader: &mut Connection, it: &mut Partition) -> Result<()> {
        let end = source::list_offsets(leader, &[&it.remote], LATEST).await?.remove(0)?;
        if it.end > end {
            let reason =
                format!("partition {} ends at {end} at the source, but at {} here", it.remote.index, it.end);
            self.link.fail(&it.topic, reason.clone()).await?;
            bail!(reason);
        }
        Ok(())
    }

    /// Skips the records that the source has deleted.
    async fn return_to_range(&self, leader: &mut Connection, it: &mut Partition) -> Result<()> {
        let first = source::list_offsets(leader, &[&it.remote], EARLIEST).await?.remove(0)?;
        self.check_length(leader, it).await?;
        if it.position >= first {
            bail!("offset {} is out of range at the source", it.position);
        }
        let from = it.position.max(it.end);
        if (1..first).contains(&from) {
            tracing::warn!(topic = %it.appender.topic(), from, to = first, "the source has deleted records that were not copied");
        }
        it.position = first;
        it.unconfirmed = None;
        Ok(())
    }
}

async fn append(it: &mut Partition, (index, batch): (u64, NewBatch)) {
    let after = std::mem::replace(&mut it.end, index + u64::from(batch.messages));
    let options = AppendOptions { copied_at: Some(CopiedAt { after, index }), ..Default::default() };
    let (reply, stored) = Reply::channel();
    it.appender.append_with(batch, options, reply).await;
    it.receipt = Some(Box::pin(async { Ok(stored.await?.map(drop)?) }));
}
