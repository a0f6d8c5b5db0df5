//! The handle through which a topic is copied into its Iceberg table.

use crate::batch_types::LogQuery;
use crate::context::TopicContext;
use crate::conversion::Origin;
use crate::handle::TopicHandle;
use crate::handles::log_reader::LogReader;
use crate::indexed::bounds;
use crate::indexed::read::{Bookmark, Read, locate};
use crate::message::Message;
use crate::subscriptions::table::TableCopy;
use crate::subscriptions::table_copy::{self, START_PROPERTY};
use geminga_broker_catalog::reserved::TABLE_SUBSCRIPTION;
use geminga_broker_dispatch::ChunkRef;
use geminga_broker_rules::{Bounds, TopicError};
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_common::ids::{EntryId, LedgerId, Position, TopicId};
use std::sync::Arc;

const READ_BYTES: usize = 1 << 20;
const INTERVAL_MIN_MS: u64 = 500;

/// What a copy must know before it reads.
#[derive(Clone, Copy, Debug)]
pub struct CopyStart {
    /// The id of the topic or partition.
    pub topic_id: TopicId,
    /// Whether a copy has compared the topic with its current table.
    pub is_compared: bool,
    /// The time between commits. It is shorter than the policy's if messages would expire first.
    pub commit_interval_ms: u64,
    /// A backlog of this size must not wait, because a quota would soon evict it.
    pub backlog_bytes_max: u64,
    /// Since when a message has waited, in milliseconds since 1970.
    pub since_ms: u64,
    /// The stored size of the messages that wait and are not behind an open transaction.
    pub backlog_bytes: u64,
    /// The log's first index when the policy took effect.
    pub enabled_at: u64,
    /// Whether indexes that are missing were messages. A mirror keeps the gaps of its source.
    pub are_gaps_losses: bool,
    /// The highest ledger id from before the last rollback of the metadata.
    pub rollback: Option<LedgerId>,
}

/// Committed entries in their stored formats. A chunked message takes the place of its last chunk.
#[derive(Default)]
pub struct TableEntries {
    /// Each entry, with the reason if its chunks cannot be joined.
    pub entries: Vec<(ReadEntry, Option<String>)>,
    /// All chunks that were read, with their indexes and the times at which they were stored.
    pub chunks: Vec<(ChunkRef, u64, u64)>,
    /// Whether only the compacted view still has these indexes.
    pub is_compacted: bool,
    /// If the read has first passed messages that no longer exist, the index after them.
    pub gap_end: Option<u64>,
    /// The index at which to continue.
    pub next: u64,
}

/// Keeps its topic loaded. No dispatch rate applies to it.
pub struct TableReader {
    handle: TopicHandle,
    context: Arc<TopicContext>,
    log: LogReader,
    bookmark: Option<Bookmark>,
}

impl TableReader {
    /// Opens a reader for a topic that has asked for a copy.
    pub async fn open(handle: TopicHandle, context: Arc<TopicContext>) -> Result<Self, TopicError> {
        Ok(Self { log: LogReader::open(handle.clone(), None).await?, handle, context, bookmark: None })
    }

    /// See [`LogReader::recent_bounds`].
    pub fn recent_bounds(&mut self) -> Option<Bounds> {
        self.log.recent_bounds()
    }

    /// The exact bounds.
    pub async fn bounds(&self) -> Result<Bounds, TopicError> {
        self.log.bounds().await
    }

    /// `None` if the topic needs no copy now. With `is_complete`, the copy has reached the end that it has seen, so it
    /// ends unless more messages have arrived.
    pub async fn next_copy(&self, is_complete: bool) -> Result<Option<CopyStart>, TopicError> {
        let asked = self.handle.with_subscriptions(move |subs, topic, reply| {
            let backlog = table_copy::backlog_from(subs, topic);
            let is_done = is_complete && backlog.is_none();
            if let Some(copy) = subs.table_copy.as_mut().filter(|it| is_done && it.is_compared) {
                copy.since_ms = None;
            }
            let start = || {
                let sub = subs.by_name.get(TABLE_SUBSCRIPTION)?;
                let rule = topic.policies.table?;
                let copy = subs.table_copy.as_ref()?;
                let backlog_rules = &topic.policies.backlog;
                let half = |limit: Option<u64>| limit.map_or(u64::MAX, |it| it / 2);
                let is_mirrored = topic.policies.is_mirror || topic.policies.promoted_at > 0;
                Some(CopyStart {
                    topic_id: topic.log.topic_id(),
                    commit_interval_ms: rule
                        .commit_interval_ms
                        .min(half(backlog_rules.expire_after_ms()))
                        .max(INTERVAL_MIN_MS),
                    backlog_bytes_max: half(backlog_rules.evict_above_bytes()).max(1),
                    is_compared: copy.is_compared,
                    since_ms: copy.since_ms?,
                    backlog_bytes: backlog
                        .filter(|floor| *floor < topic.stable_end())
                        .map_or(0, |floor| topic.log.size_between(floor, topic.stable_end())),
                    enabled_at: sub
                        .properties
                        .get(START_PROPERTY)
                        .and_then(|it| it.parse().ok())
                        .unwrap_or(0),
                    are_gaps_losses: !is_mirrored || sub.counters.expired > 0,
                    rollback: topic.context.rollback_boundary,
                })
            };
            reply.send(Ok(start()));
        });
        asked.await
    }

    /// The index of the first message in a later ledger, or the end.
    pub async fn index_after(&self, ledger: LedgerId) -> Result<u64, TopicError> {
        let at = Position::new(LedgerId(ledger.0 + 1), EntryId(0));
        let topic = self.handle.resume(Message::Reader);
        topic
            .ask(move |topic, reply| bounds::index_of(topic, at.max(topic.log.first_position()), reply))
            .await
    }

    /// Reads some of the indexes. It makes no progress if the first of them no longer exists.
    pub async fn read(&mut self, from: u64, limit: u64) -> Result<TableEntries, TopicError> {
        let topic = self.handle.resume(Message::Reader);
        let at = match self.bookmark.filter(|(index, _)| *index == from) {
            Some((_, at)) => at,
            None => locate(&topic, from).await?,
        };
        let query = LogQuery { from, bytes_max: READ_BYTES, committed_only: true, prefers_compacted: false };
        let mut read = Read { query, at, limit, is_metered: false }.run(&topic).await?;
        let is_compacted = read.origin == Origin::CompactedView;
        let gap_end =
            read.follows_gap.then(|| read.entries.first().map_or(read.next.0, |it| it.indexes().start));
        let assembler = self.handle.assembler(self.context.clone());
        let joined = assembler.join_chunks(read.entries.clone(), &mut read.origin).await?;
        let stored = |at: Position| {
            read.entries.binary_search_by_key(&at, |it| it.position).ok().map(|nth| &read.entries[nth])
        };
        let broken = joined
            .unreadable
            .into_iter()
            .filter_map(|(at, reason)| Some((stored(at)?.clone(), Some(reason))));
        let mut entries: Vec<_> =
            joined.entries.into_iter().map(|entry| (entry, None)).chain(broken).collect();
        entries.sort_by_key(|(entry, _)| entry.position);
        let describe =
            |(at, chunk, _)| stored(at).map(|it| (chunk, it.indexes().start, it.entry.header.timestamp_ms));
        let next = joined.rest.unwrap_or(read.next);
        self.bookmark = Some(next);
        Ok(TableEntries {
            entries,
            chunks: joined.chunks.into_iter().filter_map(describe).collect(),
            is_compacted,
            gap_end,
            next: next.0,
        })
    }

    /// Releases the messages below an index, because the table `id` has them. The next one has waited since `since_ms`.
    pub async fn copied(&self, id: Option<u64>, index: u64, since_ms: u64) -> Result<(), TopicError> {
        self.handle.subscription(table_copy::name()).advance(index..index).await?;
        self.update(move |copy| {
            copy.is_compared = copy.table_id == id;
            copy.since_ms = copy.since_ms.map(|_| since_ms);
            copy.error = None;
        });
        Ok(())
    }

    /// Shows why the copy makes no progress.
    pub fn failed(&self, error: String) {
        self.update(|copy| copy.error = Some(error));
    }

    fn update(&self, change: impl FnOnce(&mut TableCopy) + Send + 'static) {
        self.handle
            .resume(Message::Subscriptions)
            .run(|subs, _| _ = subs.table_copy.as_deref_mut().map(change));
    }
}
