//! Finds the first message at or after a time.
//!
//! It looks in three places, in order: the compacted view where the log is trimmed, the entries from before the
//! topic had a batch index (by publish time), and the blocks that the index selects.

use super::bounds;
use super::types::TimedIndex;
use crate::error::TopicError;
use crate::format::{EntryFormats, NATIVE};
use crate::topic::compaction::START;
use crate::topic::context::TopicContext;
use crate::topic::continuation::Resume;
use crate::topic::scan::LogScan;
use crate::topic::state::TopicState;
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_common::ids::Position;
use std::ops::Range;

type Found = Result<Option<TimedIndex>, TopicError>;

struct Search<'a> {
    context: &'a TopicContext,
    topic: &'a Resume<()>,
    /// The lowest index and time that match.
    lowest: TimedIndex,
}

pub(super) async fn by_time(context: &TopicContext, topic: &Resume<()>, time_ms: Option<u64>) -> Found {
    let state = topic.ask(move |topic, reply| {
        let since = topic.batches.as_ref().map_or(topic.log.end(), |index| index.since);
        let lowest = TimedIndex {
            index: bounds::known(topic).first,
            time_ms: time_ms.unwrap_or_else(|| highest(topic)),
        };
        reply.send(Ok((lowest, topic.log.first_position()..since, topic.view_reader())));
    });
    let (lowest, unindexed, view) = state.await?;
    let (search, mut from) = (Search { context, topic, lowest }, START);
    while let Some(view) = view.as_ref().filter(|_| from < unindexed.start) {
        let block = view.read(from).await.map_err(|error| TopicError::storage(&error))?;
        from = block.last().map_or(unindexed.start, |last| last.read.after());
        let trimmed =
            block.into_iter().map(|it| it.read).filter(|it| it.position < unindexed.start).collect();
        if let Some(found) = search.among(trimmed).await? {
            return Ok(Some(found));
        }
    }
    if !unindexed.is_empty() {
        let start = topic.ask(move |topic, reply| topic.find_by_time(lowest.time_ms, reply)).await?;
        if let Some(found) = search.scan(start..unindexed.end).await? {
            return Ok(Some(found));
        }
    }
    search.blocks(unindexed.start).await
}

fn highest(topic: &mut TopicState) -> u64 {
    let indexed = topic.batches.as_ref().and_then(|index| index.times.highest(topic.log.first_position()));
    indexed.or_else(|| topic.log.ledgers().map(|ledgers| ledgers.last_stamp_ms())).unwrap_or(0)
}

impl Search<'_> {
    async fn blocks(&self, mut from: Position) -> Found {
        let time_ms = self.lowest.time_ms;
        loop {
            let block = self.topic.ask(move |topic, reply| {
                let block = topic.batches.as_ref().and_then(|index| index.times.find(from, time_ms));
                reply.send(Ok(block.map(|block| block.start..block.end.min(topic.log.end()))));
            });
            let Some(block) = block.await?.filter(|block| !block.is_empty()) else { return Ok(None) };
            from = block.end;
            if let Some(found) = self.scan(block).await? {
                return Ok(Some(found));
            }
        }
    }

    async fn scan(&self, range: Range<Position>) -> Found {
        let mut scan = LogScan::new(self.topic.clone(), range.start, range.end);
        loop {
            let entries = scan.next().await?;
            if entries.is_empty() {
                return Ok(None);
            }
            if let Some(found) = self.among(entries).await? {
                return Ok(Some(found));
            }
        }
    }

    async fn among(&self, entries: Vec<ReadEntry>) -> Found {
        let (formats, lowest) = (self.context.formats.clone(), self.lowest);
        let find = async move { entries.iter().find_map(|entry| within(&formats, entry, lowest)) };
        self.context.background.run(find).await.map_err(|_| TopicError::NotReady)
    }
}

fn within(formats: &EntryFormats, read: &ReadEntry, lowest: TimedIndex) -> Option<TimedIndex> {
    let (indexes, time_ms) = (read.indexes(), formats.highest_time(read));
    if indexes.end <= lowest.index || time_ms < lowest.time_ms {
        return None;
    }
    let (whole, mut found) = (Some(TimedIndex { index: indexes.start.max(lowest.index), time_ms }), None);
    if read.entry.header.kind == NATIVE {
        return whole;
    }
    let decoded = formats.decode(read, &mut |record| {
        let index = indexes.start + u64::from(record.nth);
        let time_ms = record.time_ms.filter(|time_ms| index >= lowest.index && *time_ms >= lowest.time_ms);
        found = found.or(time_ms.map(|time_ms| TimedIndex { index, time_ms }));
    });
    decoded.map_or(whole, |()| found)
}
