//! Ledger id allocation. Ids are 64-bit, unique in the cluster and never reused. A process leases a block of
//! 10 000 with one compare-and-set on a counter that only increases.
//!
//! A block is discarded if it has no id above the caller's previous ledger, because clients compare ledger
//! ids as numbers. It is also discarded after [`ID_LIFETIME`], because bookies eventually reject adds to old
//! ids (see the `watermark` module). After a lease with an unknown outcome, the caller retries; at worst a
//! block stays unused.

use super::client::watermark_value;
use geminga_common::ids::LedgerId;
use geminga_common::metadata::{Compare, MetaError, MetadataStore, Op, Txn, TxnOutcome};
use std::time::Duration;
use tokio::time::Instant;

/// How long a leased block may be used for allocation, and how long an allocated id may be used to create a
/// ledger. After that, the creation may be rejected, because bookies eventually refuse adds to old ids (see
/// the `watermark` module).
pub const ID_LIFETIME: Duration = Duration::from_secs(3600);
/// Number of ledger ids that a process reserves with one metadata write.
const BLOCK: u64 = 10_000;
/// Ledger ids stay below this value because Pulsar clients read them as signed integers.
const END: u64 = 1 << 63;

/// The block of ledger ids that this process has leased. The lock is held while leasing, so concurrent
/// callers share one new block.
#[derive(Default)]
pub(super) struct IdBlocks {
    block: tokio::sync::Mutex<Block>,
}

/// The unused ledger ids that this process has reserved: from `next` up to `end`, exclusive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Block {
    next: u64,
    end: u64,
    leased: Option<Instant>,
}

impl Block {
    fn take(&mut self, floor: u64) -> Option<LedgerId> {
        let id = self.next.max(floor);
        if id >= self.end || self.leased.is_none_or(|at| at.elapsed() >= ID_LIFETIME) {
            return None;
        }
        self.next = id + 1;
        Some(LedgerId(id))
    }
}

impl IdBlocks {
    pub(super) async fn allocate(
        &self,
        meta: &dyn MetadataStore,
        key: &str,
        above: Option<LedgerId>,
    ) -> Result<LedgerId, MetaError> {
        let floor = above.map_or(0, |id| id.0.saturating_add(1));
        let mut block = self.block.lock().await;
        loop {
            if let Some(id) = block.take(floor) {
                return Ok(id);
            }
            *block = lease(meta, key, floor).await?;
        }
    }
}

async fn lease(meta: &dyn MetadataStore, key: &str, floor: u64) -> Result<Block, MetaError> {
    loop {
        let begun = Instant::now();
        let (counter, unchanged) = counter(meta, key).await?;
        // `floor` is the lowest id that the caller accepts. If the counter is below it, the metadata was
        // restored from an old backup and the ids in between may be in use, so skip them.
        let next = counter.max(floor);
        let end = next.saturating_add(BLOCK);
        if end > END {
            return Err(MetaError::Invalid("ledger ids are exhausted"));
        }
        if set(meta, key, end, unchanged).await? {
            return Ok(Block { next, end, leased: Some(begun) });
        }
    }
}

/// Raises the ledger id counter so that all ids reserved from now on are greater than `above`. Blocks of ids
/// that are already reserved stay valid, so the caller must ensure that no running process uses one.
///
/// # Errors
/// The metadata store returned an error. If the outcome is unknown, call this again.
pub async fn raise(meta: &dyn MetadataStore, key: &str, above: LedgerId) -> Result<(), MetaError> {
    let wanted = above.0.saturating_add(1);
    if wanted >= END {
        return Err(MetaError::Invalid("ledger ids are exhausted"));
    }
    loop {
        let (counter, unchanged) = counter(meta, key).await?;
        if counter >= wanted || set(meta, key, wanted, unchanged).await? {
            return Ok(());
        }
    }
}

/// Returns the first ledger id that no process has reserved. A ledger with this id or a higher one is unknown
/// to this metadata store.
///
/// # Errors
/// Metadata errors.
pub async fn next_unleased(meta: &dyn MetadataStore, key: &str) -> Result<LedgerId, MetaError> {
    Ok(LedgerId(counter(meta, key).await?.0))
}

/// Returns the first ledger id that no process has reserved, and the transaction condition that the id
/// counter is unchanged.
async fn counter(meta: &dyn MetadataStore, key: &str) -> Result<(u64, Compare), MetaError> {
    let Some(record) = meta.get(key).await? else { return Ok((1, Compare::Absent(key.to_owned()))) };
    let value: Option<[u8; 9]> = record.value.as_ref().try_into().ok();
    let Some([1, digits @ ..]) = value else {
        return Err(MetaError::Invalid("cannot decode the ledger id counter"));
    };
    Ok((u64::from_be_bytes(digits), Compare::ModRevision(key.to_owned(), record.mod_revision)))
}

async fn set(meta: &dyn MetadataStore, key: &str, to: u64, unchanged: Compare) -> Result<bool, MetaError> {
    let ops = vec![Op::put(key, watermark_value(LedgerId(to)))];
    let outcome = meta.txn(Txn { compares: vec![unchanged], ops }).await?;
    Ok(matches!(outcome, TxnOutcome::Committed(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_block_yields_no_ids() {
        let leased = |ago| Block { next: 5, end: 9, leased: Instant::now().checked_sub(ago) };
        assert_eq!(leased(ID_LIFETIME / 2).take(0), Some(LedgerId(5)));
        assert_eq!(leased(ID_LIFETIME).take(0), None);
    }
}
