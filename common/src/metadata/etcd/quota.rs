//! Holds writes back briefly after etcd has reported that its quota is reached (NOSPACE).
//!
//! The outcome of the write that got NOSPACE is unknown, and callers respond to that by reading back and
//! trying again. Their next attempt fails here without being sent, so they get a definite error that names
//! the cause.

use super::super::{MetaError, Op, Txn};
use super::failure::NO_SPACE;
use crate::error::Code;
use crate::retry::Reminders;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// How long transactions with puts are rejected without being sent after etcd reports that it is full
/// (NOSPACE).
const HOLD: Duration = Duration::from_secs(1);

/// Remembers when etcd reported that its storage quota is reached, so that writes can be rejected locally.
#[derive(Default)]
pub(super) struct Quota(Mutex<Option<Exceeded>>);

struct Exceeded {
    first: Instant,
    last: Instant,
    reminders: Reminders,
}

impl Quota {
    /// Rejects a transaction with puts if etcd has just reported NOSPACE. A full etcd still serves reads and
    /// deletes.
    pub(super) fn admit(&self, txn: &Txn) -> Result<(), MetaError> {
        let held = self.0.lock().as_ref().is_some_and(|exceeded| exceeded.last.elapsed() < HOLD);
        if held && txn.ops.iter().any(|op| matches!(op, Op::Put { .. })) {
            return Err(MetaError::Unavailable(NO_SPACE.to_owned()));
        }
        Ok(())
    }

    /// Records and logs that etcd answered a transaction with NOSPACE (quota reached). Returns the error for
    /// that transaction's caller.
    pub(super) fn exceeded(&self) -> MetaError {
        let now = Instant::now();
        let mut state = self.0.lock();
        let exceeded =
            state.get_or_insert(Exceeded { first: now, last: now, reminders: Reminders::default() });
        exceeded.last = now;
        if exceeded.reminders.due(now - exceeded.first) {
            tracing::error!(code = %Code::METADATA_FULL, "{NO_SPACE}");
        }
        MetaError::Unknown(NO_SPACE.to_owned())
    }
}
