//! Backoff for a subscription whose reads fail. Without it, an unreadable entry would keep a core, the log and the
//! bookies busy.

use geminga_common::clock::Mono;
use geminga_common::retry::{Backoff, Reminders, Retries};
use std::time::Duration;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(5));

#[derive(Debug)]
struct Outage {
    since: Mono,
    retries: Retries,
    reminders: Reminders,
    reason: String,
}

#[derive(Debug, Default)]
pub(super) struct ReadBackoff {
    outage: Option<Outage>,
    retry_at: Option<Mono>,
}

impl ReadBackoff {
    /// Records a failure. If it should be logged, returns the time since the first failure and the wait until the
    /// next attempt. A changed reason is always logged, because the first one may have been transient.
    pub(super) fn failed(&mut self, reason: String, now: Mono) -> Option<(Duration, Duration)> {
        let outage = self.outage.get_or_insert_with(|| Outage {
            since: now,
            retries: BACKOFF.start(),
            reminders: Reminders::default(),
            reason: reason.clone(),
        });
        let has_changed = outage.reason != reason;
        outage.reason = reason;
        let pause = outage.retries.next_delay();
        let since = now.saturating_sub(outage.since);
        self.retry_at = Some(now + pause);
        (outage.reminders.due(since) || has_changed).then_some((since, pause))
    }

    /// Whether the backoff after a failed read is over. If it is, this clears [`Self::retry_at`].
    pub(super) fn may_read(&mut self, now: Mono) -> bool {
        self.retry_at.take_if(|at| *at <= now);
        self.retry_at.is_none()
    }

    pub(super) fn retry_at(&self) -> Option<Mono> {
        self.retry_at
    }

    /// Records a successful read, and returns how long reads had been failing.
    pub(super) fn succeeded(&mut self, now: Mono) -> Option<Duration> {
        self.retry_at = None;
        self.outage.take().map(|outage| now.saturating_sub(outage.since))
    }

    /// Describes the failing reads, as the subscription's wait reason in stats.
    pub(super) fn wait_reason(&self) -> Option<String> {
        self.outage.as_ref().map(|outage| format!("{}; retrying", outage.reason))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_read_is_retried_and_logged_at_growing_intervals() {
        let mut backoff = ReadBackoff::default();
        let mut now = Mono::ZERO;
        let mut tried = 0;
        let mut logged = 0;
        while now < Mono::ZERO + Duration::from_secs(60) {
            assert!(backoff.may_read(now));
            assert_eq!(backoff.retry_at(), None, "no timer while the read is in progress");
            let log = backoff.failed("entry 1:2 cannot be read now".to_owned(), now);
            tried += 1;
            logged += u32::from(log.is_some());
            let retry_at = backoff.retry_at().unwrap();
            assert!(retry_at > now && !backoff.may_read(now));
            assert_eq!(backoff.retry_at(), Some(retry_at), "asking early changes nothing");
            now = retry_at;
        }
        assert_eq!((tried, logged), (18, 6));
        assert_eq!(backoff.wait_reason().unwrap(), "entry 1:2 cannot be read now; retrying");
        assert_eq!(backoff.succeeded(now), Some(now.saturating_sub(Mono::ZERO)));
        assert_eq!((backoff.wait_reason(), backoff.retry_at(), backoff.succeeded(now)), (None, None, None));
    }

    #[test]
    fn a_changed_reason_is_logged_at_once() {
        let mut backoff = ReadBackoff::default();
        let mut is_logged = |reason: &str, ms| {
            backoff.failed(reason.to_owned(), Mono::ZERO + Duration::from_millis(ms)).is_some()
        };
        assert!(is_logged("transient", 0));
        assert!(!is_logged("transient", 1));
        assert!(is_logged("permanent", 2));
        assert!(!is_logged("permanent", 3));
    }
}
