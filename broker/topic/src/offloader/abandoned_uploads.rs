//! Uploads that an earlier owner of the topic left incomplete.
//!
//! Such an upload is aborted once it is certain that no data is lost by that. Until then it stays in the topic record,
//! its ledgers are read from where they are, and stats show the reason.

use geminga_broker_storage::managed_ledger::offload::LedgerReader;
use geminga_common::error::Coded as _;
use geminga_common::ids::LedgerId;
use geminga_common::retry::Backoff;
use geminga_offload::Tier;
use geminga_offload::state::Change;
use geminga_offload::unfinished_uploads::Unfinished;
use std::time::Duration;
use tokio_util::sync::DropGuard;

const BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(60));

/// The first ledger of an upload that can be neither completed nor aborted yet, and the reason.
type Blocked = (LedgerId, String);

#[derive(Default)]
pub(super) struct AbandonedUploads {
    /// Set while [`resolve`] is completing or aborting uploads. Dropping the guard cancels that work.
    pub(super) resolving: Option<DropGuard>,
    pub(super) not_before_ms: u64,
    failures: u32,
    blocked: Option<Blocked>,
}

impl AbandonedUploads {
    /// Why an incomplete upload of ledgers before `end` can be neither completed nor aborted yet.
    pub(super) fn wait(&self, end: Option<LedgerId>) -> Option<&String> {
        let (first, reason) = self.blocked.as_ref()?;
        end.is_none_or(|end| *first < end).then_some(reason)
    }

    pub(super) fn retry_now(&mut self) {
        self.blocked = None;
        self.not_before_ms = 0;
    }

    /// Records the result of [`resolve`]. Returns the upload that is still blocked, unless the previous
    /// result was the same.
    pub(super) fn finished(&mut self, blocked: Option<Blocked>, now_ms: u64) -> Option<Blocked> {
        self.resolving = None;
        if blocked.is_some() {
            self.not_before_ms = now_ms + BACKOFF.bound(self.failures).as_millis() as u64;
            self.failures += 1;
        } else {
            self.failures = 0;
            self.not_before_ms = 0;
        }
        let previous = std::mem::replace(&mut self.blocked, blocked.clone());
        blocked.filter(|blocked| previous.as_ref() != Some(blocked))
    }
}

/// Completes or aborts each upload, by passing the necessary changes of the topic record to `apply`. Returns
/// the first upload that cannot be ended yet.
pub(super) async fn resolve(
    tier: &Tier,
    uploads: Vec<(Unfinished, Vec<LedgerReader>)>,
    apply: impl Fn(Vec<(LedgerId, Change)>),
) -> Option<Blocked> {
    let mut blocked = None;
    for (upload, copies) in uploads {
        let first = upload.ledgers[0].0;
        match tier.resolve_unfinished(upload, verify_on_bookies(copies)).await {
            Ok(changes) => apply(changes),
            Err(reason) => blocked = blocked.or(Some((first, format!("{}: {reason}", reason.code())))),
        }
    }
    blocked
}

async fn verify_on_bookies(ledgers: Vec<LedgerReader>) -> Result<(), String> {
    for ledger in ledgers {
        ledger.check_readable().await.map_err(|error| error.to_string())?;
    }
    Ok(())
}
