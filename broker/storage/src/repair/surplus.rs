//! Deletes the copies that rebalancing has made surplus.
//!
//! The transaction that takes a bookie out of a ledger also writes `surplus/{ledger}/{bookie}`, whose value is the
//! bookie's incarnation (8 bytes, big endian). While that key exists, nothing copies the ledger to that bookie.

use super::deps::Deps;
use futures::future::try_join_all;
use geminga_bookie_client::rpc::{BookieRef, ControlError};
use geminga_common::ids::{Incarnation, LedgerId};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetaError, Op, Pages, Record, Txn};
use geminga_common::retry::Backoff;
use std::time::Duration;

/// The least time between a move and the deletion. A reader may reuse a topic's record for a second.
const DELAY: Duration = Duration::from_secs(2);
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
const CONCURRENCY: usize = 8;

/// The write that schedules the deletion of a bookie's copy.
pub(super) fn schedule(keys: &Keys, ledger: LedgerId, bookie: &BookieRef) -> Op {
    Op::put(keys.surplus_copy(ledger, &bookie.id), bookie.incarnation.0.to_be_bytes().to_vec())
}

/// Deletes surplus copies for as long as this broker is the leader. Never returns.
pub(super) async fn run(d: &Deps) {
    let mut retries = RETRY.start();
    loop {
        match (d.metadata.watch(&d.keys.surplus_copies_prefix()).await, sweep(d).await) {
            (Ok(mut changes), Ok(true)) => {
                retries.reset();
                changes.recv().await;
            }
            (Ok(_), Ok(false)) => {}
            (Err(error), _) | (_, Err(error)) => tracing::debug!(%error, "cannot delete surplus copies yet"),
        }
        tokio::time::sleep(retries.next_delay()).await;
    }
}

/// Returns whether all listed copies were deleted.
pub(super) async fn sweep(d: &Deps) -> Result<bool, MetaError> {
    let prefix = d.keys.surplus_copies_prefix();
    let mut pages = Pages::new(&*d.metadata, &prefix);
    let mut is_complete = true;
    while let Some(page) = pages.next().await? {
        tokio::time::sleep(DELAY).await;
        for records in page.chunks(CONCURRENCY) {
            let deletions: Vec<_> = records.iter().map(|record| delete(d, record)).collect();
            is_complete &= !try_join_all(deletions).await?.contains(&false);
        }
    }
    Ok(is_complete)
}

async fn delete(d: &Deps, record: &Record) -> Result<bool, MetaError> {
    let (Some((ledger, id)), Ok(incarnation)) =
        (d.keys.surplus_copy_of_key(&record.key), record.value[..].try_into())
    else {
        tracing::error!(key = record.key, "cannot decode the record of a surplus copy; the copy is kept");
        return Ok(false);
    };
    let bookie = BookieRef { id, incarnation: Incarnation(u64::from_be_bytes(incarnation)) };
    let mut ops = vec![Op::delete(&record.key)];
    if !d.bookies.placement.is_removed(&bookie) {
        let is_running =
            d.bookies.registry.view().bookies.get(&bookie.id).is_some_and(|it| it.live.is_some());
        // Another leader may have deleted the copy since the listing, and then moved the ledger back.
        if !is_running || d.metadata.get(&record.key).await?.as_ref() != Some(record) {
            return Ok(false);
        }
        match d.bookies.rpc.delete(&bookie, ledger).await {
            Ok(()) => ops.push(Op::delete(d.keys.former_holder(ledger, &bookie.id))),
            // The bookie stays a former holder, so the ledger's deletion reaches whatever it has kept.
            Err(ControlError::WrongIncarnation) => {}
            Err(_) => return Ok(false),
        }
    }
    let txn = Txn { compares: vec![Compare::ModRevision(record.key.clone(), record.mod_revision)], ops };
    d.metadata.pace(txn.bytes()).await;
    d.metadata.txn(txn).await.map(|_| true)
}
