//! Turns trimmed ranges of archives into garbage records, which the sweep of the object store then deletes.
//!
//! A node becomes garbage with the last ledger below it. The ranges of a topic are handled in order, so no remaining
//! range needs a deleted node. Each step stores its progress in the same transaction, and any broker may run it.

use super::format::ArchiveGarbage;
use super::source::{ListError, NodeCache, Nodes, Source};
use geminga_common::error::Coded as _;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetaError, MetadataStore, Op, Pages, Record, Txn, TxnOutcome};
use geminga_offload::key::ARCHIVE_NODE;
use geminga_offload::state::OffloadState;
use std::collections::BTreeMap;

/// The most ledgers in one transaction, which also has their nodes.
const STEP: u64 = 96;
/// The approximate size of a garbage record with its key.
const GARBAGE_BYTES: usize = 100;

/// Schedules the deletion of all trimmed objects and nodes. Returns whether nothing remains.
///
/// # Errors
/// The trimmed ranges cannot be listed.
pub async fn sweep_archives(
    meta: &dyn MetadataStore,
    keys: &Keys,
    nodes: &dyn Nodes,
) -> Result<bool, MetaError> {
    let prefix = keys.archive_garbage_prefix();
    let cache = NodeCache::default();
    let mut pages = Pages::new(meta, &prefix);
    let mut unfinished = None;
    while let Some(page) = pages.next().await? {
        for stored in page {
            let topic = stored.key.rsplit_once('/').map(|(topic, _)| topic.to_owned());
            if unfinished == topic {
                continue;
            }
            let swept = sweep_range(meta, keys, (nodes, &cache), &stored).await;
            if let Err(error) = &swept {
                tracing::warn!(code = %error.code(), key = %stored.key, %error, "cannot list trimmed ledgers to delete their objects; will retry");
            }
            if swept != Ok(true) {
                unfinished = topic;
            }
        }
    }
    Ok(unfinished.is_none())
}

/// Returns false if another broker works on the range.
async fn sweep_range(
    meta: &dyn MetadataStore,
    keys: &Keys,
    nodes: (&dyn Nodes, &NodeCache),
    stored: &Record,
) -> Result<bool, ListError> {
    let mut range = ArchiveGarbage::decode(&stored.value)?;
    let mut revision = stored.mod_revision;
    let source = Source { meta, keys, nodes: Some(nodes), topic: (range.topic, 0) };
    while !range.numbers.is_empty() {
        let to = range.numbers.end.min(range.numbers.start + STEP);
        let (ledgers, links) = source.archived(&range.roots, range.numbers.start..to).await?;
        let objects = ledgers.into_iter().map(|it| (it.offload.key_ledger(it.id()), it.offload));
        let finished = links.into_iter().filter(|link| link.end <= to);
        let mut puts = BTreeMap::new();
        for (ledger, state) in
            objects.chain(finished.map(|it| (ARCHIVE_NODE, OffloadState::Released(it.object))))
        {
            if let Some(garbage) =
                state.remove(range.not_before_ms, 0).0.filter(|it| Some(it.attempt) != range.kept)
            {
                puts.insert(keys.object_garbage(garbage.attempt.0), garbage.encode(range.topic, ledger));
            }
        }
        range.numbers.start = to;
        let key = stored.key.clone();
        let mut ops: Vec<_> = puts.into_iter().map(|(key, value)| Op::put(key, value)).collect();
        ops.push(if range.numbers.is_empty() { Op::delete(&key) } else { Op::put(&key, range.encode()) });
        meta.pace(stored.value.len() + ops.len() * GARBAGE_BYTES).await;
        match meta.txn(Txn { compares: vec![Compare::ModRevision(key, revision)], ops }).await? {
            TxnOutcome::Committed(next) => revision = next,
            TxnOutcome::CompareFailed => return Ok(false),
        }
    }
    Ok(true)
}
