//! Decides when TTL, backlog quotas and retention must act. This is a pure state machine: it gets a view of the topic
//! and returns actions and a time to be called again.
//!
//! The age rules need the time stamp of the oldest unacknowledged entry. Floors normally only rise, so the last time
//! stamp that was read is a lower bound, and gives a deadline that is early but safe. The entry is read again only at
//! that deadline. A consumer that keeps up thus costs one read per TTL, and a topic without a backlog costs nothing.
//!
//! | [`Oldest`] | Meaning | Next state |
//! |---|---|---|
//! | `Unknown` | the topic was just loaded, or an age rule is new | `Empty`, or `Bound` at time 0 |
//! | `Empty` | there was no backlog at this time | `Bound` at this time, or at 0 if the floor went back |
//! | `Bound` | the entry at the floor is from this time or later | exact after a read; at 0 if the floor went back |
//!
//! An expiry starts only after a read has shown that an entry is old, and finds its end by time stamps. At most one read
//! and one search are in progress. Reads are at least a second apart. Expiries are a twentieth of the limit apart (one
//! second to one minute), so that a steady trickle expires in batches.

use crate::policies::{BacklogRules, Exceeded};
use geminga_common::ids::Position;

/// The shortest and the longest pause between two rounds of message expiry, in milliseconds.
const PAUSE_MS: (u64, u64) = (1_000, 60_000);
/// The pause after a failed read of a time stamp or a failed search for expired entries.
const RETRY_MS: u64 = 5_000;

/// The state of the topic that the planner needs to apply TTL, backlog quotas and retention.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct View {
    /// The current time, in milliseconds since 1970.
    pub now_ms: u64,
    /// The smallest floor of a durable subscription with a backlog.
    pub oldest: Option<Position>,
    /// The position after the topic's last entry.
    pub end: Position,
    /// Bytes from the smallest floor of a durable subscription to the end.
    pub backlog_bytes: u64,
    /// When retention allows deleting the next consumed ledger; a past time means now.
    pub trim_at_ms: Option<u64>,
}

/// An action for the caller to carry out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Read the time stamp of this entry, then call [`Planner::time_read`].
    ReadTime(Position),
    /// Acknowledge older entries on every durable subscription, then call [`Planner::expired`].
    Expire {
        /// Entries older than this time expire, in milliseconds since 1970.
        before_ms: u64,
        /// An entry known to be old enough. It expires even if the search for expired entries fails.
        at_least: Option<Position>,
    },
    /// Acknowledge entries on every durable subscription until its backlog has at most this many bytes.
    Shrink(u64),
    /// Close every producer; new ones are refused until [`Planner::exceeded`] is `None` again.
    Block(Exceeded),
    /// Delete consumed ledgers.
    Trim,
}

/// What is known of the oldest unacknowledged entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Oldest {
    Unknown,
    Empty { end: Position, at_ms: u64 },
    Bound { floor: Position, ms: u64, exact: bool },
}

/// The planner's state for one topic. Times are milliseconds since 1970.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Planner {
    oldest: Oldest,
    reading: bool,
    expiring: bool,
    /// Whether the oldest unacknowledged entry's time stamp has just been read, so that it counts as exact.
    fresh: bool,
    /// No entry's time stamp is read before this time.
    read_not_before_ms: u64,
    /// No expiry or backlog eviction starts before this time.
    not_before_ms: u64,
    trim_not_before_ms: u64,
    exceeded: Option<Exceeded>,
    wake_ms: Option<u64>,
}

impl Planner {
    /// A planner that has checked nothing yet.
    pub fn new() -> Self {
        Self {
            oldest: Oldest::Unknown,
            reading: false,
            expiring: false,
            fresh: false,
            read_not_before_ms: 0,
            not_before_ms: 0,
            trim_not_before_ms: 0,
            exceeded: None,
            wake_ms: None,
        }
    }

    /// The quota that blocks producers.
    pub fn exceeded(&self) -> Option<Exceeded> {
        self.exceeded
    }

    /// Whether a read or a search for the age of the backlog is in progress.
    pub fn is_checking_age(&self) -> bool {
        self.reading || self.expiring
    }

    /// When `decide` must be called again even if nothing happens, in milliseconds since 1970.
    pub fn wake_ms(&self) -> Option<u64> {
        self.wake_ms
    }

    /// The time stamp of the oldest unacknowledged entry, if it has been read.
    pub fn oldest_ms(&self) -> Option<u64> {
        match self.oldest {
            Oldest::Bound { ms, exact: true, .. } => Some(ms),
            _ => None,
        }
    }

    /// Clears the pauses between reads, expiries and trims, so that changed policies apply at once.
    pub fn rules_changed(&mut self) {
        self.read_not_before_ms = 0;
        self.not_before_ms = 0;
        self.trim_not_before_ms = 0;
    }

    /// Adds the TTL, quota and retention actions that are needed now to `out`. Call this whenever the topic's
    /// task wakes, and at [`Self::wake_ms`].
    pub fn decide(&mut self, rules: &BacklogRules, view: &View, out: &mut Vec<Action>) {
        self.wake_ms = None;
        self.observe(rules, view);
        self.shrink(rules, view, out);
        self.age(rules, view, out);
        self.block(rules, view, out);
        if let Some(at) = view.trim_at_ms {
            let at = at.max(self.trim_not_before_ms);
            if view.now_ms >= at {
                out.push(Action::Trim);
                self.trim_not_before_ms = view.now_ms + RETRY_MS;
                self.wake_at(self.trim_not_before_ms);
            } else {
                self.wake_at(at);
            }
        }
    }

    /// Reports the time stamp of the entry at `at`; `None` if the read failed.
    pub fn time_read(&mut self, at: Position, ms: Option<u64>, now_ms: u64) {
        self.reading = false;
        match (ms, self.oldest) {
            (None, _) => self.read_not_before_ms = now_ms + RETRY_MS,
            (Some(ms), Oldest::Bound { floor, .. }) if floor >= at => {
                self.fresh = true;
                self.oldest = Oldest::Bound { floor, ms, exact: floor == at };
            }
            // The floor moved back during the read, so this time stamp is not that of the oldest
            // unacknowledged entry.
            (Some(_), _) => {}
        }
    }

    /// Reports the end of an expiry; `done` is whether it acknowledged anything.
    pub fn expired(&mut self, done: bool, now_ms: u64) {
        self.expiring = false;
        if !done {
            self.not_before_ms = self.not_before_ms.max(now_ms + RETRY_MS);
        }
    }

    fn observe(&mut self, rules: &BacklogRules, view: &View) {
        if !rules.depend_on_age() {
            self.oldest = Oldest::Unknown;
            return;
        }
        let Some(now_at) = view.oldest else {
            self.oldest = Oldest::Empty { end: view.end, at_ms: view.now_ms };
            return;
        };
        self.oldest = match self.oldest {
            Oldest::Unknown => Oldest::Bound { floor: now_at, ms: 0, exact: false },
            // The backlog was empty at `at_ms`, when the topic ended at `end`, so entries from `end` on are
            // newer than that.
            Oldest::Empty { end, at_ms } => {
                let ms = if now_at >= end { at_ms } else { 0 };
                Oldest::Bound { floor: now_at, ms, exact: false }
            }
            Oldest::Bound { floor, ms, exact } if now_at >= floor => {
                Oldest::Bound { floor: now_at, ms, exact: exact && now_at == floor }
            }
            Oldest::Bound { .. } => Oldest::Bound { floor: now_at, ms: 0, exact: false },
        };
    }

    fn shrink(&mut self, rules: &BacklogRules, view: &View, out: &mut Vec<Action>) {
        let Some(limit) = rules.evict_above_bytes().filter(|limit| view.backlog_bytes > *limit) else {
            return;
        };
        if view.now_ms < self.not_before_ms {
            return self.wake_at(self.not_before_ms);
        }
        out.push(Action::Shrink(eviction_target(limit)));
        self.not_before_ms = view.now_ms + PAUSE_MS.0;
        self.wake_at(self.not_before_ms);
    }

    fn age(&mut self, rules: &BacklogRules, view: &View, out: &mut Vec<Action>) {
        let fresh = std::mem::take(&mut self.fresh);
        let Oldest::Bound { floor, ms, exact } = self.oldest else { return };
        let expire = rules.expire_after_ms();
        let block = BacklogRules::blocking(rules.age).map(|q| q.limit);
        let Some(limit) = [expire, block].into_iter().flatten().min() else { return };
        if self.reading || self.expiring {
            return; // their result triggers the next decision
        }
        // While an age quota blocks producers, read the new oldest entry as soon as the floor moves.
        let held = matches!(self.exceeded, Some(Exceeded::Age(_)));
        let due = if held && !exact { 0 } else { ms.saturating_add(limit) };
        if view.now_ms < due {
            return self.wake_at(due);
        }
        let old = expire.filter(|after| view.now_ms >= ms.saturating_add(*after));
        match (exact || fresh, old) {
            (false, _) if view.now_ms < self.read_not_before_ms => self.wake_at(self.read_not_before_ms),
            (false, _) => {
                self.reading = true;
                self.read_not_before_ms = view.now_ms + PAUSE_MS.0;
                out.push(Action::ReadTime(floor));
            }
            (true, Some(_)) if view.now_ms < self.not_before_ms => self.wake_at(self.not_before_ms),
            (true, Some(after)) => {
                self.expiring = true;
                self.not_before_ms = view.now_ms + (after / 20).clamp(PAUSE_MS.0, PAUSE_MS.1);
                // Entries of exactly this age expire too.
                let before_ms = view.now_ms.saturating_sub(after) + 1;
                out.push(Action::Expire { before_ms, at_least: exact.then_some(floor) });
            }
            (true, None) => {
                if let Some(after) = expire {
                    self.wake_at(ms.saturating_add(after));
                }
            }
        }
    }

    fn block(&mut self, rules: &BacklogRules, view: &View, out: &mut Vec<Action>) {
        let size = BacklogRules::blocking(rules.size).filter(|q| view.backlog_bytes >= q.limit);
        let age = BacklogRules::blocking(rules.age).filter(|quota| match self.oldest {
            Oldest::Bound { ms, exact: true, .. } => view.now_ms >= ms.saturating_add(quota.limit),
            // The oldest entry's exact age is unknown, so producers stay blocked or unblocked until it is
            // read.
            Oldest::Bound { exact: false, .. } => matches!(self.exceeded, Some(Exceeded::Age(_))),
            Oldest::Unknown | Oldest::Empty { .. } => false,
        });
        let now = size.map(|q| Exceeded::Size(q.policy)).or(age.map(|q| Exceeded::Age(q.policy)));
        if let (Some(exceeded), None) = (now, self.exceeded) {
            out.push(Action::Block(exceeded));
        }
        self.exceeded = now;
    }

    fn wake_at(&mut self, at_ms: u64) {
        self.wake_ms = Some(self.wake_ms.map_or(at_ms, |wake| wake.min(at_ms)));
    }
}

/// The backlog after an eviction: 90% of the limit, so that not every further message evicts another.
pub fn eviction_target(limit: u64) -> u64 {
    limit - limit / 10
}
#[cfg(test)]
mod tests;

impl Default for Planner {
    fn default() -> Self {
        Self::new()
    }
}
