//! Allocates topic ids, which are 64-bit and never reused. A broker reserves a block of ids with one
//! compare-and-set, so that a thousand partitions created at once do not contend on the counter.
//!
//! The unused rest of a block is abandoned when the process ends, and so is a reservation with an unknown
//! outcome.

use super::record::{RecordError, decode_counter, encode_counter};
use geminga_bookie_client::registry::rollback_detection::id_after_rollback;
use geminga_common::ids::TopicId;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetaError, MetadataStore, Op, Txn, TxnOutcome};

/// Number of ids that a broker reserves at once.
const BLOCK: u64 = 1_000;

/// This broker's current block of ids. The lock is held while a block is reserved, so that concurrent callers
/// share it instead of each reserving their own.
#[derive(Debug, Default)]
pub struct TopicIds {
    block: tokio::sync::Mutex<std::ops::Range<u64>>,
}

impl TopicIds {
    /// An id that no topic has had.
    pub(super) async fn next(&self, meta: &dyn MetadataStore, keys: &Keys) -> Result<TopicId, RaiseError> {
        let mut block = self.block.lock().await;
        loop {
            if let Some(id) = block.next() {
                return Ok(TopicId(id));
            }
            if let Some(leased) = lease(meta, keys).await? {
                *block = leased;
            }
        }
    }
}

/// Reserves a block of ids. Returns `None` if another broker changed the counter first.
async fn lease(meta: &dyn MetadataStore, keys: &Keys) -> Result<Option<std::ops::Range<u64>>, RaiseError> {
    let key = keys.topic_ids();
    let (last, unchanged) = counter(meta, &key).await?;
    let end = last.checked_add(BLOCK).ok_or(RecordError::Inconsistent("topic ids are exhausted"))?;
    let won = set(meta, key, end, unchanged).await?;
    Ok(won.then_some(last + 1..end + 1))
}

/// Why the topic id counter in the metadata store could not be increased.
#[derive(Debug, thiserror::Error)]
pub enum RaiseError {
    /// The stored topic id counter cannot be decoded.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// The metadata store failed. Retry.
    #[error(transparent)]
    Meta(#[from] MetaError),
}

/// Ensures that all ids reserved from now on are greater than `above`. No broker may be running, because it
/// could hold an older block.
pub async fn raise(meta: &dyn MetadataStore, keys: &Keys, above: TopicId) -> Result<(), RaiseError> {
    loop {
        let key = keys.topic_ids();
        let (last, unchanged) = counter(meta, &key).await?;
        if last >= above.0 || set(meta, key, above.0, unchanged).await? {
            return Ok(());
        }
    }
}

/// Skips a large range of ids after metadata is restored from a backup, so that ids issued since the backup
/// are not reused. No broker may be running.
pub async fn pass_over(meta: &dyn MetadataStore, keys: &Keys, wall_ms: u64) -> Result<(), RaiseError> {
    let (last, _) = counter(meta, &keys.topic_ids()).await?;
    raise(meta, keys, TopicId(id_after_rollback(last, wall_ms))).await
}

/// Reads the last reserved topic id. Also returns a transaction condition that the counter is still
/// unchanged.
async fn counter(meta: &dyn MetadataStore, key: &str) -> Result<(u64, Compare), RaiseError> {
    Ok(match meta.get(key).await? {
        None => (0, Compare::Absent(key.to_owned())),
        Some(r) => (decode_counter(&r.value)?, Compare::ModRevision(key.to_owned(), r.mod_revision)),
    })
}

async fn set(meta: &dyn MetadataStore, key: String, to: u64, unchanged: Compare) -> Result<bool, MetaError> {
    let txn = Txn { compares: vec![unchanged], ops: vec![Op::put(key, encode_counter(to))] };
    Ok(matches!(meta.txn(txn).await?, TxnOutcome::Committed(_)))
}
