//! The messages that are delayed or were delivered at least once, indexed by deadline.

use crate::types::{Changes, NEVER, PAGE_INDEXES, Record, State};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// The lane and the size with which a message returns to the backlog.
pub(crate) type Rank = (u8, u32);

#[derive(Clone, Copy)]
pub(crate) struct Tracked {
    pub(crate) record: Record,
    pub(crate) holder: u64,
    pub(crate) delivered_ms: u64,
    /// `None` for a restored record whose message is not inserted yet.
    pub(crate) rank: Option<Rank>,
}

impl Tracked {
    pub(crate) fn with(self, state: State) -> Self {
        Self { record: Record { state, ..self.record }, ..self }
    }

    /// Whether it waits for its first delivery.
    pub(crate) fn is_delayed(&self) -> bool {
        self.record.attempts == 0 && matches!(self.record.state, State::Deferred(_))
    }

    pub(crate) fn is_held(&self) -> bool {
        matches!(self.record.state, State::Held(_))
    }
}

#[derive(Default)]
pub(crate) struct Attempts {
    pub(crate) all: BTreeMap<u64, Tracked>,
    /// The number of timers by time and page. Messages that are delivered together thus share a key.
    timers: BTreeMap<(u64, u64), u16>,
    pub(crate) held: u64,
    pub(crate) deferred: u64,
    pub(crate) uninserted: u64,
}

impl Attempts {
    /// Replaces or removes the state of a message.
    pub(crate) fn set(&mut self, index: u64, new: Option<Tracked>, changes: &mut Changes) {
        let old = match new {
            Some(new) => self.all.insert(index, new),
            None => self.all.remove(&index),
        };
        if old.map(|it| it.record) != new.map(|it| it.record) {
            changes.pages.insert(index / PAGE_INDEXES);
        }
        if let Some(at) = old.and_then(|old| self.count(&old, -1))
            && let Entry::Occupied(mut count) = self.timers.entry((at, index / PAGE_INDEXES))
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        if let Some(at) = new.and_then(|new| self.count(&new, 1)) {
            *self.timers.entry((at, index / PAGE_INDEXES)).or_default() += 1;
        }
    }

    /// The earliest deadline or time of a retry.
    pub(crate) fn next_timer(&self) -> u64 {
        self.timers.keys().next().map_or(NEVER, |(at, _)| *at)
    }

    /// Some of the messages whose timer is due, if there are any.
    pub(crate) fn due(&self, now_ms: u64) -> Option<Vec<(u64, Tracked)>> {
        let (_, page) = self.timers.keys().next().filter(|(at, _)| *at <= now_ms)?;
        let all = self.all.range(page * PAGE_INDEXES..=page * PAGE_INDEXES + (PAGE_INDEXES - 1));
        let due = all.filter(
            |(_, it)| matches!(it.record.state, State::Held(at) | State::Deferred(at) if at <= now_ms),
        );
        Some(due.map(|(index, it)| (*index, *it)).collect())
    }

    /// Returns the message's timer.
    fn count(&mut self, it: &Tracked, step: i64) -> Option<u64> {
        if it.rank.is_none() {
            self.uninserted = self.uninserted.wrapping_add_signed(step);
        }
        let (count, at) = match it.record.state {
            State::Held(at) => (&mut self.held, at),
            State::Deferred(at) => (&mut self.deferred, at),
            State::Ready | State::Dying(_) => return None,
        };
        *count = count.wrapping_add_signed(step);
        (at != NEVER).then_some(at)
    }

    /// The number of a message's next delivery.
    pub(crate) fn next(&self, index: u64) -> u32 {
        self.all.get(&index).map_or(1, |it| it.record.attempts.saturating_add(1))
    }

    /// Whether only its key can keep a message from being delivered.
    pub(crate) fn is_ready(&self, index: u64) -> bool {
        self.all.get(&index).is_none_or(|it| it.record.state == State::Ready)
    }
}
