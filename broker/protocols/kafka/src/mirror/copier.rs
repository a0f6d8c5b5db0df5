//! Copies the records of the mirror partitions that this broker owns, with one connection to each leader at the source.

use super::batches;
use super::connection::{Connection, check};
use super::link::Link;
use super::source::{self, EARLIEST, LATEST, Remote, Source};
use crate::catalog::TopicInfo;
use anyhow::{Context as _, Result, anyhow, bail};
use futures::StreamExt as _;
use futures::future::{BoxFuture, join_all};
use geminga_broker_core::session::{AppendOptions, Appender, Logs};
use geminga_broker_core::topic::{Client, CopiedAt, NewBatch};
use geminga_broker_core::{Reply, Session};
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

/// The mirror as a producer in the stats.
struct MirrorClient(u64, String);

impl Client for MirrorClient {
    fn id(&self) -> u64 {
        self.0
    }

    fn address(&self) -> &str {
        &self.1
    }

    fn version(&self) -> &str {
        "geminga-mirror"
    }

    fn probe(&self, _: Duration) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(true))
    }
}

struct Partition {
    topic: Arc<TopicInfo>,
    remote: Remote,
    appender: Appender,
    /// The end here, once the queued batches are stored.
    end: u64,
    /// The offset of the next fetch. Only records that are not copied lie between `end` and it.
    position: u64,
    /// The latest append. The topic stores none after one that has failed.
    receipt: Option<BoxFuture<'static, Result<()>>>,
    /// The first offset here, and when it may be raised again.
    first: (u64, Mono),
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
        let (found, mut by_leader) =
            (source.topics(Some(names.into_iter().collect())).await?, BTreeMap::<_, Vec<_>>::new());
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

    async fn open(&self, topic: Arc<TopicInfo>, remote: Remote) -> Result<Partition> {
        let (name, session) = (topic.partition(remote.index)?, self.session());
        let client =
            Arc::new(MirrorClient(self.link.shared.core.next_id(), self.link.servers[0].to_string()));
        let appender =
            Logs(&session).mirror_appender(&name, client).await.with_context(|| name.to_string())?;
        let bounds = Logs(&session).describe(&name).await?.bounds().await?;
        Ok(Partition {
            topic,
            remote,
            appender,
            end: bounds.end,
            position: bounds.end,
            receipt: None,
            first: (bounds.first, Mono::ZERO),
        })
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
            let (mut waiting, mut served) = (Vec::new(), Vec::new());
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
        let (source_first, now) =
            ((data.log_start_offset.max(0) as u64).min(it.end), self.link.shared.core.clock().mono());
        if source_first > it.first.0 && now >= it.first.1 {
            let session = self.session();
            Logs(&session)
                .truncate(&Logs(&session).describe(it.appender.topic()).await?, source_first)
                .await?;
            it.first = (source_first, now + TRUNCATION_INTERVAL);
        }
        let (batches, next) = batches::committed(data, it.position)?;
        let (from, bytes_max) = (it.position, self.link.shared.core.config().max_message());
        for batch in batches {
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
        it.position = next;
        Ok(())
    }

    /// Skips the records that the source has deleted. A source that ends before the copy is no longer the same log.
    async fn return_to_range(&self, leader: &mut Connection, it: &mut Partition) -> Result<()> {
        let first = source::list_offsets(leader, &[&it.remote], EARLIEST).await?[0];
        let end = source::list_offsets(leader, &[&it.remote], LATEST).await?[0];
        if it.end > end {
            let reason =
                format!("partition {} ends at {end} at the source, but at {} here", it.remote.index, it.end);
            self.link.fail(&it.topic, reason).await?;
        }
        if it.position >= first {
            bail!("offset {} is out of range at the source", it.position);
        }
        if it.position > 0 {
            tracing::warn!(topic = %it.appender.topic(), from = it.position, to = first, "the source has deleted records that were not copied");
        }
        it.position = first;
        Ok(())
    }
}

async fn append(it: &mut Partition, (index, batch): (u64, NewBatch)) {
    let after = std::mem::replace(&mut it.end, index + u64::from(batch.messages));
    let (options, (reply, stored)) = (
        AppendOptions { copied_at: Some(CopiedAt { after, index }), ..Default::default() },
        Reply::channel(),
    );
    it.appender.append_with(batch, options, reply).await;
    it.receipt = Some(Box::pin(async { Ok(stored.await?.map(drop)?) }));
}
