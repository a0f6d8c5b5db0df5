//! The messages of a shared subscription that wait for their delivery time. Only their positions stay in memory.
//!
//! They are stored as part of the backlog, and return to it when they are due or the last member leaves.

use super::backlog::{Backlog, Loaded, Position};
use roaring::RoaringTreemap;
use std::collections::BTreeSet;

/// While this many wait, the group stops at the next delayed message.
pub(super) const DELAYED_MAX: usize = 10_000;
/// Times are rounded up to a multiple of this, so that messages share their second read.
const RESOLUTION_MS: u64 = 100;

#[derive(Default)]
pub(super) struct Delayed {
    waiting: BTreeSet<(u64, Position)>,
    /// The time of the last [`Self::release`]. A message that has become due since then waits for the next one.
    now_ms: u64,
    /// The time of the message at which the group has stopped, because too many wait.
    blocked_until_ms: Option<u64>,
}

impl Delayed {
    /// Takes the backlog's next message that is due, and holds back those before it.
    pub(super) fn pop_due(&mut self, backlog: &mut Backlog) -> Option<Loaded> {
        self.blocked_until_ms = None;
        loop {
            let at_ms = backlog.front()?.stored.message.deliver_at_ms;
            if at_ms <= self.now_ms {
                return backlog.pop();
            }
            if self.waiting.len() >= DELAYED_MAX {
                self.blocked_until_ms = Some(at_ms);
                return None;
            }
            let rounded_ms = at_ms.checked_next_multiple_of(RESOLUTION_MS).unwrap_or(at_ms);
            self.waiting.insert((rounded_ms, backlog.pop()?.position()));
        }
    }

    /// Returns the messages that are due to the backlog, and whether the group can deliver more.
    pub(super) fn release(&mut self, backlog: &mut Backlog, now_ms: u64) -> bool {
        self.now_ms = now_ms;
        let is_unblocked = self.blocked_until_ms.take_if(|at_ms| *at_ms <= now_ms).is_some();
        if self.next_ms().is_none_or(|at_ms| at_ms > now_ms) {
            return is_unblocked;
        }
        // The loaded messages go first. Near the limit, one of them could stop the group before the due ones.
        if self.waiting.len() > DELAYED_MAX / 2 {
            backlog.unload();
        }
        let due = self.waiting.extract_if(..=(now_ms, (u32::MAX, u64::MAX)), |_| true);
        due.for_each(|(_, position)| backlog.requeue(position));
        true
    }

    pub(super) fn release_all(&mut self, backlog: &mut Backlog) {
        std::mem::take(&mut self.waiting).into_iter().for_each(|(_, position)| backlog.requeue(position));
    }

    /// When [`Self::release`] next has work.
    pub(super) fn next_ms(&self) -> Option<u64> {
        self.waiting.first().map(|(at_ms, _)| *at_ms).into_iter().chain(self.blocked_until_ms).min()
    }

    pub(super) fn positions(&self) -> impl Iterator<Item = Position> {
        self.waiting.iter().map(|(_, position)| *position)
    }

    /// Like [`Backlog::drop_below`].
    pub(super) fn drop_below(&mut self, (number, floor): Position, parked: &RoaringTreemap) -> bool {
        let before = self.waiting.len();
        self.waiting.retain(|&(_, (partition, index))| {
            partition != number || index >= floor || parked.contains(index)
        });
        self.waiting.len() < before
    }
}
