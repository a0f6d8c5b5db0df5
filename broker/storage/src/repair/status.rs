//! Repair stats for `/metrics` and the REST API.

use geminga_bookie_client::repair::status::BookieStatuses;
use geminga_common::ids::{BookieId, LedgerId};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Maximum number of unrepairable ledgers whose reason is kept. Further ones are only counted.
const REASONS_MAX: usize = 1000;

/// Maximum number of unrepairable ledgers that are logged individually. Above it, only the count is logged.
const LOGGED_MAX: usize = 20;

/// This broker's repair status.
#[derive(Debug, Default)]
pub struct Status {
    stats: Mutex<RepairStats>,
    /// The most recently logged number of under-replicated ledgers.
    logged: Mutex<u64>,
    /// Allows only one live replication check (`ReplicaAudit`) at a time to query ledgers. Bookies limit
    /// concurrent control calls, and fencing needs those too.
    pub(super) audit_lock: tokio::sync::Mutex<()>,
}

/// A snapshot of the repair stats.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RepairStats {
    /// Whether this broker is the elected repair leader.
    pub leader: bool,
    /// Closed ledgers below their write quorum, as of the last scan or the current scan's progress.
    pub due: u64,
    /// Open ledgers that are below their write quorum, as of the last scan.
    pub open_due: u64,
    /// Bookies that were unreachable at the last scan, but not yet for long enough to be replaced.
    pub unreachable: Vec<BookieId>,
    /// The status of each bookie at the last scan.
    pub statuses: Option<BookieStatuses>,
    /// Why the live replication check (`ReplicaAudit`) could not confirm these stats.
    pub unknown: Option<String>,
    /// Whether a repair scan is pending or running, so that the effect of a recent change is not yet known.
    pub scanning: bool,
    /// Ledgers brought back to their write quorum.
    pub repaired: u64,
    /// The number of entries that repairs have copied.
    pub entries: u64,
    /// The number of bytes that repairs have copied.
    pub bytes: u64,
    /// Ledgers checked, summed over all scans.
    pub scanned: u64,
    /// Ledgers that cannot be repaired now, with the reason. Holds at most 1,000.
    pub stuck: BTreeMap<LedgerId, String>,
}

impl RepairStats {
    /// Whether every ledger is fully replicated. If this holds after a live check by `ReplicaAudit`, another
    /// bookie may be taken down.
    #[must_use]
    pub fn is_fully_replicated(&self) -> bool {
        let none_due = self.due == 0 && self.open_due == 0 && self.stuck.is_empty();
        self.leader && !self.scanning && self.unknown.is_none() && none_due && self.unreachable.is_empty()
    }
}

impl Status {
    /// The current stats.
    #[must_use]
    pub fn stats(&self) -> RepairStats {
        self.stats.lock().clone()
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut RepairStats)) {
        change(&mut self.stats.lock());
    }

    /// Records why a ledger cannot be repaired now. Returns whether to log it.
    pub(super) fn stuck(&self, ledger: LedgerId, why: &str) -> bool {
        let mut stats = self.stats.lock();
        let should_log = stats.stuck.get(&ledger).map(String::as_str) != Some(why);
        let kept = stats.stuck.len() < REASONS_MAX || stats.stuck.contains_key(&ledger);
        if should_log && kept {
            stats.stuck.insert(ledger, why.to_owned());
        }
        should_log && kept && stats.stuck.len() <= LOGGED_MAX
    }

    /// Records the end of a scan. Returns `due`, the number of under-replicated closed ledgers, if it should
    /// be logged: it is large and has doubled or halved since it was last logged, or it has become small
    /// again.
    pub(super) fn round(&self, due: u64, open_due: u64) -> Option<u64> {
        let mut stats = self.stats.lock();
        stats.due = due;
        stats.open_due = open_due;
        if due == 0 {
            stats.stuck.clear();
        }
        let mut logged = self.logged.lock();
        let should_log =
            if due > LOGGED_MAX as u64 { due >= *logged * 2 || due * 2 <= *logged } else { *logged > 0 };
        if should_log {
            *logged = if due > LOGGED_MAX as u64 { due } else { 0 };
        }
        should_log.then_some(due)
    }

    pub(super) fn free(&self, ledger: LedgerId) {
        self.stats.lock().stuck.remove(&ledger);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of log lines is bounded for any number of ledgers and repair scans.
    #[test]
    fn a_thousand_stuck_ledgers_are_not_a_thousand_lines_a_round() {
        let status = Status::default();
        let mut lines = 0;
        for round in 0..100_u64 {
            let due = 50 * (round + 1);
            for ledger in 0..due {
                lines += usize::from(status.stuck(LedgerId(ledger), "no other bookie can take the copies"));
            }
            lines += usize::from(status.round(due, 0).is_some());
        }
        assert!((LOGGED_MAX..LOGGED_MAX + 10).contains(&lines), "{lines}");
        assert_eq!(status.stats().stuck.len(), REASONS_MAX);
        for ledger in 3..5000 {
            status.free(LedgerId(ledger));
        }
        assert_eq!(status.round(3, 0), Some(3), "that most are repaired is news");
        assert_eq!(status.round(3, 0), None);
        assert!(status.stuck(LedgerId(9000), "another"), "few are named again");
        assert_eq!((status.round(0, 0), status.round(0, 0)), (None, None));
        assert!(status.stats().stuck.is_empty());
    }
}
