//! The state of one link, from the results of its pings.

use geminga_common::metadata::LeaseId;
use std::time::Duration;

/// The time allowed for the answer to a ping.
pub const PING_TIMEOUT: Duration = Duration::from_secs(1);
/// A timeout that is noticed later than this shows that the observer itself did not run.
const LATE: Duration = Duration::from_millis(1500);
/// A node is unreachable when pings have failed for this long in total.
pub(super) const SILENCE: Duration = Duration::from_secs(2);
/// This many consecutive answers cancel the earlier failures. Single answers also pass a link that loses many packets.
const HEALING_ANSWERS: u32 = 5;
/// The interval for a node that is watched or has missed a ping, and for any other.
const FAST_INTERVAL: Duration = Duration::from_millis(200);
const SLOW_INTERVAL: Duration = Duration::from_secs(1);
/// The number of consecutive refusals that show a dead process, and the pause between them.
const REFUSALS: u32 = 3;
const RECHECK_PAUSE: Duration = Duration::from_millis(50);

/// The result of a ping.
#[derive(Clone, Copy, Debug)]
pub enum Ping {
    /// The node answered. A broker names its lease.
    Answered(Option<LeaseId>),
    /// The host runs, but the process does not listen there. For a bookie, any failure before the timeout.
    Refused,
    /// Any other failure.
    Missed,
}

/// The state of the link to one node.
#[derive(Clone, Copy, Default, Debug)]
pub struct Probe {
    /// The node is pinged at the short interval even while it answers.
    pub is_watched: bool,
    /// The lease that the broker reported last. Without one, it has not been reached and cannot be evicted.
    pub lease: Option<LeaseId>,
    /// Whether the last ping found the broker in contact with the metadata store.
    pub holds_lease: bool,
    /// The number of consecutive answers up to now.
    answers: u32,
    failing_for: Duration,
    refusals: u32,
}

impl Probe {
    /// Records a result, and returns the pause before the next ping.
    pub fn record(&mut self, ping: Ping, took: Duration) -> Duration {
        self.refusals = if matches!(ping, Ping::Refused) { self.refusals.saturating_add(1) } else { 0 };
        self.answers = if matches!(ping, Ping::Answered(_)) { self.answers.saturating_add(1) } else { 0 };
        if self.answers >= HEALING_ANSWERS {
            self.failing_for = Duration::ZERO;
        }
        self.holds_lease = matches!(ping, Ping::Answered(Some(_)));
        let interval = match self.refusals {
            1..REFUSALS => RECHECK_PAUSE,
            _ if self.answers() && !self.is_failing() && !self.is_watched => SLOW_INTERVAL,
            _ => FAST_INTERVAL,
        };
        match ping {
            Ping::Answered(lease) => self.lease = lease.or(self.lease),
            _ if took > LATE && !self.is_unreachable() => self.failing_for = Duration::ZERO,
            _ => self.failing_for += took.max(interval),
        }
        interval.saturating_sub(took)
    }

    /// Whether the last ping was answered.
    #[must_use]
    pub fn answers(&self) -> bool {
        self.answers > 0
    }

    /// Whether a ping failed while the observer ran, and too few answers have followed.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        !self.failing_for.is_zero()
    }

    /// Whether the link counts as broken.
    #[must_use]
    pub fn is_unreachable(&self) -> bool {
        self.failing_for >= SILENCE
    }

    /// Whether the node's host keeps refusing connections.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.refusals >= REFUSALS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(pings: &[(Ping, u64)]) -> Probe {
        let mut probe = Probe::default();
        pings.iter().for_each(|(ping, ms)| _ = probe.record(*ping, Duration::from_millis(*ms)));
        probe
    }

    #[test]
    fn a_link_is_broken_after_two_seconds_without_an_answer() {
        let timeout = (Ping::Missed, 1000);
        assert!(after(&[timeout; 2]).is_unreachable());
        assert!(!after(&[(Ping::Missed, 0); 9]).is_unreachable());
        assert!(after(&[(Ping::Missed, 0); 10]).is_unreachable());
    }

    #[test]
    fn only_five_consecutive_answers_heal_a_link() {
        let timeout = (Ping::Missed, 1000);
        let answer = (Ping::Answered(None), 900);
        let around = |answers| after(&[vec![timeout], vec![answer; answers], vec![timeout]].concat());
        assert!(around(4).is_unreachable() && !around(5).is_unreachable());
        let healing = |answers| after(&[vec![timeout; 2], vec![answer; answers]].concat());
        assert!(healing(4).is_unreachable() && !healing(5).is_failing());
    }

    #[test]
    fn a_stall_of_the_observer_neither_breaks_nor_heals_a_link() {
        let timeout = (Ping::Missed, 1000);
        let stall = (Ping::Missed, 8000);
        assert!(!after(&[timeout, stall, timeout, stall, stall]).is_unreachable());
        assert!(after(&[timeout, timeout, stall]).is_unreachable());
    }

    #[test]
    fn only_consecutive_refusals_show_a_dead_process() {
        let refusal = (Ping::Refused, 0);
        assert!(after(&[refusal; 3]).is_refused());
        assert!(!after(&[refusal, refusal, (Ping::Missed, 0), refusal]).is_refused());
    }
}
