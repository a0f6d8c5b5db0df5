//! Verifies an offloaded ledger's object before its bookie copies are deleted.
//!
//! When the deletion lag has passed, the object is checked in the store, and the result goes into the change
//! of the topic record. If the check fails, the copies stay, stats and the log show the reason, and the check
//! is repeated with backoff. An object that stays missing is declared lost once the bookies have returned the
//! whole ledger and the store has been asked once more; the ledger is then uploaded again.

use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_broker_storage::managed_ledger::offload::LedgerReader;
use geminga_common::ids::LedgerId;
use geminga_common::retry::Backoff;
use geminga_offload::Tier;
use geminga_offload::release::{CommittedLedger, is_absent, reason};
use geminga_offload::state::{ObjectMissing, ObjectPresent};
use geminga_offload::verify::ObjectError;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::DropGuard;

const BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(60));
/// Consecutive checks that must find an object missing before it is declared lost and its ledger is uploaded
/// again. They span at least 35 seconds.
const MISSES_MAX: u32 = 4;
/// The most ledgers that one transaction releases. Each needs an operation for its tombstone.
const BATCH_MAX: usize = 100;
/// While a topic has more to upload, this time passes between rounds of checks, so that they have more ledgers.
const GATHER_MS: u64 = 1000;

#[derive(Default)]
pub(super) struct Releases {
    /// Set while [`check_objects`] is verifying objects. Dropping the guard cancels that work.
    pub(super) checking: Option<DropGuard>,
    pub(super) not_before_ms: u64,
    /// The earliest next round while uploads continue.
    pub(super) gather_until_ms: u64,
    failures: u32,
    /// Ledgers whose bookie copies are kept past the deletion lag because the object check failed, with the
    /// reason.
    waiting: BTreeMap<LedgerId, String>,
    /// For each ledger, the number of consecutive checks that did not find its object in the object store.
    misses: HashMap<LedgerId, u32>,
    last_logged: Option<String>,
}

impl Releases {
    /// The number of ledgers whose bookie copies are overdue for deletion, and the reason for the first.
    pub(super) fn waiting(&self) -> (u64, Option<&String>) {
        (self.waiting.len() as u64, self.waiting.values().next())
    }

    /// Whether to check now that the object store has the `due` ledgers, whose bookie copies are to be
    /// deleted. They must be sorted. Forgets the earlier results for all other ledgers.
    pub(super) fn should_check(&mut self, due: &[LedgerId], now_ms: u64) -> bool {
        self.waiting.retain(|ledger, _| due.binary_search(ledger).is_ok());
        self.misses.retain(|ledger, _| due.binary_search(ledger).is_ok());
        !due.is_empty() && self.checking.is_none() && now_ms >= self.not_before_ms
    }

    pub(super) fn checked(&mut self, ledger: LedgerId, result: &Result<ObjectPresent, ObjectError>) {
        match result {
            Err(error) if is_absent(error) => *self.misses.entry(ledger).or_default() += 1,
            _ => drop(self.misses.remove(&ledger)),
        }
        match result {
            Ok(_) => drop(self.waiting.remove(&ledger)),
            Err(error) => drop(self.waiting.insert(ledger, reason(error))),
        }
    }

    /// Whether a ledger's object is declared lost if the next check does not find it either.
    pub(super) fn is_last_chance(&self, ledger: LedgerId) -> bool {
        self.misses.get(&ledger).is_some_and(|misses| misses + 1 >= MISSES_MAX)
    }

    /// Ends a round of object checks. Returns why bookie copies are still kept if that reason has changed, or
    /// `Some(None)` if no reason remains.
    pub(super) fn finished(&mut self, now_ms: u64) -> Option<Option<String>> {
        self.checking = None;
        self.gather_until_ms = now_ms + GATHER_MS;
        if self.waiting.is_empty() {
            self.failures = 0;
            self.not_before_ms = 0;
        } else {
            self.not_before_ms = now_ms + BACKOFF.bound(self.failures).as_millis() as u64;
            self.failures += 1;
        }
        let current = self.waiting.values().next().cloned();
        (std::mem::replace(&mut self.last_logged, current.clone()) != current).then_some(current)
    }
}

/// Progress of [`check_objects`].
pub(super) enum CheckEvent {
    /// The topic's last entry. Its batch size is stored when the bookie copies are deleted, so that the last
    /// message id of an idle topic is known even while the object store is unreachable.
    LastEntry(ReadEntry),
    Checked(Vec<(LedgerId, Result<ObjectPresent, ObjectError>)>),
    /// The ledger's object is missing from the object store, and the bookies still have the whole ledger.
    Missing(LedgerId, ObjectMissing),
    Finished,
}

/// Checks objects in batches. An object that may be declared lost in this check comes with a reader, to
/// verify first that the bookies still have its ledger.
pub(super) async fn check_objects(
    tier: Arc<Tier>,
    objects: Vec<(CommittedLedger, Option<LedgerReader>)>,
    last_ledger: Option<LedgerReader>,
    report: impl Fn(CheckEvent),
) {
    if let Some(last) = last_ledger
        && let Some(entry) = last.read_last().await
    {
        report(CheckEvent::LastEntry(entry));
    }
    for batch in objects.chunks(BATCH_MAX) {
        let held: Vec<_> = batch.iter().map(|(object, _)| *object).collect();
        let results = tier.check_present(&held).await;
        report(CheckEvent::Checked(held.iter().map(|it| it.ledger).zip(results.clone()).collect()));
        for ((object, copies), result) in batch.iter().zip(results) {
            if let (Err(error), Some(copies)) = (&result, copies)
                && is_absent(error)
                && let Some(gone) = confirm_missing(&tier, object, copies).await
            {
                report(CheckEvent::Missing(object.ledger, gone));
            }
        }
    }
    report(CheckEvent::Finished);
}

/// Confirms that an object is lost and can be uploaded again: reads the whole ledger from the bookies, and
/// then checks the object store once more.
async fn confirm_missing(
    tier: &Tier,
    object: &CommittedLedger,
    copies: &LedgerReader,
) -> Option<ObjectMissing> {
    if let Err(error) = copies.check_readable().await {
        tracing::warn!(
            ledger = %object.ledger, %error,
            "the object is missing from the store, and bookies do not have the whole ledger; restore the object"
        );
        return None;
    }
    tier.confirm_missing(object).await.ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_offload::blob::BlobError;

    fn absent() -> Result<ObjectPresent, ObjectError> {
        Err(ObjectError::Blob(BlobError::NotFound("k".into())))
    }

    #[test]
    fn only_consecutive_misses_lead_to_giving_an_object_up() {
        let mut releases = Releases::default();
        let ledger = LedgerId(1);
        let failed =
            || Err(ObjectError::Blob(BlobError::Failed { key: "k".into(), reason: "timeout".into() }));
        for _ in 0..2 {
            for _ in 0..MISSES_MAX - 1 {
                assert!(!releases.is_last_chance(ledger));
                releases.checked(ledger, &absent());
            }
            assert!(releases.is_last_chance(ledger) && !releases.is_last_chance(LedgerId(2)));
            // A check that fails because the object store does not answer must not count as a missing object.
            releases.checked(ledger, &failed());
        }
        assert!(!releases.is_last_chance(ledger));
    }

    #[test]
    fn a_failed_check_is_logged_once_and_repeated_with_backoff() {
        let mut releases = Releases::default();
        let due = [LedgerId(1), LedgerId(2)];
        assert!(releases.should_check(&due, 0) && !releases.should_check(&[], 0));
        releases.checked(LedgerId(1), &absent());
        let logged = releases.finished(1_000).flatten().unwrap();
        assert!(logged.starts_with("GM-4011: "), "{logged}");
        assert_eq!(releases.waiting(), (1, Some(&logged)));
        assert!(!releases.should_check(&due, 5_999) && releases.should_check(&due, 6_000));
        releases.checked(LedgerId(1), &absent());
        assert_eq!(releases.finished(6_000), None, "the reason is unchanged");
        assert!(!releases.should_check(&due, 15_999) && releases.should_check(&due, 16_000));
        // The first ledger was trimmed.
        assert!(releases.should_check(&[LedgerId(2)], 16_000));
        assert_eq!(releases.waiting(), (0, None));
        assert_eq!((releases.finished(16_000), releases.not_before_ms), (Some(None), 0));
    }
}
