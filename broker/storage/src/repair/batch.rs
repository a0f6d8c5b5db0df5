//! The metadata writes around copying a ledger. Changes are collected by owner record, so that a record with
//! many ledgers is not rewritten for each. Dropping a batch is safe: the next attempt reuses the copies.

use super::deps::Deps;
use super::owner_list::OwnerList;
use super::owner_record::{self, Change, Published};
use geminga_bookie_client::record::{ClosedLedger, OpId};
use geminga_bookie_client::repair::former_holders;
use geminga_bookie_client::rpc::BookieRef;
use geminga_common::clock::Mono;
use geminga_common::ids::LedgerId;
use geminga_common::metadata::{Compare, MetaError, Op, Txn, TxnOutcome};
use geminga_common::rng::Rng;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of changes of one record at which a batch is stored. They fill two or three transactions.
const CHANGES_MAX: usize = 126;
/// The age at which a batch is stored. Readers do not use the new copies before that.
const AGE_MAX: Duration = Duration::from_secs(5);

/// Changes that are not stored yet, each with its caller's context.
pub(super) struct Batch<T> {
    owners: BTreeMap<String, (Vec<Change>, Vec<T>)>,
    due_at: Option<Mono>,
}

/// The outcome of one change.
pub(super) struct Stored<T> {
    pub(super) key: String,
    pub(super) ledger: LedgerId,
    pub(super) context: T,
    /// Whether the owner record still lists the ledger, or why the change could not be stored.
    pub(super) is_listed: Result<bool, String>,
}

impl<T> Default for Batch<T> {
    fn default() -> Self {
        Self { owners: BTreeMap::new(), due_at: None }
    }
}

impl<T> Batch<T> {
    /// Adds a change to the record at `key`. `begun` is the time at which its copying began.
    pub(super) fn add(&mut self, key: &str, change: Change, context: T, begun: Mono) {
        let (changes, contexts) = self.owners.entry(key.to_owned()).or_default();
        changes.push(change);
        contexts.push(context);
        self.due_at =
            if changes.len() >= CHANGES_MAX { Some(begun) } else { self.due_at.or(Some(begun + AGE_MAX)) };
    }

    pub(super) fn is_due(&self, now: Mono) -> bool {
        self.due_at.is_some_and(|due_at| now >= due_at)
    }

    pub(super) async fn store(self, d: &Deps, rng: &Mutex<Rng>) -> Result<Vec<Stored<T>>, MetaError> {
        let mut stored = Vec::new();
        for (key, (changes, contexts)) in self.owners {
            let op_id = OpId(rng.lock().next_u64());
            let outcomes = owner_record::publish(&*d.metadata, &d.keys, &key, &changes, op_id).await;
            for (at, (change, context)) in changes.iter().zip(contexts).enumerate() {
                let is_listed = match outcomes.as_ref().map(|outcomes| &outcomes[at]) {
                    Ok(Published::Done) => Ok(true),
                    Ok(Published::Absent) if delete_new_copies(d, &key, &change.old, &change.new).await? => {
                        Ok(false)
                    }
                    Ok(Published::Absent) => Err("its topic or cursor log still lists it as open".to_owned()),
                    Ok(Published::Moved) => Err("its record is being changed concurrently".to_owned()),
                    // One invalid record must not block the ledgers of all others.
                    Err(error @ (MetaError::Invalid(_) | MetaError::TooLarge(_))) => Err(error.to_string()),
                    Err(error) => return Err(error.clone()),
                };
                stored.push(Stored { key: key.clone(), ledger: change.old.id, context, is_listed });
            }
        }
        Ok(stored)
    }
}

/// Records that a bookie is about to receive copies. Returns false if its earlier copy still awaits deletion.
pub(super) async fn note_destination(d: &Deps, ledger: LedgerId, to: &BookieRef) -> Result<bool, MetaError> {
    let note = former_holders::record_holder(&d.keys, ledger, to);
    // A stuck repair is repeated without end, and must not add to etcd's history each time.
    let stored = d.metadata.get(note.key()).await?.map(|stored| Op::put(stored.key, stored.value));
    let ops = if stored.as_ref() == Some(&note) { Vec::new() } else { vec![note] };
    let mut compares = vec![Compare::Absent(d.keys.surplus_copy(ledger, &to.id))];
    compares.extend(stored.map(|stored| Compare::Exists(stored.key().to_owned())));
    Ok(d.metadata.txn(Txn { compares, ops }).await? != TxnOutcome::CompareFailed)
}

/// Deletes the new copies of a ledger that was deleted while it was being copied. A ledger that its topic
/// or cursor log still lists, even as open, is left alone, because the next attempt reuses the copies.
/// Returns whether the ledger was deleted.
async fn delete_new_copies(
    d: &Deps,
    key: &str,
    old: &ClosedLedger,
    new: &ClosedLedger,
) -> Result<bool, MetaError> {
    if let Some(owner) = d.metadata.get(key).await?
        && OwnerList::read(&*d.metadata, &d.keys, &owner, &[old.id]).await?.is_none_or(|it| it.has(old.id))
    {
        return Ok(false);
    }
    let before = former_holders::members(&old.fragments);
    let after = former_holders::members(&new.fragments);
    for member in after.difference(&before) {
        if let Err(error) = d.bookies.rpc.delete(member, old.id).await {
            tracing::warn!(
                ledger = %old.id, bookie = %member, %error,
                "cannot delete the new copies of a deleted ledger"
            );
            continue;
        }
        let note = Op::delete(d.keys.former_holder(old.id, &member.id));
        d.metadata.txn(Txn { compares: Vec::new(), ops: vec![note] }).await?;
    }
    Ok(true)
}
