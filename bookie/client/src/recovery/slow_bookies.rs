//! Decides how long a recovery waits for the last responses to its fence.
//!
//! Going on without a bookie costs a repair. When a broker takes over thousands of ledgers, healthy bookies
//! answer late, so a recovery waits as long as the bookie answers other fences. All recoveries of a process
//! share what they know, so a bookie that hangs delays only the first of them.

use super::Timing;
use geminga_common::ids::BookieId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::time::Instant;

/// A bookie counts as hanging after this many times [`Timing::slow_bookie_wait`] without any response.
const SILENT_WAITS: u32 = 5;

/// A period in which a bookie has answered no fence.
#[derive(Clone, Copy)]
struct Silence {
    since: Instant,
    last_checked: Instant,
}

/// The bookies that have unanswered fences.
#[derive(Default)]
pub(crate) struct Silences(Mutex<BTreeMap<BookieId, Silence>>);

impl Silences {
    /// Whether recent fences have shown that `bookie` hangs or is down.
    pub(super) fn is_hanging(&self, bookie: &BookieId, timing: &Timing, now: Instant) -> bool {
        self.0.lock().get(bookie).is_some_and(|silence| {
            let has_waited = silence.last_checked >= silence.since + timing.slow_bookie_wait * SILENT_WAITS;
            has_waited && now <= silence.last_checked + timing.deadline
        })
    }

    /// Records that a fence to `bookie` is unanswered, and returns whether the bookie counts as hanging.
    fn hangs(&self, bookie: &BookieId, timing: &Timing, now: Instant) -> bool {
        let mut all = self.0.lock();
        let new = Silence { since: now, last_checked: now };
        let silence = all.entry(bookie.clone()).or_insert(new);
        // No recovery has waited for the bookie for a long time, so it may have been fine since.
        if now > silence.last_checked + timing.deadline {
            *silence = new;
        }
        silence.last_checked = now;
        now >= silence.since + timing.slow_bookie_wait * SILENT_WAITS
    }
}

/// One recovery attempt's wait for its fences.
pub(super) struct FenceWait<'a> {
    silences: &'a Silences,
    timing: &'a Timing,
    /// The bookies that have not answered, by slot.
    unanswered: BTreeMap<u32, BookieId>,
    begun: Instant,
    /// When to call [`Self::extend`].
    pub(super) until: Instant,
}

impl<'a> FenceWait<'a> {
    pub(super) fn new(silences: &'a Silences, timing: &'a Timing, now: Instant) -> Self {
        Self {
            silences,
            timing,
            unanswered: BTreeMap::new(),
            begun: now,
            until: now + timing.slow_bookie_wait,
        }
    }

    pub(super) fn sent(&mut self, slot: u32, bookie: &BookieId) {
        self.silences.hangs(bookie, self.timing, self.begun);
        self.unanswered.insert(slot, bookie.clone());
    }

    /// Ends the wait for one slot. `fenced` is false if the call failed.
    pub(super) fn ended(&mut self, slot: u32, fenced: bool) {
        if let Some(bookie) = self.unanswered.remove(&slot).filter(|_| fenced) {
            self.silences.0.lock().remove(&bookie);
        }
    }

    /// Moves [`Self::until`] on and returns true if the wait should continue. It leaves half of the attempt's
    /// time for the remaining steps.
    pub(super) fn extend(&mut self, now: Instant) -> bool {
        let step = self.timing.slow_bookie_wait / 3;
        // If the timer is late, this process was stalled, and responses may be waiting in the socket.
        let stalled = now > self.until + step;
        let may_answer = |bookie| !self.silences.hangs(bookie, self.timing, now) || stalled;
        let extend = now < self.begun + self.timing.deadline / 2 && self.unanswered.values().any(may_answer);
        self.until = now + step;
        extend
    }
}
