//! The state machine for recovering the redb metadata store from disk errors. It does no I/O: given the
//! current time, it returns the recovery step to run.
//!
//! ```text
//!            a read, draft or commit failed            reopened
//!  Serving ────────────────────────────────▶ Closed ────────────▶ Reading
//!     ▲                                       ▲  │ cannot be opened  │ │
//!     │                                       ├──┘                   │ │ still full: wait
//!     │                                       └── read or trial failed ┘
//!     └───────────────── a trial commit became durable ──────────────┘
//! ```
//!
//! - `Serving` accepts everything, `Reading` only reads, and `Closed` neither reads nor writes. The trial
//!   commit is never a caller's write, so writes during an outage get a definite error.
//! - The first reopen and the first trial are immediate; later ones follow [`BACKOFF`]. A failure soon after
//!   a recovery continues the backoff, so that a flapping disk does not flood the log.
//! - An outage is logged when it starts and when it ends, and once more if it needs an operator.

use crate::clock::Mono;
use crate::retry::Backoff;
use std::time::Duration;

/// The waits between attempts to recover from a disk error, from the second failure on. The maximum bounds
/// how long a repaired disk goes unnoticed.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// The backoff between recovery attempts resets after this long without a disk error.
const STEADY: Duration = Duration::from_secs(60);

/// Which requests the store accepts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// The store accepts reads and writes.
    Serving,
    /// The store accepts only reads: the database was reopened, but no commit has succeeded since.
    Reading,
    /// The store accepts neither reads nor writes, because the database is closed.
    Closed,
}

/// What is needed to end an outage that a disk error caused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Remedy {
    /// The disk is full, so space must be freed.
    FreeSpace,
    /// The disk returns errors and must start working again.
    Disk,
    /// An operator must act, because the database file is corrupt or was replaced.
    Operator,
}

/// The cause of an outage.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Reason {
    /// The error text, which names the failed operation, the file and the system's error message.
    pub(super) what: String,
    /// How the outage can be ended.
    pub(super) remedy: Remedy,
}

impl std::fmt::Display for Reason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let next = match self.remedy {
            Remedy::FreeSpace => "free space on its file system; the store then resumes automatically",
            Remedy::Disk => "retrying until the disk works; check the system log",
            Remedy::Operator => {
                "stop the server, restore the file from a backup taken together with the message store, \
                 and restart"
            }
        };
        write!(f, "{}; {next}", self.what)
    }
}

/// Tracks whether a disk error has put the metadata store out of service, and when to try to recover.
#[derive(Debug)]
pub(super) struct Outage {
    phase: Phase,
    reason: Option<Reason>,
    /// When the current outage began.
    began: Mono,
    /// When the previous outage ended.
    ended: Option<Mono>,
    failures: u32,
    reopen_at: Mono,
    trial_at: Mono,
    operator_alerted: bool,
}

/// The next step in recovering from a disk error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Due {
    /// Reopen the database.
    Reopen,
    /// Commit a write that changes no record, to test whether the disk works again.
    Trial,
}

/// What the caller should log after it has reported a disk failure to `Outage`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LogAction {
    /// Log nothing, because this outage was already logged.
    Nothing,
    /// Log that an outage has started.
    Failed,
    /// Log that only an operator can end the outage.
    AlertOperator,
}

impl Default for Outage {
    fn default() -> Self {
        Self {
            phase: Phase::Serving,
            reason: None,
            began: Mono::ZERO,
            ended: None,
            failures: 0,
            reopen_at: Mono::ZERO,
            trial_at: Mono::ZERO,
            operator_alerted: false,
        }
    }
}

impl Outage {
    pub(super) fn phase(&self) -> Phase {
        self.phase
    }

    /// The cause of the current outage, or `None` if there is no outage.
    pub(super) fn reason(&self) -> Option<&Reason> {
        self.reason.as_ref().filter(|_| self.phase != Phase::Serving)
    }

    /// When to next reopen the database or test the disk with a commit, or `None` if there is no outage.
    pub(super) fn next(&self) -> Option<Mono> {
        match self.phase {
            Phase::Serving => None,
            Phase::Reading => Some(self.trial_at),
            Phase::Closed => Some(self.reopen_at),
        }
    }

    /// The recovery step to run at `now`, or `None` if there is no outage or the backoff has not elapsed.
    pub(super) fn due(&self, now: Mono) -> Option<Due> {
        let due = if self.phase == Phase::Closed { Due::Reopen } else { Due::Trial };
        self.next().filter(|at| *at <= now).map(|_| due)
    }

    /// Records that the open database failed and was closed.
    pub(super) fn failed(&mut self, reason: Reason, now: Mono) -> LogAction {
        let begins = self.phase == Phase::Serving;
        if begins {
            if self.ended.is_none_or(|ended| now.saturating_sub(ended) >= STEADY) {
                self.failures = 0;
            }
            self.began = now;
            self.operator_alerted = false;
        }
        self.phase = Phase::Closed;
        self.reopen_at = now;
        self.count(reason, now);
        if begins { LogAction::Failed } else { LogAction::Nothing }
    }

    /// Records that reopening failed.
    pub(super) fn not_reopened(&mut self, reason: Reason, now: Mono) -> LogAction {
        let alert = reason.remedy == Remedy::Operator && !self.operator_alerted;
        self.operator_alerted |= alert;
        self.count(reason, now);
        self.reopen_at = self.trial_at;
        if alert { LogAction::AlertOperator } else { LogAction::Nothing }
    }

    /// Records that the database was reopened.
    pub(super) fn reopened(&mut self) {
        self.phase = Phase::Reading;
    }

    /// Records that the disk is still full, so the commit that tests the disk is postponed.
    pub(super) fn still_full(&mut self, now: Mono) {
        self.failures = self.failures.saturating_add(1);
        self.trial_at = now + pause(self.failures);
    }

    /// Ends the outage, after a commit that tested the disk has succeeded. Returns how long the outage
    /// lasted.
    pub(super) fn recovered(&mut self, now: Mono) -> Duration {
        self.phase = Phase::Serving;
        self.ended = Some(now);
        now.saturating_sub(self.began)
    }

    fn count(&mut self, reason: Reason, now: Mono) {
        self.reason = Some(reason);
        self.trial_at = now + pause(self.failures);
        self.failures = self.failures.saturating_add(1);
    }
}

/// The wait after failure number `failures`, counted from 0. The first failure is retried at once.
fn pause(failures: u32) -> Duration {
    failures.checked_sub(1).map_or(Duration::ZERO, |failure| BACKOFF.bound(failure))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full() -> Reason {
        Reason { what: "committing to m failed: full".into(), remedy: Remedy::FreeSpace }
    }

    fn ms(millis: u64) -> Mono {
        Duration::from_millis(millis)
    }

    #[test]
    fn a_transient_failure_is_retried_at_once_and_logged_once() {
        let mut outage = Outage::default();
        assert_eq!((outage.next(), outage.reason()), (None, None));
        assert_eq!(outage.failed(full(), ms(1000)), LogAction::Failed);
        assert_eq!((outage.phase(), outage.due(ms(1000))), (Phase::Closed, Some(Due::Reopen)));
        outage.reopened();
        assert_eq!((outage.phase(), outage.due(ms(1000))), (Phase::Reading, Some(Due::Trial)));
        assert!(outage.reason().unwrap().to_string().contains("free space"));
        assert_eq!(outage.recovered(ms(1001)), ms(1));
        assert_eq!((outage.phase(), outage.next(), outage.reason()), (Phase::Serving, None, None));
    }

    #[test]
    fn the_backoff_grows_to_its_maximum_while_reads_continue() {
        let mut outage = Outage::default();
        outage.failed(full(), ms(0));
        outage.reopened();
        let mut now = ms(0);
        let mut pauses = Vec::new();
        for _ in 0..9 {
            assert_eq!(outage.due(now), Some(Due::Trial));
            assert_eq!(outage.failed(full(), now), LogAction::Nothing, "an outage is logged once");
            assert_eq!(outage.due(now), Some(Due::Reopen), "reads need not wait for the pause");
            outage.reopened();
            let next = outage.next().unwrap();
            assert_eq!(outage.due(next - ms(1)), None);
            pauses.push((next - now).as_millis());
            now = next;
        }
        assert_eq!(pauses, [100, 200, 400, 800, 1600, 3200, 5000, 5000, 5000]);
        outage.still_full(now);
        assert_eq!((outage.phase(), outage.next().unwrap() - now), (Phase::Reading, BACKOFF.max));
    }

    #[test]
    fn failed_reopens_back_off_and_alert_the_operator_once() {
        let mut outage = Outage::default();
        outage.failed(full(), ms(0));
        let damaged = Reason { what: "opening m failed: damaged".into(), remedy: Remedy::Operator };
        assert_eq!(outage.not_reopened(damaged.clone(), ms(0)), LogAction::AlertOperator);
        assert_eq!((outage.phase(), outage.due(ms(99))), (Phase::Closed, None));
        assert_eq!(outage.due(ms(100)), Some(Due::Reopen));
        assert_eq!(outage.not_reopened(damaged, ms(100)), LogAction::Nothing);
        assert_eq!(outage.next(), Some(ms(300)));
    }

    #[test]
    fn a_flapping_disk_does_not_reset_the_backoff() {
        let mut outage = Outage::default();
        for _ in 0..4 {
            outage.failed(full(), ms(0));
            outage.reopened();
            outage.recovered(ms(1));
        }
        outage.failed(full(), ms(2));
        outage.reopened();
        assert_eq!(outage.next(), Some(ms(802)), "four failures before this one");
        outage.recovered(ms(802));
        outage.failed(full(), ms(802) + STEADY);
        outage.reopened();
        assert_eq!(outage.next(), Some(ms(802) + STEADY), "the backoff resets after a healthy period");
    }
}
