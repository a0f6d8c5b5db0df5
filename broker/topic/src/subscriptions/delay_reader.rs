//! A subscription's place in the topic's delay index.
//!
//! Forward reads skip the entries that the index lists. When such an entry falls due, it goes to the
//! dispatcher if the read position has passed it. Otherwise it is no longer skipped, and so keeps its place in
//! the order of the log. If a run disappears, the subscription rewinds to the first entry that it skipped.
//!
//! None of this may happen while a read is in flight, because that read has already chosen what to skip.

use super::subscription::Subscription;
use super::subscription::delay_reader::{DelayReader, RunCursor};
use super::table::Subscriptions;
use crate::delay_index;
use crate::state::TopicState;
use crate::state::continuation::Resume;
use crate::state::delay_index::Run;
use geminga_broker_dispatch::SubscriptionType;
use geminga_broker_storage::cursor::{self, AckState, Holes, Log};
use geminga_broker_storage::delay_run::Delayed;
use geminga_common::ids::Position;
use std::collections::VecDeque;
use std::sync::Arc;

/// Due entries stay in the index while the dispatcher has this many that wait to be sent.
const WAITING_MAX: u64 = 10_000;

/// The first consecutive entries in `range` that are neither acknowledged nor `skipped`.
pub(super) fn next_run(
    acks: &AckState,
    skipped: &Holes,
    range: std::ops::Range<Position>,
    entries_max: u64,
    log: &impl Log,
) -> Option<cursor::Run> {
    let mut from = range.start;
    loop {
        let run = acks.next_unacked_run(from, range.end, entries_max, log)?;
        match skipped.next_in_ledger(run.first).map(|next| next.0 - run.first.entry.0) {
            None => return Some(run),
            Some(0) => from = Position::new(run.first.ledger, skipped.run_end(run.first)),
            Some(entries) => return Some(cursor::Run { entries: entries.min(run.entries), ..run }),
        }
    }
}

/// Passes the entries that are due to the dispatcher. Returns `false` if dispatch must wait for the index to be read.
pub(super) fn advance(
    sub: &mut Subscription,
    topic: &mut TopicState,
    resume: &Resume<Subscriptions>,
) -> bool {
    let delays = matches!(sub.kind, SubscriptionType::Shared | SubscriptionType::KeyShared)
        && topic.policies.dispatch.delayed_delivery;
    if delays && topic.delay_index.is_loading() {
        return false;
    }
    let (version, runs) =
        if delays { (topic.delay_index.version(), topic.delay_index.runs()) } else { (0, &[][..]) };
    if version != sub.delays.version {
        sub.delays.version = version;
        follow(sub, runs);
    }
    if sub.delays.runs.is_empty() {
        return true;
    }
    release_due(sub, topic.wall_ms());
    for cursor in sub.delays.runs.iter_mut().filter(|cursor| cursor.needs_block() && !cursor.is_loading) {
        cursor.is_loading = true;
        let name = sub.name.clone();
        let incarnation = sub.incarnation;
        let run = cursor.run.clone();
        let block = cursor.next_block;
        let resume = resume.clone();
        let Some(ledger) = topic.side_reader(run.id) else { continue };
        topic.spawn(format!("delay index of {}", topic.name), async move {
            let read = run.read(&ledger, block).await;
            resume.run(move |subs, topic| match read {
                Ok(entries) => {
                    let cursors =
                        subs.get_same(&name, incarnation).into_iter().flat_map(|sub| &mut sub.delays.runs);
                    if let Some(cursor) =
                        cursors.into_iter().find(|it| it.run.id == run.id && it.next_block == block)
                    {
                        cursor.entries = entries.into();
                        cursor.next_block = block + 1;
                        cursor.is_loading = false;
                    }
                }
                Err(error) => delay_index::discard(topic, run.id, &error),
            });
        });
    }
    !sub.delays.runs.iter().any(RunCursor::needs_block)
}

/// Makes `runs` the runs that the subscription reads.
fn follow(sub: &mut Subscription, runs: &[Arc<Run>]) {
    let Subscription { delays, acks, dispatcher, .. } = sub;
    delays.runs.retain(|cursor| runs.iter().any(|run| run.id == cursor.run.id));
    delays.skipped.remove_below(acks.floor());
    let mut unlisted = delays.skipped.clone();
    unlisted.subtract(&acks.acked().holes);
    for run in runs {
        unlisted.subtract(&run.index.positions);
        if !delays.runs.iter().any(|cursor| cursor.run.id == run.id) {
            delays.skipped.merge(&run.index.positions);
            dispatcher.forget_delayed(|position| run.index.positions.contains(position));
            delays.runs.push(RunCursor {
                run: run.clone(),
                next_block: 0,
                entries: VecDeque::new(),
                is_loading: false,
            });
        }
    }
    if let Some(first) = unlisted.first().filter(|first| *first < dispatcher.read_position()) {
        dispatcher.rewind(first);
    }
    if runs.is_empty() {
        delays.skipped = Holes::default();
        delays.wake_ms = None;
    } else {
        delays.skipped.subtract(&unlisted);
        delays.skipped.merge(&acks.acked().holes);
    }
}

fn release_due(sub: &mut Subscription, now_ms: u64) {
    let Subscription { delays: DelayReader { runs, skipped, wake_ms, .. }, acks, dispatcher, .. } = sub;
    let read_position = dispatcher.read_position();
    // Drops due entries from the front until one must go to the dispatcher.
    let drop_others = |cursor: &mut RunCursor, skipped: &mut Holes| {
        while let Some(&Delayed { position, .. }) =
            cursor.entries.front().filter(|entry| entry.due_ms <= now_ms)
        {
            if !acks.is_acked(position) {
                if position < read_position && skipped.contains(position) {
                    return;
                }
                skipped.remove(position);
            }
            cursor.entries.pop_front();
        }
    };
    runs.iter_mut().for_each(|cursor| drop_others(cursor, skipped));
    *wake_ms = None;
    for _ in dispatcher.replay_entries()..WAITING_MAX {
        let heads = runs.iter_mut().filter_map(|cursor| Some((*cursor.entries.front()?, cursor)));
        let Some((entry, cursor)) = heads.min_by_key(|(entry, _)| *entry) else { return };
        if entry.due_ms > now_ms {
            *wake_ms = Some(entry.due_ms);
            return;
        }
        skipped.remove(entry.position);
        dispatcher.schedule(entry.due_ms, entry.position, entry.key_hash);
        drop_others(cursor, skipped);
    }
    // The dispatcher is full. Entries that are not due yet must still wake it, because their keys may be free.
    *wake_ms =
        runs.iter().filter_map(|cursor| Some(cursor.entries.front()?.due_ms)).filter(|at| *at > now_ms).min();
}
