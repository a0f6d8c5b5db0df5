//! Keeps the objects that backups refer to. The sweep leaves their garbage records in place.
//!
//! A record has the byte 1 (version), then the lowest and the highest ledger id in the keys of the protected objects,
//! each as 8 bytes, big endian.

use geminga_common::ids::{LedgerId, TopicId};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetaError, MetadataStore, Op, Pages, Txn, TxnOutcome, list_all};
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::ops::RangeInclusive;

const VERSION: u8 = 1;

fn encode(ledgers: &RangeInclusive<u64>) -> Vec<u8> {
    [&[VERSION][..], &ledgers.start().to_be_bytes(), &ledgers.end().to_be_bytes()].concat()
}

/// An unreadable record protects everything.
fn decode(value: &[u8]) -> RangeInclusive<u64> {
    match value.strip_prefix(&[VERSION]).map(<[u8]>::as_chunks) {
        Some((&[first, last], [])) => u64::from_be_bytes(first)..=u64::from_be_bytes(last),
        _ => 0..=u64::MAX,
    }
}

/// Adds ledgers to those that the backups in `repository` protect.
pub async fn extend(
    meta: &dyn MetadataStore,
    keys: &Keys,
    repository: u64,
    topic: TopicId,
    ledgers: RangeInclusive<u64>,
) -> Result<(), MetaError> {
    let key = keys.protection(topic, Some(repository));
    loop {
        let (old, unchanged) = match meta.get(&key).await? {
            Some(it) => (Some(decode(&it.value)), Compare::ModRevision(key.clone(), it.mod_revision)),
            None => (None, Compare::Absent(key.clone())),
        };
        let known = old.as_ref().unwrap_or(&ledgers);
        let new = *known.start().min(ledgers.start())..=*known.end().max(ledgers.end());
        let txn = Txn { compares: vec![unchanged], ops: vec![Op::put(&key, encode(&new))] };
        if old == Some(new) || meta.txn(txn).await? != TxnOutcome::CompareFailed {
            return Ok(());
        }
    }
}

/// Releases each topic's ledgers before the one in `needed`, and all ledgers of other topics.
pub async fn release(
    meta: &dyn MetadataStore,
    keys: &Keys,
    repository: u64,
    needed: &HashMap<TopicId, u64>,
) -> Result<(), MetaError> {
    let prefix = keys.protections_prefix();
    let mut pages = Pages::new(meta, &prefix);
    while let Some(page) = pages.next().await? {
        for stored in page {
            let own = keys.protection_of_key(&stored.key).filter(|it| it.1 == repository);
            let Some((topic, _)) = own else { continue };
            let old = decode(&stored.value);
            let op = match needed.get(&topic) {
                Some(first) if first <= old.start() => continue,
                Some(first) => Op::put(&stored.key, encode(&(*first..=*old.end()))),
                None => Op::delete(&stored.key),
            };
            // If a running backup has changed the record, the next call releases the ledgers.
            let compares = vec![Compare::ModRevision(stored.key, stored.mod_revision)];
            meta.txn(Txn { compares, ops: vec![op] }).await?;
        }
    }
    Ok(())
}

/// The protections that one sweep has read.
#[derive(Default)]
pub(crate) struct Protections(HashMap<TopicId, Vec<RangeInclusive<u64>>>);

impl Protections {
    pub(crate) async fn cover(
        &mut self,
        meta: &dyn MetadataStore,
        keys: &Keys,
        topic: TopicId,
        ledger: LedgerId,
    ) -> Result<bool, MetaError> {
        let ranges = match self.0.entry(topic) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let stored = list_all(meta, &keys.protection(topic, None)).await?;
                new.insert(stored.iter().map(|it| decode(&it.value)).collect())
            }
        };
        Ok(ranges.iter().any(|range| range.contains(&ledger.0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_matches_its_golden_bytes() {
        let golden = b"\x01\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x09";
        assert_eq!((encode(&(3..=9)), decode(golden)), (golden.to_vec(), 3..=9));
        assert_eq!(decode(&golden[..9]), 0..=u64::MAX);
    }
}
