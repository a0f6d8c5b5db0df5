//! Finds out whether a piece of work has read a cached record that was behind the metadata store.

use super::UntypedCache;
use futures::future::try_join_all;
use geminga_common::metadata::{MetaError, MetadataStore, Revision};
use std::cell::RefCell;
use std::sync::Arc;

/// A request reads the records that it names first. Later reads are those of lists.
const READS_MAX: usize = 16;

tokio::task_local! {
    static READS: RefCell<Vec<Read>>;
}

struct Read {
    cache: Arc<UntypedCache>,
    key: String,
    /// `None` if the cache had no record.
    revision: Option<Revision>,
}

/// The single records that a future has looked up in the caches, and what it has found.
pub struct CacheReads(Vec<Read>);

impl CacheReads {
    /// Runs `work`, and also returns its reads.
    pub async fn of<T>(work: impl Future<Output = T>) -> (T, Self) {
        READS.scope(RefCell::default(), async { (work.await, Self(READS.with(RefCell::take))) }).await
    }

    /// Reads the same records from the store into the caches. Returns whether one of them differs from what was found.
    pub async fn catch_up(self, store: &dyn MetadataStore) -> Result<bool, MetaError> {
        let refreshes: Vec<_> = self.0.iter().map(|read| read.cache.refresh(store, &read.key)).collect();
        try_join_all(refreshes).await?;
        Ok(self.0.iter().any(|read| read.cache.revision(&read.key) != read.revision))
    }
}

/// Does nothing outside [`CacheReads::of`].
pub(super) fn record(cache: &Arc<UntypedCache>, key: &str, revision: Option<Revision>) {
    let _not_recording = READS.try_with(|reads| {
        let mut reads = reads.borrow_mut();
        if reads.len() < READS_MAX && reads.iter().all(|read| read.key != key) {
            reads.push(Read { cache: cache.clone(), key: key.to_owned(), revision });
        }
    });
}
