//! Copies the partitions that this broker owns. A table has one task, which ends when they have no more messages.
//!
//! Each round converts what has arrived, commits it, and then moves the subscriptions. A round starts from the progress in the
//! table, so nothing is lost with this task.

use crate::commits::Commits;
use crate::context::{BACKOFF, Context};
use crate::error::{Result, failed};
use crate::progress::Progress;
use crate::source::{self, Source, Taken};
use futures::future::join_all;
use geminga_broker_schema::History;
use geminga_broker_topic::{CopyStart, TableReader};
use geminga_common::error::Code;
use geminga_common::names::{TopicName, topic_hash};
use geminga_proto_tables::{Outcome, Submission, Task};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// How often a waiting task checks its partitions.
const CHECK_MS: u64 = 1000;
/// A round starts before its time once this much is stored, so that the one at its time is short.
const EARLY_BYTES: u64 = 64 << 20;
/// After this many refused commits in a row, the cause is no race with another broker.
const REFUSALS_MAX: u32 = 3;

/// The tables that have a task, each with the partitions that it has yet to take over.
type Arrivals = Arc<Mutex<HashMap<TopicName, BTreeSet<TopicName>>>>;

/// Starts the tasks. It never returns.
pub(crate) async fn serve(context: Arc<Context>, commits: Arc<Commits>) {
    let arrivals = Arrivals::default();
    let requests = &context.topics.context.table_copies;
    loop {
        requests.wait().await;
        for partition in requests.take() {
            let mut tables = arrivals.lock();
            let arrived = tables.entry(partition.base()).or_insert_with_key(|topic| {
                let task = TableCopy {
                    context: context.clone(),
                    commits: commits.clone(),
                    topic: topic.clone(),
                    partitions: BTreeMap::new(),
                    unconfirmed: None,
                    refusals: 0,
                };
                context.spawn("copy into a table", task.run(arrivals.clone()));
                BTreeSet::new()
            });
            arrived.insert(partition);
        }
    }
}

struct Partition {
    reader: TableReader,
    /// The progress after the last round.
    copied: Option<Progress>,
}

/// A partition that needs a round.
struct Pending {
    partition: u32,
    start: CopyStart,
}

/// The result of a conversion.
struct Converted {
    table_id: u64,
    taken: Vec<Taken>,
    files: Vec<String>,
}

struct TableCopy {
    context: Arc<Context>,
    commits: Arc<Commits>,
    topic: TopicName,
    partitions: BTreeMap<u32, Partition>,
    /// Its commit has failed. It is submitted again, because a new conversion for each attempt would fill the store.
    unconfirmed: Option<Converted>,
    refusals: u32,
}

impl TableCopy {
    async fn run(mut self, arrivals: Arrivals) {
        let mut retries = BACKOFF.start();
        let mut last_error = None;
        loop {
            let arrived = {
                let mut tables = arrivals.lock();
                let arrived = tables.get_mut(&self.topic).map(std::mem::take).unwrap_or_default();
                if arrived.is_empty() && self.partitions.is_empty() {
                    tables.remove(&self.topic);
                    return;
                }
                arrived
            };
            self.attach(arrived).await;
            let pending = self.pending().await;
            let wait_ms = self.due_ms(&pending).saturating_sub(self.context.now_ms());
            if wait_ms > 0 {
                sleep(Duration::from_millis(wait_ms.min(CHECK_MS))).await;
                continue;
            }
            match self.round(&pending).await {
                Ok(true) => {
                    retries.reset();
                    last_error = None;
                }
                Ok(false) => sleep(retries.next_delay()).await,
                Err(error) => {
                    let error = error.to_string();
                    if last_error.replace(error.clone()).as_ref() != Some(&error) {
                        tracing::warn!(topic = %self.topic, error, "cannot copy messages into the table; retrying");
                    }
                    self.partitions.values().for_each(|it| it.reader.failed(error.clone()));
                    sleep(retries.next_delay()).await;
                }
            }
        }
    }

    /// A partition that is no longer loaded asks again at its next load.
    async fn attach(&mut self, arrived: BTreeSet<TopicName>) {
        let topics = &self.context.topics;
        for handle in arrived.iter().filter_map(|name| topics.get(name)) {
            let partition = handle.name().partition_index().unwrap_or(0);
            if let Ok(reader) = TableReader::open(handle, topics.context.clone()).await {
                self.partitions.insert(partition, Partition { reader, copied: None });
            }
        }
    }

    /// Releases the partitions that are complete or unloaded. Returns those that need a round, with the longest wait first.
    async fn pending(&mut self) -> Vec<Pending> {
        let now_ms = self.context.now_ms();
        let mut pending = Vec::new();
        for (partition, mut state) in std::mem::take(&mut self.partitions) {
            let Some(bounds) = state.reader.recent_bounds() else { continue };
            let is_complete = state.copied.as_ref().is_some_and(|it| it.next >= bounds.end);
            let Ok(Some(start)) = state.reader.next_copy(is_complete).await else { continue };
            let copied = state.copied.as_ref().filter(|_| start.is_compared);
            if copied
                .is_none_or(|it| it.next < bounds.stable || it.expiry_ms().is_some_and(|ms| ms <= now_ms))
            {
                // The backlog may start at a chunk that is kept, and then its size says nothing.
                let is_exact = copied.is_none_or(|it| it.keep_from() == it.next);
                let backlog_bytes = if is_exact { start.backlog_bytes } else { 0 };
                pending.push(Pending { partition, start: CopyStart { backlog_bytes, ..start } });
            }
            self.partitions.insert(partition, state);
        }
        pending.sort_by_key(|it| it.start.since_ms);
        pending
    }

    /// All brokers start their rounds at the same times, so that one commit takes them all. An empty table does not wait.
    fn due_ms(&self, pending: &[Pending]) -> u64 {
        let Some(Pending { start, .. }) = pending.first() else { return u64::MAX };
        let is_empty =
            self.context.records().get(&self.topic).is_none_or(|it| it.summary.committed_ms.is_none());
        let is_near_quota = pending.iter().any(|it| it.start.backlog_bytes >= it.start.backlog_bytes_max);
        if is_empty
            || is_near_quota
            || pending.iter().map(|it| it.start.backlog_bytes).sum::<u64>() >= EARLY_BYTES
        {
            return 0;
        }
        let phase_ms = u64::from(topic_hash(&self.topic)) % start.commit_interval_ms;
        (start.since_ms + 1 + phase_ms).next_multiple_of(start.commit_interval_ms) - phase_ms
    }

    /// Returns false if it must be repeated, because the table or its policy has changed.
    async fn round(&mut self, pending: &[Pending]) -> Result<bool> {
        let table_id = self.context.records().get(&self.topic).map(|it| it.id);
        if table_id.is_none()
            && !self.partitions.values_mut().any(|it| it.reader.recent_bounds().is_some_and(|it| it.end > 0))
        {
            self.release_empty().await;
            return Ok(true);
        }
        let converted = match self.unconfirmed.take().filter(|it| Some(it.table_id) == table_id) {
            None => self.convert(pending).await?,
            unconfirmed => unconfirmed,
        };
        let Some(converted) = converted else { return Ok(false) };
        match self.commit(&converted).await {
            Ok(true) => {
                self.refusals = 0;
                Ok(self.release(converted).await)
            }
            Ok(false) if self.refusals < REFUSALS_MAX => {
                self.refusals += 1;
                Ok(false)
            }
            Ok(false) => Err(failed(
                "the table keeps refusing new files as too old. Check the brokers' clocks, and raise tables.snapshot_age_s",
            )),
            Err(error) => {
                self.unconfirmed = Some(converted);
                Err(error)
            }
        }
    }

    /// Returns false if the table has refused the files, such as after another commit of the same messages.
    async fn commit(&mut self, Converted { table_id, taken, files }: &Converted) -> Result<bool> {
        let is_new = |it: &&Taken| {
            it.range.from.as_ref() != Some(&it.range.to) && (it.progress.next > 0 || it.range.from.is_some())
        };
        let ranges: Vec<_> = taken.iter().filter(is_new).map(|it| it.range.clone()).collect();
        let missed: u64 = ranges.iter().map(|it| it.missed).sum();
        if !ranges.is_empty()
            && !self
                .commits
                .submit(&self.topic, *table_id, Submission { ranges, files: files.clone() })
                .await?
        {
            return Ok(false);
        }
        if missed > 0 {
            let code = Code::TABLE_MISSED_MESSAGES;
            tracing::warn!(%code, topic = %self.topic, missed, "messages were removed before they could be copied into the table");
        }
        Ok(true)
    }

    /// Moves the subscriptions past committed messages. Returns whether all have moved.
    async fn release(&mut self, Converted { table_id, mut taken, .. }: Converted) -> bool {
        taken.retain(|it| self.partitions.contains_key(&it.range.partition));
        let releases = taken.iter().map(|it| {
            self.partitions[&it.range.partition].reader.copied(
                Some(table_id),
                it.progress.keep_from(),
                it.read_ms,
            )
        });
        let released = join_all(releases.collect::<Vec<_>>()).await;
        for (Taken { range, progress, .. }, result) in taken.into_iter().zip(&released) {
            self.partitions
                .entry(range.partition)
                .and_modify(|it| it.copied = result.is_ok().then_some(progress));
        }
        released.iter().all(Result::is_ok)
    }

    /// A namespace's policy creates a table only for a topic that has had a message.
    async fn release_empty(&mut self) {
        let now_ms = self.context.now_ms();
        for (partition, state) in std::mem::take(&mut self.partitions) {
            if state.reader.copied(None, 0, now_ms).await.is_ok()
                && matches!(state.reader.next_copy(true).await, Ok(Some(_)))
            {
                self.partitions.insert(partition, state);
            }
        }
    }

    /// Returns `None` if the table is no longer enabled.
    async fn convert(&mut self, pending: &[Pending]) -> Result<Option<Converted>> {
        let context = &*self.context;
        let _slot = context.slot(&context.conversions, &self.topic).await;
        let table = match context.records().get(&self.topic) {
            Some(record) => context.table(&self.topic, (*record).clone())?,
            // The table may have been dropped during the wait.
            None if !context.records().current_policy(&self.topic).await?.is_some_and(|it| it.enabled) => {
                return Ok(None);
            }
            None => context.table_or_new(&self.topic).await?,
        };
        let table_id = table.record.id;
        let mut readers: BTreeMap<_, _> =
            self.partitions.iter_mut().map(|(partition, it)| (*partition, &mut it.reader)).collect();
        let source = |it: &Pending| {
            Some(Source { partition: it.partition, reader: readers.remove(&it.partition)?, start: it.start })
        };
        let sources = pending.iter().filter_map(source).collect();
        let topics = &context.topics.context;
        let (reading, mut batches) =
            source::connect(context, History::of(&topics.schemas, &topics.namespaces, &self.topic));
        let job = context.jobs.run(table, Task::Convert, Some(&mut batches));
        let (outcome, taken) = tokio::try_join!(job, reading.run(sources))?;
        let Outcome::Converted(files) = outcome else {
            return Err(failed("the worker has converted nothing"));
        };
        Ok(Some(Converted { table_id, taken, files }))
    }
}
