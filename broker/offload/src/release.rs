//! The last check before a ledger's bookie copies are deleted.
//!
//! The object was verified at upload, but since then it may have been deleted or the store swapped. The check
//! reads the size and footer of each object of a batch again, between two reads of the store identity. Blocks
//! are not read.

use crate::blob::{BlobError, BlobStore};
use crate::injected_bugs::{InjectedBug, active};
use crate::state::{ObjectMissing, ObjectPresent, ObjectRef};
use crate::verify::{self, ObjectError};
use crate::writer::LedgerTotals;
use geminga_common::error::Coded as _;
use geminga_common::ids::{LedgerId, TopicId};

/// An offloaded ledger that is still on bookies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CommittedLedger {
    /// The topic that the ledger belongs to.
    pub topic: TopicId,
    /// The id of the offloaded ledger.
    pub ledger: LedgerId,
    /// Entry count and length from the ledger metadata.
    pub closed: LedgerTotals,
    /// The ledger's object, according to the topic's metadata.
    pub object: ObjectRef,
}

/// Checks that the objects of these ledgers exist in one of the cluster's stores and match the topic's metadata.
/// Returns a result for each. If the store's identity cannot be confirmed, all of them are errors.
pub async fn check_present(
    blobs: &dyn BlobStore,
    cluster: &str,
    batch: &[CommittedLedger],
) -> Vec<Result<ObjectPresent, ObjectError>> {
    if active(InjectedBug::ReleaseUnchecked) {
        return batch.iter().map(|held| Ok(ObjectPresent::of(&held.object))).collect();
    }
    let checked = async {
        blobs.check_identity().await?;
        let mut results = Vec::with_capacity(batch.len());
        for held in batch {
            let key = held.object.key(cluster, held.topic, held.ledger);
            match verify::size_and_footer(blobs, &key, held.ledger, held.closed, &held.object).await {
                Err(error) if is_store_failure(&error) => {
                    // The remaining checks would fail in the same way.
                    results.resize(batch.len(), Err(error));
                    break;
                }
                footer => results.push(footer.map(|_| ObjectPresent::of(&held.object))),
            }
        }
        if results.iter().any(Result::is_ok) {
            blobs.check_identity().await?;
        }
        Ok::<_, ObjectError>(results)
    };
    checked.await.unwrap_or_else(|error| vec![Err(error); batch.len()])
}

/// Confirms that a ledger's object is missing. Checks before and after that the object store is this
/// cluster's.
///
/// # Errors
/// The object exists, or its absence cannot be confirmed.
pub async fn confirm_missing(
    blobs: &dyn BlobStore,
    cluster: &str,
    held: &CommittedLedger,
) -> Result<ObjectMissing, ObjectError> {
    let key = held.object.key(cluster, held.topic, held.ledger);
    blobs.check_identity().await?;
    match blobs.size(&key).await {
        Err(BlobError::NotFound(_)) => {}
        Ok(_) => return Err(ObjectError::Mismatch { key, what: "it was missing and has reappeared" }),
        Err(error) => return Err(error.into()),
    }
    blobs.check_identity().await?;
    Ok(ObjectMissing::of(&held.object))
}

/// Returns whether the store responded that the object does not exist.
#[must_use]
pub fn is_absent(error: &ObjectError) -> bool {
    matches!(error, ObjectError::Blob(BlobError::NotFound(_)))
}

/// Returns whether the error concerns the whole store, so that checks of other objects would fail too.
#[must_use]
pub fn is_store_failure(error: &ObjectError) -> bool {
    matches!(error, ObjectError::Blob(error) if !matches!(error, BlobError::NotFound(_) | BlobError::Truncated(_)))
}

/// Formats an error for topic stats, with its error code exactly once at the start.
#[must_use]
pub fn reason(error: &ObjectError) -> String {
    let code = error.code().to_string();
    let text = error.to_string();
    if text.starts_with(&code) { text } else { format!("{code}: {text}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::StoreMismatch;

    #[test]
    fn a_reason_has_its_code_once() {
        let absent = ObjectError::Blob(BlobError::NotFound("k".into()));
        assert_eq!(reason(&absent), "GM-4011: no object k in the store");
        let taken = StoreMismatch::Taken { here: "file:///x".into(), owner: "other".into() };
        let wrong = ObjectError::Blob(BlobError::WrongStore(Box::new(taken)));
        assert_eq!(reason(&wrong).matches("GM-6010").count(), 1, "{}", reason(&wrong));
        assert!(reason(&wrong).starts_with("GM-6010: "));
        assert_eq!((is_store_failure(&absent), is_store_failure(&wrong)), (false, true));
    }
}
