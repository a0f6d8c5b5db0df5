//! The outcomes of a topic's uploads, and the backoff after a failure. Times are milliseconds since 1970.

use super::skipped_ledgers::SkippedLedgers;
use crate::snapshot::OffloadStatus;
use geminga_common::ids::LedgerId;
use geminga_common::retry::Backoff;
use geminga_offload::offloader::OffloadError;
use geminga_offload::release::reason;
use std::time::Duration;

/// The backoff for all uploads of a topic after the object store or a change of the topic record has failed.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(300));
/// After the upload of a ledger has failed, uploads pause this long for each ledger that is being skipped.
/// The pause grows because, with unreachable bookies, one ledger after another would fail.
const LEDGER_PAUSE_MS: u64 = 1_000;
const LEDGER_PAUSE_MAX_MS: u64 = 30_000;

#[derive(Default)]
pub(super) struct Uploads {
    /// Set during a manual offload, which covers the ledgers before this one.
    pub(super) manual_end: Option<LedgerId>,
    pub(super) manual_status: OffloadStatus,
    /// No automatic upload starts before this time.
    pub(super) not_before_ms: u64,
    /// Why the last upload failed, unless the cause was one of its ledgers.
    pub(super) store_failure: Option<String>,
    /// What the next upload waits for, if nothing has failed.
    pub(super) blocked: Option<&'static str>,
    store_failures: u32,
    pub(super) skipped: SkippedLedgers,
    pub(super) last_ledger: Option<LedgerId>,
    pub(super) last_success_ms: u64,
    pub(super) last_failure_ms: u64,
}

/// The text of a failure in stats.
pub(super) fn describe(error: &OffloadError) -> String {
    match error {
        OffloadError::Object(error) => reason(error),
        other => other.to_string(),
    }
}

impl Uploads {
    pub(super) fn succeeded(&mut self, first: LedgerId, last: LedgerId, now_ms: u64) {
        self.store_failures = 0;
        self.store_failure = None;
        self.skipped.retain(|ledger| !(first..=last).contains(&ledger));
        self.last_ledger = Some(last);
        self.last_success_ms = now_ms;
    }

    /// Records a failed upload that began with ledger `first`. Returns the milliseconds until it is retried.
    pub(super) fn failed(&mut self, first: LedgerId, error: &OffloadError, now_ms: u64) -> u64 {
        self.last_failure_ms = now_ms;
        if let Some(ledger) = error.ledger() {
            // The object store has answered, so uploads of other ledgers can continue.
            self.store_failures = 0;
            self.store_failure = None;
            let pause_ms = self.skipped.failed(ledger, error.to_string(), now_ms);
            self.not_before_ms = now_ms + (LEDGER_PAUSE_MS * self.skipped.count()).min(LEDGER_PAUSE_MAX_MS);
            return pause_ms;
        }
        if *error == OffloadError::TooLate {
            // The timeout may be due to this ledger's bookies rather than the object store, so try another
            // ledger next.
            self.skipped.failed(first, format!("ledger {first}: {error}"), now_ms);
        }
        let pause_ms = BACKOFF.bound(self.store_failures).as_millis() as u64;
        self.store_failures += 1;
        self.not_before_ms = now_ms + pause_ms;
        let text = describe(error);
        if self.manual_end.take().is_some() {
            self.manual_status = OffloadStatus::Error(text.clone());
        }
        self.store_failure = Some(text);
        pause_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_offload::blob::BlobError;

    #[test]
    fn a_store_failure_pauses_the_topic_and_ends_a_manual_offload_but_a_ledger_failure_does_not() {
        let manual = || Uploads {
            manual_end: Some(LedgerId(9)),
            manual_status: OffloadStatus::Running,
            ..Uploads::default()
        };
        let mut uploads = manual();
        let of_ledger = OffloadError::Source(LedgerId(3), "lost".into());
        assert_eq!((uploads.failed(LedgerId(3), &of_ledger, 0), uploads.not_before_ms), (5_000, 1_000));
        assert_eq!(
            (uploads.manual_end, &uploads.manual_status),
            (Some(LedgerId(9)), &OffloadStatus::Running)
        );
        // A timeout can be caused by the object store or by the bookies.
        let of_store = OffloadError::from(BlobError::NotFound("k".into()));
        for (error, skipped_until) in [(of_store, None), (OffloadError::TooLate, Some(5_000))] {
            let mut uploads = manual();
            assert_eq!((uploads.failed(LedgerId(3), &error, 0), uploads.not_before_ms), (5_000, 5_000));
            let failure = OffloadStatus::Error(uploads.store_failure.clone().unwrap());
            assert_eq!((uploads.manual_end, &uploads.manual_status), (None, &failure));
            assert_eq!(uploads.skipped.until_ms(LedgerId(3)), skipped_until, "{error}");
        }
    }
}
