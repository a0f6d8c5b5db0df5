//! A [`BlobStore`] wrapper that blocks access until the store is confirmed as this cluster's. Brokers reach
//! the bucket only through it.
//!
//! The store can be swapped under a running broker; for example, an unmounted file system leaves an empty
//! directory. [`BlobStore::check_identity`] therefore reads the identity on every call, and uploads, releases
//! and deletions call it before and after their work. Other calls rely on the last result. After a mismatch,
//! every call checks again and fails with the reason until the right store is back. Concurrent callers share
//! one check.

use super::{
    IdentityDecodeError, IdentityObject, IdentityRecord, InBucket, Step, StoreId, StoreMismatch, decide,
    read_identity,
};
use crate::blob::{
    BlobError, BlobStore, ChunkStream, ListedObject, Part, StoreFuture, ThrottleStats, UploadId,
};
use crate::injected_bugs::{InjectedBug, active};
use crate::key;
use crate::store_name::StoreName;
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use geminga_common::clock::Clock;
use geminga_common::error::Coded as _;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetaError, MetadataStore, Op, Record, Txn, TxnOutcome};
use geminga_common::rng::Rng;
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Maximum steps in one identity check. Claiming an unused store for this cluster takes four steps, and
/// competing brokers may force each to be repeated.
const STEPS_MAX: usize = 16;

/// The result of checking which cluster an object store belongs to, if the check did not refuse the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ownership {
    /// The store belongs to this cluster.
    Confirmed,
    /// No cluster has marked this store as its own, and this cluster has no other. The first use claims it.
    Unclaimed,
}

/// The cluster name and the configured store.
pub struct StoreLocation {
    /// Name of the cluster.
    pub cluster: String,
    /// The store's URL and endpoint, without secrets.
    pub here: String,
    /// The store's name in the configuration.
    pub store: StoreName,
}

/// Wraps an object store and refuses requests unless the store belongs to this cluster.
pub struct GuardedStore {
    blobs: Arc<dyn BlobStore>,
    meta: Arc<dyn MetadataStore>,
    clock: Arc<dyn Clock>,
    rng: Mutex<Rng>,
    place: StoreLocation,
    /// The confirmed store id. Cleared when a check finds a different identity or none.
    confirmed: Mutex<Option<StoreId>>,
    /// Number of finished checks of the store's identity. A caller that waited while another check finished
    /// reuses that check's result.
    checks_done: AtomicU64,
    last_error: tokio::sync::Mutex<Option<BlobError>>,
}

impl GuardedStore {
    /// Wraps an object store so that it is used only once it is known to belong to this cluster.
    #[must_use]
    pub fn new(
        blobs: Arc<dyn BlobStore>,
        meta: Arc<dyn MetadataStore>,
        clock: Arc<dyn Clock>,
        rng: Rng,
        place: StoreLocation,
    ) -> Self {
        Self {
            blobs,
            meta,
            clock,
            rng: Mutex::new(rng),
            place,
            confirmed: Default::default(),
            checks_done: Default::default(),
            last_error: Default::default(),
        }
    }

    /// Checks that the store is this cluster's or unused, without claiming an unused one.
    ///
    /// # Errors
    /// The store is not this cluster's, or the check could not be completed.
    pub async fn check(&self) -> Result<Ownership, BlobError> {
        self.resolve(false).await
    }

    /// Returns once the store is confirmed as this cluster's. Claims an unused store by writing its identity.
    async fn ensure_confirmed(&self) -> Result<(), BlobError> {
        if self.confirmed.lock().is_some() {
            return Ok(());
        }
        let before = self.checks_done.load(Ordering::Acquire);
        let mut last_error = self.last_error.lock().await;
        if self.confirmed.lock().is_some() {
            return Ok(());
        }
        if let (true, Some(error)) = (self.checks_done.load(Ordering::Acquire) > before, &*last_error) {
            return Err(error.clone());
        }
        let result = self.resolve(true).await;
        self.checks_done.fetch_add(1, Ordering::AcqRel);
        match result {
            Ok(_) => {
                if last_error.take().is_some() {
                    tracing::info!(store = self.place.here, "object store is this cluster's; resuming use");
                }
                Ok(())
            }
            Err(error) => {
                if last_error.as_ref() != Some(&error) {
                    tracing::warn!(
                        code = %error.code(),
                        %error,
                        "cannot confirm that the object store belongs to this cluster; suspending its use"
                    );
                }
                *last_error = Some(error.clone());
                Err(error)
            }
        }
    }

    /// Reads the bucket's identity again, even if it is already confirmed.
    async fn recheck(&self) -> Result<(), BlobError> {
        let known = *self.confirmed.lock();
        if let Some(id) = known
            && !active(InjectedBug::CheckIdentityOnce)
        {
            match read_identity(&*self.blobs, &self.place.cluster).await? {
                InBucket::Is(tag) if tag.id == id => return Ok(()),
                // The full check below either confirms the store again or reports the mismatch.
                _ => *self.confirmed.lock() = None,
            }
        }
        self.ensure_confirmed().await
    }

    /// Rechecks the store's identity after a "not found", which may only mean that the store was swapped.
    async fn recheck_if_absent<T>(&self, found: Result<T, BlobError>) -> Result<T, BlobError> {
        if matches!(found, Err(BlobError::NotFound(_))) {
            self.recheck().await?;
        }
        found
    }

    /// Compares the store ids in the bucket and in metadata. With `claim`, an unused bucket is marked as this
    /// cluster's; without it, an unused bucket is reported as `Unclaimed`.
    async fn resolve(&self, claim: bool) -> Result<Ownership, BlobError> {
        let StoreLocation { cluster, here, store } = &self.place;
        let record = store.identity_key(&Keys::new(cluster));
        for _ in 0..STEPS_MAX {
            let stored = self.meta.get(&record).await.map_err(|error| self.unknown(&error))?;
            let recorded = stored.as_ref().map(|stored| IdentityRecord::decode(&stored.value)).transpose();
            let recorded = recorded.map_err(|why| self.unreadable(&record, why))?;
            let bucket = read_identity(&*self.blobs, cluster).await?;
            let step = decide(cluster, here, recorded.as_ref(), &bucket);
            match (step, recorded) {
                (Step::Refuse(refusal), _) => {
                    // Another broker may have claimed the bucket between our reads of the metadata and the
                    // bucket. Refuse only if the metadata is unchanged.
                    let again = self.meta.get(&record).await.map_err(|error| self.unknown(&error))?;
                    if again == stored {
                        return Err(BlobError::WrongStore(Box::new(refusal)));
                    }
                }
                (Step::Good, Some(recorded)) => {
                    let id = recorded.id;
                    self.update_location(&record, stored, recorded).await;
                    *self.confirmed.lock() = Some(id);
                    return Ok(Ownership::Confirmed);
                }
                _ if !claim => return Ok(Ownership::Unclaimed),
                (Step::Write(id), Some(recorded)) => {
                    let made_ms = recorded.made_ms;
                    let tag = IdentityObject { id, cluster: cluster.clone(), made_ms };
                    // Another broker may write its id first; the next iteration reads the one that won.
                    self.blobs.create(&key::identity(cluster), vec![tag.encode()]).await?;
                }
                (Step::Confirm, Some(recorded)) => {
                    let place = here.clone();
                    self.record(&record, stored, IdentityRecord { confirmed: true, place, ..recorded })
                        .await?;
                }
                (_, _) => {
                    let id = StoreId(u128::from(self.random()) << 64 | u128::from(self.random()));
                    let place = here.clone();
                    let made_ms = self.clock.wall_ms();
                    let intended = IdentityRecord { id, confirmed: false, place, made_ms };
                    self.record(&record, stored, intended).await?;
                }
            }
        }
        Err(self.unknown(&"other brokers keep changing the identity while they set up the store"))
    }

    fn random(&self) -> u64 {
        self.rng.lock().next_u64()
    }

    /// Writes the metadata record of the store id by compare-and-swap. A conflict is not an error: the caller
    /// reads the record again.
    async fn record(&self, key: &str, was: Option<Record>, now: IdentityRecord) -> Result<(), BlobError> {
        match self.replace(key, was, now).await {
            // If the write's outcome is unknown, the caller's next iteration finds out by reading the record.
            Ok(_) | Err(MetaError::Unknown(_)) => Ok(()),
            Err(error) => Err(self.unknown(&error)),
        }
    }

    async fn replace(
        &self,
        key: &str,
        was: Option<Record>,
        now: IdentityRecord,
    ) -> Result<TxnOutcome, MetaError> {
        let unchanged = match was {
            None => Compare::Absent(key.to_owned()),
            Some(was) => Compare::ValueIs(key.to_owned(), was.value),
        };
        self.meta.txn(Txn { compares: vec![unchanged], ops: vec![Op::put(key, now.encode())] }).await
    }

    /// Records the store's new location if it has moved, so that error messages name the right one.
    async fn update_location(&self, key: &str, stored: Option<Record>, recorded: IdentityRecord) {
        if recorded.place == self.place.here {
            return;
        }
        tracing::info!(was = recorded.place, now = self.place.here, "object store location changed");
        let now = IdentityRecord { place: self.place.here.clone(), ..recorded };
        if let Err(error) = self.replace(key, stored, now).await {
            tracing::debug!(%error, "cannot record the new object store location");
        }
    }

    fn unknown(&self, why: &dyn std::fmt::Display) -> BlobError {
        let reason = format!("cannot check the store identity: {why}");
        BlobError::Failed { key: key::identity(&self.place.cluster), reason }
    }

    fn unreadable(&self, record: &str, why: IdentityDecodeError) -> BlobError {
        let here = self.place.here.clone();
        BlobError::WrongStore(Box::new(StoreMismatch::Unreadable { here, key: record.to_owned(), why }))
    }
}

/// Runs an object store call after making sure that the store belongs to this cluster.
macro_rules! guarded {
    ($self:ident, $call:expr) => {
        async move {
            $self.ensure_confirmed().await?;
            $call.await
        }
        .boxed()
    };
}

impl BlobStore for GuardedStore {
    fn check_identity(&self) -> StoreFuture<'_, ()> {
        self.recheck().boxed()
    }
    fn throttled(&self) -> ThrottleStats {
        self.blobs.throttled()
    }
    fn create<'a>(&'a self, key: &'a str, bytes: Vec<Bytes>) -> StoreFuture<'a, bool> {
        guarded!(self, self.blobs.create(key, bytes))
    }
    fn get_small<'a>(&'a self, key: &'a str) -> StoreFuture<'a, Bytes> {
        guarded!(self, self.blobs.get_small(key))
    }
    fn put<'a>(&'a self, key: &'a str, bytes: Vec<Bytes>, until_ms: u64) -> StoreFuture<'a, ()> {
        guarded!(self, self.blobs.put(key, bytes, until_ms))
    }
    fn begin<'a>(&'a self, key: &'a str, until_ms: u64) -> StoreFuture<'a, UploadId> {
        guarded!(self, self.blobs.begin(key, until_ms))
    }
    fn part<'a>(
        &'a self,
        key: &'a str,
        upload: &'a UploadId,
        number: usize,
        bytes: Vec<Bytes>,
    ) -> StoreFuture<'a, Part> {
        guarded!(self, self.blobs.part(key, upload, number, bytes))
    }
    fn complete<'a>(&'a self, key: &'a str, upload: &'a UploadId, parts: Vec<Part>) -> StoreFuture<'a, ()> {
        guarded!(self, self.blobs.complete(key, upload, parts))
    }
    fn size<'a>(&'a self, key: &'a str) -> StoreFuture<'a, u64> {
        guarded!(self, async { self.recheck_if_absent(self.blobs.size(key).await).await })
    }
    fn range<'a>(&'a self, key: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        guarded!(self, async { self.recheck_if_absent(self.blobs.range(key, range).await).await })
    }
    fn stream_range<'a>(&'a self, key: &'a str, range: Range<u64>) -> ChunkStream<'a> {
        let begun = async move {
            self.ensure_confirmed().await?;
            let pieces = self.blobs.stream_range(key, range);
            Ok::<_, BlobError>(pieces.then(move |piece| self.recheck_if_absent(piece)))
        };
        begun.try_flatten_stream().boxed()
    }
    fn uploads<'a>(&'a self, prefix: &'a str) -> StoreFuture<'a, Vec<(String, UploadId)>> {
        guarded!(self, self.blobs.uploads(prefix))
    }
    fn abort<'a>(&'a self, key: &'a str, upload: &'a UploadId) -> StoreFuture<'a, ()> {
        guarded!(self, self.blobs.abort(key, upload))
    }
    fn remove<'a>(&'a self, key: &'a str) -> StoreFuture<'a, ()> {
        guarded!(self, self.blobs.remove(key))
    }
    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Vec<ListedObject>> {
        guarded!(self, self.blobs.list(prefix, after, limit))
    }
}
