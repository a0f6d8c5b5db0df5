//! Finds the first message at or after a time.
//!
//! It looks in three places, in order: the compacted view, the entries from before the topic had a batch index
//! (by publish time), and the blocks that the index selects. It bisects a merged block before it scans the rest.

use super::read::{has_timed_view, locate, view_end};
use crate::batch_types::TimedIndex;
use crate::compacted_view::ViewReader;
use crate::context::TopicContext;
use crate::scan::LogScan;
use crate::state::continuation::Resume;
use crate::state::record_times::Block;
use futures::future::BoxFuture;
use geminga_broker_rules::TopicError;
use geminga_broker_rules::format::{EntryFormats, NATIVE};
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_common::ids::Position;
use std::ops::Range;

/// Bisecting stops at this many entries of one ledger.
const SCANNED_ENTRIES: u64 = 64;

#[derive(Clone, Copy)]
struct Goal {
    /// The lowest index and time that match.
    lowest: TimedIndex,
    /// Each match raises the lowest time, and the search goes on.
    wants_highest: bool,
    found: Option<TimedIndex>,
}

impl Goal {
    fn is_reached(&self) -> bool {
        self.found.is_some() && !self.wants_highest
    }

    fn offer(&mut self, index: u64, time_ms: u64) {
        if !self.is_reached() && index >= self.lowest.index && time_ms >= self.lowest.time_ms {
            self.found = Some(TimedIndex { index, time_ms });
            self.lowest.time_ms = time_ms.saturating_add(1);
        }
    }

    fn offer_entry(&mut self, formats: &EntryFormats, read: &ReadEntry) {
        let indexes = read.indexes();
        let time_ms = formats.highest_time(read);
        if self.is_reached() || indexes.end <= self.lowest.index || time_ms < self.lowest.time_ms {
            return;
        }
        let mut offer_each = || {
            formats.decode(read, &mut |record| {
                record
                    .time_ms
                    .into_iter()
                    .for_each(|ms| self.offer(indexes.start + u64::from(record.nth), ms));
            })
        };
        if read.entry.header.kind == NATIVE || offer_each().is_err() {
            self.offer(indexes.start.max(self.lowest.index), time_ms);
        }
    }
}

struct Search<'a> {
    context: &'a TopicContext,
    topic: &'a Resume<()>,
    goal: Goal,
}

/// Searches the messages from the index `first` on. Without a time, it finds the highest.
pub(crate) fn by_time<'a>(
    context: &'a TopicContext,
    topic: &'a Resume<()>,
    first: u64,
    time_ms: Option<u64>,
) -> BoxFuture<'a, Result<Option<TimedIndex>, TopicError>> {
    Box::pin(async move {
        let start = locate(topic, first).await?;
        let state = topic.ask(move |topic, reply| {
            let in_log = view_end(topic, has_timed_view(topic)).map_or(start, |end| end.max(start));
            let since = topic.batches.as_ref().map_or(topic.log.end(), |index| index.since);
            // The first block can have hidden messages, so only later ones show which time is reached for certain.
            let certain_ms = match &topic.batches {
                Some(index) if since < topic.log.end() => index.times.highest(topic.log.next(in_log)),
                _ if in_log < since => topic.log.ledgers().map(|ledgers| ledgers.last_stamp_ms()),
                _ => None,
            };
            reply.send(Ok((in_log..since, certain_ms, topic.view_reader())));
        });
        let (unindexed, certain_ms, view) = state.await?;
        let lowest = TimedIndex { index: first, time_ms: time_ms.or(certain_ms).unwrap_or(0) };
        let mut search =
            Search { context, topic, goal: Goal { lowest, wants_highest: time_ms.is_none(), found: None } };
        if let Some(view) = view {
            search.view(&view, start..unindexed.start).await?;
        }
        if !unindexed.is_empty() && !search.goal.is_reached() {
            let found = topic.ask(move |topic, reply| topic.find_by_time(lowest.time_ms, reply)).await?;
            search.scan(found.max(unindexed.start)..unindexed.end, u64::MAX).await?;
        }
        search.blocks(unindexed.start).await?;
        Ok(search.goal.found)
    })
}

impl Search<'_> {
    async fn view(&mut self, view: &ViewReader, mut range: Range<Position>) -> Result<(), TopicError> {
        while !range.is_empty() && !self.goal.is_reached() {
            let block = view.read(range.start).await.map_err(|error| TopicError::storage(&error))?;
            range.start = block.last().map_or(range.end, |last| last.read.after());
            self.among(block.into_iter().map(|it| it.read).filter(|it| it.position < range.end).collect())
                .await?;
        }
        Ok(())
    }

    async fn blocks(&mut self, mut from: Position) -> Result<(), TopicError> {
        while !self.goal.is_reached() {
            let time_ms = self.goal.lowest.time_ms;
            let block = self.topic.ask(move |topic, reply| {
                let block = topic.batches.as_ref().and_then(|index| index.times.find(from, time_ms));
                reply.send(Ok(
                    block.map(|(range, block)| (range.start..range.end.min(topic.log.end()), block))
                ));
            });
            let Some((range, block)) = block.await?.filter(|(range, _)| !range.is_empty()) else { break };
            from = range.end;
            let start = if block.is_merged { self.bisect(range, block).await? } else { range.start };
            self.scan(start..from, block.highest).await?;
        }
        Ok(())
    }

    /// Returns a position in a block before which nothing matches.
    async fn bisect(&self, range: Range<Position>, block: Block) -> Result<Position, TopicError> {
        // The block's highest time may be hidden, but its last entry is at most the disorder below it.
        let certain_ms =
            if self.goal.wants_highest { block.highest.saturating_sub(block.disorder) } else { 0 };
        let early_ms = self.goal.lowest.time_ms.max(certain_ms).saturating_sub(block.disorder);
        let is_early = |read: &ReadEntry| self.context.formats.highest_time(read) < early_ms;
        let (first, after) = futures::try_join!(self.probe(range.start), self.probe(range.end))?;
        let Some(mut low) = first.filter(is_early) else { return Ok(range.start) };
        let (mut end, mut end_index) = match after {
            Some(after) => (range.end, after.indexes().start),
            None => (
                range.end,
                self.topic.ask(|topic, reply| reply.send(Ok(super::bounds::known(topic).end))).await?,
            ),
        };
        while low.indexes().end < end_index
            && (low.position.ledger != end.ledger || low.position.entry.0 + SCANNED_ENTRIES < end.entry.0)
        {
            let middle = low.indexes().end.midpoint(end_index);
            match self.probe(locate(self.topic, middle).await?).await?.filter(|read| read.position < end) {
                Some(read) if read.position <= low.position => break,
                Some(read) if is_early(&read) => low = read,
                Some(read) => (end, end_index) = (read.position, middle.min(read.indexes().start)),
                None => end_index = middle,
            }
        }
        Ok(low.after())
    }

    /// The first entry at or after a position. One that cannot be read is left to the scan, which reports it.
    async fn probe(&self, at: Position) -> Result<Option<ReadEntry>, TopicError> {
        let read = self.topic.ask(move |topic, reply| {
            let outcome = topic.log.read_at(&[topic.log.clamp(at)], 0);
            topic.after_read(outcome, |read| reply.send(Ok(read.ok().and_then(|mut entries| entries.pop()))));
        });
        read.await
    }

    /// Reads entries that have no time above `highest_ms`.
    async fn scan(&mut self, range: Range<Position>, highest_ms: u64) -> Result<(), TopicError> {
        let mut scan = LogScan::new(self.topic.clone(), range.start, range.end);
        while !self.goal.is_reached() && self.goal.lowest.time_ms <= highest_ms {
            match scan.next().await? {
                entries if entries.is_empty() => break,
                entries => self.among(entries).await?,
            }
        }
        Ok(())
    }

    async fn among(&mut self, entries: Vec<ReadEntry>) -> Result<(), TopicError> {
        let formats = self.context.formats.clone();
        let mut goal = self.goal;
        let find = async move {
            entries.iter().for_each(|entry| goal.offer_entry(&formats, entry));
            goal
        };
        self.goal = self.context.background.run(find).await.map_err(|_| TopicError::NotReady)?;
        Ok(())
    }
}
