//! Deletes side ledgers whose writer failed before a topic record listed them.
//!
//! A wrong guess that a writer is dead is safe. The deletion and the transaction that lists the ledger both
//! compare and remove the ledger's `side/` key, so only one of them commits.

use crate::managed_ledger::deps::Deps;
use crate::managed_ledger::{record, tombstones};
use geminga_bookie_client::ledgers::RecoverError;
use geminga_common::ids::{LedgerId, TopicId};
use geminga_common::metadata::{Compare, Op, Record, Txn, TxnOutcome, list_all};

/// Deletes the unlisted side ledgers that this broker no longer writes, and those of dead brokers.
///
/// # Errors
/// The last failure, if a ledger could not be deleted. The others are still deleted.
pub async fn delete_abandoned(deps: &Deps) -> Result<(), RecoverError> {
    let mut result = Ok(());
    for key in list_all(&*deps.meta, &deps.keys.side_writers_prefix()).await? {
        let Some(id) = deps.keys.side_ledger_of_key(&key.key) else { continue };
        let writer = String::from_utf8_lossy(&key.value);
        let is_alive = if writer == deps.side_writers.broker {
            deps.side_writers.writing.lock().contains(&id)
        } else {
            deps.meta.get(&deps.keys.live_broker(&writer)).await?.is_some()
        };
        if !is_alive {
            result = delete(deps, id, &key).await.and(result);
        }
    }
    result
}

async fn delete(deps: &Deps, id: LedgerId, key: &Record) -> Result<(), RecoverError> {
    let recovered = match deps.ledgers.recover(id).await {
        Ok(recovered) => recovered,
        // The ledger has been listed or deleted since its key was read.
        Err(RecoverError::NoRecord(_)) => return Ok(()),
        Err(error) => return Err(error),
    };
    let topic = recovered.attributes.map_or(TopicId(0), |attributes| attributes.topic);
    let tombstone = record::encode_tombstone(&recovered.closed, topic, deps.clock.wall_ms());
    let mut txn = Txn { compares: recovered.compares, ops: recovered.ops };
    txn.compares.push(Compare::ModRevision(key.key.clone(), key.mod_revision));
    txn.ops.extend([Op::delete(key.key.clone()), Op::put(deps.keys.tombstone(id), tombstone)]);
    if let TxnOutcome::Committed(_) = deps.meta.txn(txn).await? {
        tombstones::delete_ledgers(deps, vec![recovered.closed]);
    }
    Ok(())
}
