//! Deletes ledgers that were removed from their topic.
//!
//! The transaction that removes a ledger also writes its tombstone. Only then are the bookies told to delete
//! it, and the tombstone is removed once all of them have confirmed. A periodic sweep finishes interrupted
//! deletions.

use super::deps::Deps;
use super::record;
use geminga_bookie_client::record::ClosedLedger;
use geminga_common::error::Code;
use geminga_common::metadata::{MetaError, Op, Pages, Txn};
use geminga_common::tasks::OnFailure;
use std::time::Duration;

/// Deletes tombstoned ledgers in a background task.
pub fn delete_ledgers(deps: &Deps, gone: Vec<ClosedLedger>) {
    let task = deps.clone();
    let stop = deps.tasks.token();
    deps.tasks.spawn("ledger deletion", OnFailure::Log, async move {
        for ledger in gone {
            if stop.is_cancelled() {
                return;
            }
            if !delete(&task, &ledger).await {
                task.tombstones_left.notify_one();
            }
        }
    });
}

/// Deletes a ledger from its bookies, then removes its tombstone. Returns whether both succeeded.
async fn delete(deps: &Deps, ledger: &ClosedLedger) -> bool {
    if !deps.ledgers.delete(&ledger.view()).await {
        return false;
    }
    // Also delete the ledger's metadata record, which remains if it closed under-replicated.
    let ops = vec![Op::delete(deps.keys.tombstone(ledger.id)), Op::delete(deps.keys.ledger(ledger.id))];
    let txn = Txn { compares: Vec::new(), ops };
    deps.meta.pace(txn.bytes()).await;
    match deps.meta.txn(txn).await {
        Ok(_) => true,
        Err(error) => {
            tracing::debug!(
                ledger = %ledger.id, %error,
                "cannot remove the tombstone; the next sweep retries"
            );
            false
        }
    }
}

/// Finishes interrupted deletions one at a time, with `pause` between them. Returns the number of tombstones
/// that remain. Call it at startup and periodically.
///
/// # Errors
/// The tombstones cannot be listed.
pub async fn sweep_tombstones(deps: &Deps, pause: Duration) -> Result<usize, MetaError> {
    let prefix = deps.keys.tombstones_prefix();
    let stop = deps.tasks.token();
    // List the tombstones a page at a time, because there may be as many as there are ledgers.
    let mut left = 0;
    let mut pages = Pages::new(&*deps.meta, &prefix);
    while let Some(page) = pages.next().await? {
        for stored in &page {
            match record::decode_tombstone(&stored.value) {
                Ok((ledger, _)) => left += usize::from(!delete(deps, &ledger).await),
                Err(error) => {
                    tracing::error!(
                        code = %Code::RECORD_UNREADABLE, key = %stored.key, %error,
                        "cannot decode a tombstone, so its ledger is not deleted; the tombstone is kept"
                    );
                    left += 1;
                }
            }
            tokio::select! {
                biased;
                () = stop.cancelled() => return Ok(left),
                () = tokio::time::sleep(pause) => {}
            }
        }
    }
    Ok(left)
}
