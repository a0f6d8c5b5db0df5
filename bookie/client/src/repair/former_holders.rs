//! Tracks *former holders*: bookies that may have copies of a ledger but are in none of its ensembles. A
//! replaced bookie may return with its data, and a repair or recovery may abandon a destination after copying
//! to it.
//!
//! Readers never use these copies, but deleting the ledger must reach them. Each such bookie therefore gets a
//! key `was/{ledger}/{bookie}`, written with the change that replaces it or before the first copy.

use crate::record::Fragment;
use crate::registry::record::BookieRecord;
use crate::rpc::BookieRef;
use geminga_common::ids::{Incarnation, LedgerId};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore, Op, Record, TXN_OPS_MAX, Txn, list_all};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the distinct bookies in these fragments.
#[must_use]
pub fn members(fragments: &[Fragment]) -> BTreeSet<BookieRef> {
    fragments.iter().flat_map(|f| f.ensemble.iter().flatten()).cloned().collect()
}

/// Returns the operation that records that a bookie outside the ensembles may have copies of a ledger.
#[must_use]
pub fn record_holder(keys: &Keys, ledger: LedgerId, holder: &BookieRef) -> Op {
    Op::put(keys.former_holder(ledger, &holder.id), holder.incarnation.0.to_be_bytes().to_vec())
}

/// Returns the metadata operations that keep the list of a ledger's former bookies current when the fragments
/// `old` become `new`. They list bookies that leave and unlist bookies that join. A bookie that stays under
/// another incarnation is not listed.
#[must_use]
pub fn holder_updates(keys: &Keys, ledger: LedgerId, old: &[Fragment], new: &[Fragment]) -> Vec<Op> {
    let before = members(old);
    let after = members(new);
    let left = before.iter().filter(|member| !after.iter().any(|stays| stays.id == member.id));
    let joined = after.iter().filter(|member| !before.contains(member));
    let struck = joined.map(|member| (&member.id, Op::delete(keys.former_holder(ledger, &member.id))));
    // A transaction must not name a key twice, so keep one operation per bookie id.
    let notes: BTreeMap<_, _> =
        left.map(|member| (&member.id, record_holder(keys, ledger, member))).chain(struck).collect();
    notes.into_values().collect()
}

/// Lists the bookies outside a ledger's ensembles that may have copies, with their keys. An undecodable key
/// or value is an error, because that bookie may still have copies.
pub(crate) async fn holders(
    meta: &dyn MetadataStore,
    keys: &Keys,
    ledger: LedgerId,
) -> Result<Vec<(String, BookieRef)>, MetaError> {
    let stored = list_all(meta, &keys.former_holders_prefix(ledger)).await?;
    let holder = |record: Record| {
        let (_, id) = keys.former_holder_of_key(&record.key)?;
        let incarnation = u64::from_be_bytes(record.value.as_ref().try_into().ok()?);
        Some((record.key, BookieRef { id, incarnation: Incarnation(incarnation) }))
    };
    let unreadable = MetaError::Invalid("cannot decode the list of bookies that used to hold a ledger");
    stored.into_iter().map(holder).collect::<Option<_>>().ok_or(unreadable)
}

/// Returns the bookie's current incarnation, if it has a record. An undecodable bookie
/// record is an error, because it may name a new incarnation.
pub(crate) async fn registered(
    meta: &dyn MetadataStore,
    keys: &Keys,
    store: &BookieRef,
) -> Result<Option<BookieRef>, MetaError> {
    let Some(stored) = meta.get(&keys.bookie(&store.id)).await? else { return Ok(None) };
    let record = BookieRecord::decode(&stored.value);
    let record = record.map_err(|_| MetaError::Invalid("cannot decode the bookie record"))?;
    Ok(Some(BookieRef { id: store.id.clone(), incarnation: record.incarnation }))
}

/// Deletes the metadata keys that list bookies outside a ledger's ensembles as having copies. Call it after
/// all these bookies have deleted their copies.
pub(crate) async fn forget(
    meta: &dyn MetadataStore,
    keys: impl Iterator<Item = String>,
) -> Result<(), MetaError> {
    let ops: Vec<Op> = keys.map(Op::delete).collect();
    for ops in ops.chunks(TXN_OPS_MAX) {
        meta.txn(Txn { compares: Vec::new(), ops: ops.to_vec() }).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::ids::{BookieId, EntryId};

    fn fragment(members: &[(&str, u64)]) -> Fragment {
        let member = |(id, incarnation): &(&str, u64)| {
            Some(BookieRef { id: BookieId::new(id).unwrap(), incarnation: Incarnation(*incarnation) })
        };
        Fragment { first: EntryId(0), ensemble: members.iter().map(member).collect() }
    }

    /// Two fragments may contain different incarnations of one bookie, but a transaction must not name a key
    /// twice.
    #[test]
    fn each_bookie_is_recorded_once_with_its_latest_incarnation() {
        let keys = Keys::new("c");
        let ledger = LedgerId(5);
        let old = [fragment(&[("a", 1), ("x", 1)]), fragment(&[("a", 1), ("x", 2)])];
        let new = [fragment(&[("a", 3), ("d", 1)]), fragment(&[("a", 4), ("d", 1)])];
        let latest = BookieRef { id: BookieId::new("x").unwrap(), incarnation: Incarnation(2) };
        let struck = ["a", "d"].map(|id| Op::delete(keys.former_holder(ledger, &BookieId::new(id).unwrap())));
        let ops = holder_updates(&keys, ledger, &old, &new);
        assert!(
            ops.contains(&record_holder(&keys, ledger, &latest)) && struck.iter().all(|op| ops.contains(op))
        );
        assert_eq!(ops.len(), 3);
    }
}
