//! Keeps a topic's idempotent producers, record times and first index durable: snapshots in the cursor log, and
//! recovery from the latest snapshot and the entries after it. Those entries are not trimmed.
//!
//! The first snapshot is durable before the first batch is appended, so other topics have nothing to recover.

use crate::state::TopicState;
use crate::state::batch_index::{BatchIndex, Phase, Snapshot, VERSION};
use crate::state::record_times::RecordTimes;
use bytes::Bytes;
use geminga_bookie_client::rpc::ReadClass;
use geminga_broker_rules::format::BatchSequence;
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::cursor::{AttachmentKey, CursorLog};
use geminga_broker_storage::managed_ledger::{ReadEntry, ReadError, ReadLimit, ReadOutcome};
use geminga_common::ids::{EntryId, LedgerId, Position};
use geminga_common::metadata::cluster_level::Level;
use geminga_offload::format::derived::LedgerState;
use prost::Message as _;

/// A snapshot is written after this many entries or bytes, which bounds the reading at the next load.
const SNAPSHOT_AFTER: (u64, u64) = (20_000, 32 << 20);
const SNAPSHOT_INTERVAL_MS: u64 = 30_000;
/// The time before a failed recovery is repeated.
const RETRY_MS: u64 = 1000;
const RECOVERY_READ: ReadLimit = ReadLimit { entries: 10_000, bytes: 4 << 20 };

/// The attachments of the index of a rebuilt topic that ends at `end`; none if it has neither record times nor
/// deleted messages.
pub(crate) fn rebuilt(
    ledgers: &[LedgerState],
    (first_index, truncated): (u64, Position),
    end: Position,
) -> Vec<(AttachmentKey, Bytes)> {
    let ledgers = &ledgers[ledgers.iter().take_while(|it| it.derived.record_times.is_empty()).count()..];
    if ledgers.is_empty() && first_index == 0 {
        return Vec::new();
    }
    let mut times = RecordTimes::default();
    for it in ledgers {
        times.import(LedgerId(it.ledger), &it.derived.record_times, it.first_ms..=it.last_ms, it.bytes);
    }
    let since = ledgers.first().map_or(end, |it| Position::new(LedgerId(it.ledger), EntryId(0)));
    let positions = [end, since, truncated].iter().flat_map(|at| [at.ledger.0, at.entry.0]).collect();
    let snapshot =
        Snapshot { version: VERSION, positions, first_index, has_forgotten: true, ..Snapshot::default() };
    let mut changes = times.take_changes(LedgerId(0));
    changes.retain(|(_, value)| !value.is_empty());
    changes.push((AttachmentKey::BatchIndex, snapshot.encode_to_vec().into()));
    changes
}

/// Creates the topic's index if it has none.
pub(crate) fn create(topic: &mut TopicState, cursors: CursorLog) {
    topic.batches.get_or_insert_with(|| BatchIndex::new(cursors, Phase::Starting, topic.log.end()));
}

/// Replies once the index, if there is one, is complete and would survive a crash.
pub(crate) fn when_ready(topic: &mut TopicState, reply: Reply<()>) {
    match topic.batches.as_mut().filter(|index| index.phase != Phase::Ready) {
        Some(index) => index.waiting.push(reply),
        None => reply.send(Ok(())),
    }
}

/// When [`maintain`] has work to do, in milliseconds since 1970.
pub(crate) fn wake_ms(topic: &TopicState) -> Option<u64> {
    let index = topic.batches.as_ref().filter(|index| index.working == 0)?;
    let log = &topic.log;
    let from = index.applied;
    let end = log.end();
    match index.phase {
        Phase::Recovering | Phase::Starting => Some(index.attempt_ms + RETRY_MS),
        Phase::Ready if from == end => None,
        // The snapshot may keep a closed ledger from being trimmed.
        Phase::Ready if from.ledger != end.ledger || !log.has_open_ledger() => Some(0),
        Phase::Ready if end.entry.0 >= from.entry.0 + SNAPSHOT_AFTER.0 => Some(0),
        Phase::Ready if log.size_between(from, end) >= SNAPSHOT_AFTER.1 => Some(0),
        Phase::Ready => Some(index.attempt_ms + SNAPSHOT_INTERVAL_MS),
    }
}

/// Continues the recovery, or starts a snapshot, if that is due.
pub(crate) fn maintain(topic: &mut TopicState) {
    if topic.closing || wake_ms(topic).is_none_or(|at_ms| at_ms > topic.wall_ms()) {
        return;
    }
    let Some(index) = topic.batches.as_mut().filter(|index| index.phase == Phase::Recovering) else {
        return save(topic, None);
    };
    index.working += 1;
    match topic.log.read(index.applied, RECOVERY_READ, ReadClass::CatchUp) {
        // Applying cached entries at once lets the recovery catch up with other protocols' producers.
        ReadOutcome::Ready(entries) => replay(topic, Ok(entries)),
        outcome => {
            let resume = topic.resume.clone();
            topic.after_read(outcome, move |read| resume.run(|(), topic| replay(topic, read)));
        }
    }
}

fn replay(topic: &mut TopicState, read: Result<Vec<ReadEntry>, ReadError>) {
    let Some(index) = &mut topic.batches else { return };
    let formats = &topic.context.formats;
    let log = &topic.log;
    index.working -= 1;
    match read {
        Ok(entries) => {
            for read in entries {
                let at = read.position;
                let header = &read.entry.header;
                let time_ms = formats.highest_time(&read);
                index.times.add(at, time_ms..=time_ms, |from| log.size_between(from, at));
                // A copy from another cluster is not part of any sequence here.
                let is_original = |_: &_| formats.source(header.kind, &read.entry.payload).is_none();
                let native = || BatchSequence::of_native(formats.origin(&read)?).filter(is_original);
                if let Some(batch) = formats.sequence(&read).or_else(native) {
                    index.producers.replay(batch, header.messages, header.first_index.0, header.timestamp_ms);
                }
                index.applied = read.after();
            }
        }
        Err(ReadError::Trimmed(first)) => index.applied = first.max(index.applied),
        Err(ReadError::Lost(first, last)) => index.applied = Position::new(first.ledger, last.next()),
        Err(error) => {
            tracing::warn!(topic = %topic.name, %error, "cannot recover the idempotent producers; they are refused until this read succeeds");
            index.attempt_ms = topic.context.clock.wall_ms();
            return index.release(&Err(TopicError::read(&error)));
        }
    }
    if log.clamp(index.applied) >= log.end() {
        // From now on, `applied` is the position of the latest snapshot.
        index.phase = Phase::Ready;
        index.applied = index.hold;
        index.release(&Ok(()));
    }
}

/// Queues a last snapshot, so that the next load has nothing to read.
pub(crate) fn unload(topic: &mut TopicState) {
    if topic.batches.as_ref().is_some_and(|it| it.phase == Phase::Ready && it.applied != topic.log.end()) {
        save(topic, None);
    }
}

/// Raises the first index, and replies when that is durable. The index must be ready.
pub(crate) fn truncate(topic: &mut TopicState, to: (u64, Position), reply: Reply<()>) {
    if topic.compaction_hold().is_some() && topic.policies.view_retention().is_none() {
        return reply
            .send(Err(TopicError::NotAllowed("records of a compacted topic cannot be deleted".into())));
    }
    if let Some(index) = topic.batches.as_mut().filter(|_| !topic.closing) {
        index.truncating = index.truncating.max(to);
        save(topic, Some(reply));
    }
}

/// Keeps the entries from a position on, and replies when they would be kept after a crash. The index must be ready.
pub(crate) fn pin(topic: &mut TopicState, at: Position, reply: Reply<()>) {
    let Some(index) = topic.batches.as_mut().filter(|_| !topic.closing) else { return };
    topic.trim_due = true;
    match index.pinned.replace(at) {
        Some(old) if old <= at => reply.send(Ok(())),
        _ => save(topic, Some(reply)),
    }
}

fn save(topic: &mut TopicState, reply: Option<Reply<()>>) {
    let end = topic.log.end();
    let now_ms = topic.wall_ms();
    let resume = topic.resume.clone();
    let is_level_9 = topic.context.level.allows(Level::SAFE_DEFAULTS);
    let end_index = topic.log.ledgers().filter(|_| is_level_9).map_or(0, |log| log.stored_indexes().end);
    let Some(index) = &mut topic.batches else { return };
    let producers = index.producers.snapshot(now_ms, is_level_9);
    index.applied = end;
    index.attempt_ms = now_ms;
    index.working += 1;
    let truncated = index.truncating;
    let snapshot = Snapshot {
        version: VERSION,
        positions: [end, index.since, truncated.1]
            .iter()
            .chain(&index.pinned)
            .flat_map(|at| [at.ledger.0, at.entry.0])
            .collect(),
        first_index: truncated.0,
        producers: producers.unpaged,
        has_forgotten: index.producers.has_forgotten,
        end_index,
    };
    // The snapshot comes last, because a crash may keep only the first changes.
    let mut changes = index.times.take_changes(topic.log.first_position().ledger);
    changes.extend(producers.pages);
    changes.push((AttachmentKey::BatchIndex, snapshot.encode_to_vec().into()));
    let done = move |result: Result<(), _>| {
        resume.try_run(move |(), topic| {
            result.map_err(|error| TopicError::storage(&error))?;
            if let Some(index) = &mut topic.batches {
                index.hold = end;
                index.truncated = truncated;
                index.phase = Phase::Ready;
                index.working -= 1;
                topic.trim_due = true;
                index.waiting.extend(reply);
                index.release(&Ok(()));
            }
            Ok(())
        });
    };
    index.cursors.attach_all(topic.log.topic_id(), changes, Box::new(done));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::idempotent_producers::Producers;
    use geminga_broker_rules::format::BatchSequence;

    #[test]
    fn the_format_matches_its_golden_bytes() {
        let mut producers = Producers::default();
        producers.store(BatchSequence { producer: 7, epoch: 1, first: 2 }, 3, 4, 5);
        let positions = vec![1, 2, 3, 4, 5, 6];
        let producers = producers.snapshot(5, true).unpaged;
        let snapshot = Snapshot {
            version: VERSION,
            positions,
            first_index: 9,
            producers,
            has_forgotten: true,
            end_index: 0,
        };
        let golden = [
            8, 1, 18, 6, 1, 2, 3, 4, 5, 6, 24, 9, 34, 14, 8, 7, 16, 1, 24, 5, 34, 6, 8, 2, 16, 3, 24, 4, 40,
            1,
        ];
        assert_eq!(snapshot.encode_to_vec(), golden);
    }
}
