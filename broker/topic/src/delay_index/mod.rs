//! The delay index: a topic's delayed entries by delivery time, stored so that subscriptions need neither
//! read them nor hold them in memory before they are due.
//!
//! New entries collect in a buffer. A full buffer is sorted and written as a *run*, and runs of similar size
//! are merged, so that there are only a few.
//!
//! The index is only an optimisation. A subscription reads every entry that no run lists, delays it in memory
//! and adds it to the buffer. Losing the buffer or a run therefore costs time, but no message.

mod jobs;

pub(crate) use jobs::RunScan;

use super::state::TopicState;
use crate::state::delay_index::{DelayIndex, GRACE_MS, Run};
use geminga_broker_rules::TopicError;
use geminga_broker_storage::delay_run::{Delayed, RunIndex};
use geminga_broker_storage::managed_ledger::side::{FinishedSide, Purpose, SideChange, SideError};
use geminga_common::ids::LedgerId;
use std::sync::Arc;

/// This many runs of similar size are merged into one.
const MERGE_WIDTH: usize = 8;
/// The most runs of a topic. Merging keeps their number far below.
const RUNS_MAX: usize = 48;
/// The buffer may reach this multiple of its size while no run can be written.
const OVERFLOW: usize = 8;
/// Entries that are due within this time are not worth writing, in milliseconds.
const SOON_MS: u64 = 2000;
/// The time before a failed write is repeated, in milliseconds.
const RETRY_MS: u64 = 10_000;

type Written = Result<(FinishedSide, RunIndex), SideError>;

/// Adds an entry that the index does not contain.
pub(crate) fn insert(topic: &mut TopicState, entry: Delayed) {
    let has_room = topic.delay_index.buffer.len() < OVERFLOW * topic.context.config.delay_buffer_entries;
    if has_room && topic.stores_state() {
        topic.delay_index.buffered.insert(entry.position);
        topic.delay_index.buffer.push(entry);
        if topic.delay_index.buffer.len() == topic.context.config.delay_buffer_entries {
            topic.resume.run(|(), topic| maintain(topic));
        }
    }
}

/// Starts to open the runs of a topic that was just loaded.
pub(crate) fn load(topic: &mut TopicState) {
    let Some(ledgers) = topic.log.ledgers() else { return };
    let stored = ledgers.side_ledgers().iter().filter(|side| side.purpose == Purpose::DelayRun);
    let readers: Vec<_> =
        stored.filter_map(|side| Some((side.ledger.id, ledgers.side_reader(side.ledger.id)?))).collect();
    if readers.is_empty() {
        return;
    }
    let resume = topic.resume.clone();
    topic.delay_index.loading =
        Some(topic.spawn_guarded(format!("delay index of {}", topic.name), async move {
            let opened = jobs::open(readers).await;
            resume.run(|(), topic| {
                for (id, index) in opened {
                    match index {
                        Ok(index) => topic.delay_index.runs.push(Arc::new(Run { id, index })),
                        Err(error) => discard(topic, id, &error),
                    }
                }
                topic.delay_index.version += 1;
                topic.delay_index.loading = None;
            });
        }));
}

/// Gives up a run that cannot be read. Subscriptions then read its entries from the log.
pub(crate) fn discard(topic: &mut TopicState, id: LedgerId, error: &SideError) {
    if topic.side_reader(id).is_some() {
        tracing::warn!(topic = %topic.name, ledger = %id, %error, "a part of the delay index cannot be read; it is rebuilt from the log");
        delete(topic, vec![id]);
    }
}

/// If the transaction fails, the next load of the topic finds these runs again.
fn delete(topic: &mut TopicState, remove: Vec<LedgerId>) {
    topic.delay_index.runs.retain(|run| !remove.contains(&run.id));
    topic.delay_index.version += 1;
    topic.change_side(SideChange { add: None, remove, objects: None }, |_, _| {});
}

/// Deletes, writes and merges runs as needed. The topic's task calls this whenever it wakes.
pub(crate) fn maintain(topic: &mut TopicState) {
    let index = &topic.delay_index;
    if (index.buffer.is_empty() && index.runs.is_empty() && index.retry_ms == 0) || topic.closing {
        return;
    }
    let now_ms = topic.wall_ms();
    let first = topic.log.first_position();
    let is_obsolete = |run: &&Arc<Run>| {
        run.index.last_due_ms.saturating_add(GRACE_MS) <= now_ms || run.index.positions.last() < Some(first)
    };
    let obsolete: Vec<_> = index.runs.iter().filter(is_obsolete).map(|run| run.id).collect();
    if !obsolete.is_empty() {
        delete(topic, obsolete);
    }
    let index = &mut topic.delay_index;
    if now_ms < index.retry_ms || index.is_loading() {
        return;
    }
    index.retry_ms = 0;
    let is_wanted = move |entry: &Delayed| entry.due_ms > now_ms + SOON_MS && entry.position >= first;
    if index.flushing.is_none() && index.buffer.len() >= topic.context.config.delay_buffer_entries {
        flush(topic, is_wanted);
    }
    if topic.delay_index.merging.is_none() && topic.delay_index.runs.len() >= MERGE_WIDTH {
        merge(topic, is_wanted);
    }
}

fn flush(topic: &mut TopicState, is_wanted: impl Fn(&Delayed) -> bool) {
    let Some(ledgers) = topic.side_factory().filter(|_| topic.delay_index.runs.len() < RUNS_MAX) else {
        return;
    };
    let index = &mut topic.delay_index;
    for dropped in index.buffer.extract_if(.., |entry| !is_wanted(entry)) {
        index.buffered.remove(dropped.position);
    }
    if 2 * index.buffer.len() < topic.context.config.delay_buffer_entries {
        return;
    }
    let mut entries = std::mem::take(&mut index.buffer);
    let resume = topic.resume.clone();
    topic.delay_index.flushing =
        Some(topic.spawn_guarded(format!("delay index of {}", topic.name), async move {
            let written = jobs::write(&ledgers, &mut entries).await;
            resume.run(|(), topic| {
                commit(topic, written, Vec::new(), |index, is_stored| {
                    index.flushing = None;
                    if !is_stored {
                        index.buffer.extend(entries);
                    }
                });
            });
        }));
}

fn merge(topic: &mut TopicState, is_wanted: impl Fn(&Delayed) -> bool + Send + 'static) {
    let smallest = (topic.context.config.delay_buffer_entries as u64 / 2).max(1);
    let class = |run: &Run| (run.index.positions.len() / smallest).max(1).ilog(MERGE_WIDTH as u64);
    let runs = &topic.delay_index.runs;
    let similar = |to: u32| runs.iter().filter(move |run| class(run) == to);
    let Some(sample) = runs.iter().find(|run| similar(class(run)).count() >= MERGE_WIDTH) else { return };
    let inputs: Vec<_> = similar(class(sample)).cloned().collect();
    let remove = inputs.iter().map(|run| run.id).collect();
    let inputs: Option<Vec<_>> =
        inputs.into_iter().map(|run| Some((topic.side_reader(run.id)?, run))).collect();
    let Some((inputs, ledgers)) = inputs.zip(topic.side_factory()) else { return };
    let resume = topic.resume.clone();
    topic.delay_index.merging =
        Some(topic.spawn_guarded(format!("delay index of {}", topic.name), async move {
            let written = jobs::merge(&ledgers, inputs, is_wanted).await;
            resume.run(|(), topic| commit(topic, written, remove, |index, _| index.merging = None));
        }));
}

/// Replaces the runs in `remove` by the one that was written, and then calls `done` with the outcome.
fn commit(
    topic: &mut TopicState,
    written: Written,
    remove: Vec<LedgerId>,
    done: impl FnOnce(&mut DelayIndex, bool) + Send + 'static,
) {
    let failed = |topic: &mut TopicState, error: TopicError| {
        tracing::debug!(topic = %topic.name, %error, "cannot write to the delay index; retrying later");
        topic.delay_index.retry_ms = topic.wall_ms() + RETRY_MS;
    };
    let (ledger, run) = match written {
        Ok(written) => written,
        Err(error) => {
            failed(topic, TopicError::storage(&error));
            return done(&mut topic.delay_index, false);
        }
    };
    let run = Run { id: ledger.id(), index: run };
    topic.change_side(
        SideChange { add: Some(ledger), remove: remove.clone(), objects: None },
        move |topic, result| {
            done(&mut topic.delay_index, result.is_ok());
            if let Err(error) = result {
                return failed(topic, error);
            }
            let index = &mut topic.delay_index;
            index.buffered.subtract(&run.index.positions);
            index.runs.retain(|run| !remove.contains(&run.id));
            index.runs.push(Arc::new(run));
            index.version += 1;
        },
    );
}
