//! Ledgers that could not be offloaded because they could not be read. Each is skipped for a growing time, so that
//! newer ledgers are not held up. Times are milliseconds since 1970.

use geminga_common::ids::LedgerId;
use geminga_common::retry::{Backoff, Retries};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a ledger that could not be read is left out of offloading. The maximum is long, because an upload
/// that fails near its end wastes most of a ledger's bytes.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(3600));

#[derive(Debug)]
struct Skipped {
    retries: Retries,
    /// The ledger is skipped until this time. A manual offload sets it to `None`, to retry at once.
    until_ms: Option<u64>,
    reason: String,
}

#[derive(Debug, Default)]
pub(super) struct SkippedLedgers {
    ledgers: BTreeMap<LedgerId, Skipped>,
}

impl SkippedLedgers {
    /// Records a failure, and returns for how many milliseconds the ledger is skipped.
    pub(super) fn failed(&mut self, ledger: LedgerId, reason: String, now_ms: u64) -> u64 {
        let mut retries = self.ledgers.get(&ledger).map_or(BACKOFF.start(), |skipped| skipped.retries);
        let pause_ms = retries.next_delay().as_millis() as u64;
        self.ledgers
            .insert(ledger, Skipped { retries, until_ms: Some(now_ms.saturating_add(pause_ms)), reason });
        pause_ms
    }

    pub(super) fn count(&self) -> u64 {
        self.ledgers.len() as u64
    }

    pub(super) fn until_ms(&self, ledger: LedgerId) -> Option<u64> {
        self.ledgers.get(&ledger)?.until_ms
    }

    /// Makes all skipped ledgers eligible for upload at once, but keeps their failure counts.
    pub(super) fn retry_now(&mut self) {
        self.ledgers.values_mut().for_each(|skipped| skipped.until_ms = None);
    }

    pub(super) fn retain(&mut self, keep: impl Fn(LedgerId) -> bool) {
        self.ledgers.retain(|ledger, _| keep(*ledger));
    }

    /// Describes why the oldest skipped ledger before `end` failed, and how many more were skipped.
    pub(super) fn wait(&self, end: Option<LedgerId>) -> Option<String> {
        let mut skipped = self.ledgers.iter().take_while(|(ledger, _)| end.is_none_or(|end| **ledger < end));
        let (_, Skipped { reason, .. }) = skipped.next()?;
        Some(match skipped.count() {
            0 => reason.clone(),
            others => format!("{reason}; {others} more ledgers have failed"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ledger_is_skipped_for_a_growing_time_until_it_is_offloaded_or_requested() {
        let mut skipped = SkippedLedgers::default();
        let bad = LedgerId(7);
        assert_eq!((skipped.until_ms(bad), skipped.wait(None)), (None, None));
        let pauses: Vec<_> = (0..12).map(|_| skipped.failed(bad, "corrupt".into(), 100) / 1000).collect();
        assert_eq!(pauses, [5, 10, 20, 40, 80, 160, 320, 640, 1280, 2560, 3600, 3600]);
        assert_eq!((skipped.until_ms(bad), skipped.until_ms(LedgerId(8))), (Some(3_600_100), None));
        skipped.retry_now();
        assert_eq!((skipped.until_ms(bad), skipped.wait(None).as_deref()), (None, Some("corrupt")));
        assert_eq!(
            skipped.failed(bad, "corrupt".into(), 0),
            3_600_000,
            "a request does not reset the backoff"
        );
        skipped.retain(|ledger| ledger != bad);
        assert_eq!(skipped.wait(None), None);
        assert_eq!(skipped.failed(bad, "corrupt".into(), 0), 5_000, "the backoff starts over");
    }

    #[test]
    fn the_oldest_failure_is_named_and_the_others_are_counted() {
        let mut skipped = SkippedLedgers::default();
        for (ledger, reason) in [(9, "lost"), (3, "corrupt"), (5, "unreachable")] {
            skipped.failed(LedgerId(ledger), reason.into(), 0);
        }
        assert_eq!(skipped.count(), 3);
        assert_eq!(skipped.wait(None).unwrap(), "corrupt; 2 more ledgers have failed");
        assert_eq!(skipped.wait(Some(LedgerId(5))).unwrap(), "corrupt");
        assert_eq!(skipped.wait(Some(LedgerId(3))), None);
    }
}
