//! Moves the messages of offline queues from the log to the shard's own topic, and keeps that topic small.

use super::coordinator::Coordinator;
use crate::log::{Log, LogError};
use crate::state::SegmentBuilder;
use crate::state::moving::{self, Needs};

/// The most indexes that are searched for a committed message.
const SEARCHED_MAX: u64 = 1024;

/// `below` are committed messages, as for parking. `limit` is the namespace's limit in bytes.
pub(super) async fn run(shard: &Coordinator, log: &Log, below: &[u64], limit: u64) -> Result<(), LogError> {
    if shard.with(|state| moving::is_due(state)) {
        for (partition, &latest) in (0..).zip(below) {
            move_partition(shard, log, partition, latest).await?;
        }
    }
    if shard.with(|state| moving::needs_compaction(state, limit)) {
        for partition in 0..log.partitions() {
            compact(shard, log, partition).await?;
        }
        shard.with_log(log, moving::finish_compaction)?;
    }
    release(shard).await
}

async fn move_partition(shard: &Coordinator, log: &Log, partition: u32, latest: u64) -> Result<(), LogError> {
    let until =
        match shard.with(|state| moving::first_in_use(state, partition)).filter(|first| *first < latest) {
            Some(first) => {
                let indexes = Vec::from_iter(first..latest.min(first + SEARCHED_MAX));
                let Some(next) = log.fetch(partition, &indexes).await?.messages.first().cloned() else {
                    return Ok(());
                };
                next.index
            }
            None => latest,
        };
    let (mut from, needs) = shard.with_log(log, |state| moving::begin(state, (partition, until)))?;
    if needs.candidates(from..until).is_empty() {
        return Ok(());
    }
    let writer = shard.segments.writer().await?;
    let mut segment = SegmentBuilder::default();
    while let indexes = needs.candidates(from..until)
        && let Some(&first) = indexes.first()
    {
        let batch = log.fetch(partition, &indexes).await?;
        for stored in batch.messages.iter().filter(|stored| needs.contains(stored)) {
            if segment.is_complete() {
                let row = writer.write(std::mem::take(&mut segment).finish()).await?;
                let is_full = shard.with_log(log, |state| {
                    moving::advance(state, row, (partition, stored.index));
                    state.parked.segments.is_full()
                });
                if is_full? {
                    return Ok(());
                }
            }
            segment.push(partition, stored);
        }
        from = batch.next.max(first + 1);
    }
    let row = writer.write(segment.finish()).await?;
    shard.with_log(log, |state| moving::advance(state, row, (partition, until)))
}

/// Writes a partition's segments again, with only the messages that are still queued.
async fn compact(shard: &Coordinator, log: &Log, partition: u32) -> Result<(), LogError> {
    let needs = shard.with_log(log, |state| Needs::of(state, partition))?;
    let writer = shard.segments.writer().await?;
    let mut segment = SegmentBuilder::default();
    let mut sources = Vec::new();
    let mut from = 0;
    loop {
        let next = shard.with_log(log, |state| state.parked.segments.at((partition, from)).cloned())?;
        if next.is_none() || segment.is_complete() {
            let row = writer.write(std::mem::take(&mut segment).finish()).await?;
            shard.with_log(log, |state| state.parked.segments.replace(&sources, row, &mut state.changes))?;
            sources.clear();
        }
        let Some(source) = next else { return Ok(()) };
        let messages = shard.segments.read(&source).await?.unwrap_or_default();
        // After a crash during a compaction, a segment can repeat the messages of earlier ones.
        let kept = messages.iter().filter(|stored| stored.index >= from && needs.contains(stored));
        kept.for_each(|stored| segment.push(partition, stored));
        sources.push((partition, source.last));
        from = source.last + 1;
    }
}

/// Lets the shard's topic delete what no segment refers to.
pub(super) async fn release(shard: &Coordinator) -> Result<(), LogError> {
    if !shard.with(|state| std::mem::take(&mut state.parked.segments.has_freed)) {
        return Ok(());
    }
    let released = async {
        let Some(end) = shard.segments.end().await? else { return Ok(()) };
        let first = shard.with(|state| state.parked.segments.first_piece());
        shard.sync().await.map_err(|_| LogError::Unavailable)?;
        // Otherwise a later owner may have written some of the pieces below the end.
        if !shard.shard.confirm_ownership().await {
            return Err(LogError::Unavailable);
        }
        shard.segments.release(first.unwrap_or(end)).await
    };
    released.await.inspect_err(|_| shard.with(|state| state.parked.segments.has_freed = true))
}
