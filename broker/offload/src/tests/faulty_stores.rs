//! A metadata store and an object store that inject faults.

use crate::blob::sim::{Fault, Faults, SimBlobs};
use crate::blob::{BlobStore, ListedObject, Part, StoreFuture, UploadId};
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::metadata::{MetaError, MetadataStore, Record, Txn, TxnOutcome};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The metadata key of the simulated topic.
pub(super) const RECORD: &str = "/geminga/c/v1/t/topic";

/// A metadata store that injects the same faults as the object store, and returns stale listings.
pub(crate) struct FaultyMeta {
    pub(super) inner: Arc<MemoryStore>,
    faults: Faults,
    late: Mutex<Vec<Txn>>,
    asleep: Mutex<Vec<Txn>>,
}

impl FaultyMeta {
    pub(crate) fn new(inner: Arc<MemoryStore>, faults: Faults) -> Self {
        Self { inner, faults, late: Mutex::default(), asleep: Mutex::default() }
    }

    pub(crate) async fn wake(&self) {
        let asleep = std::mem::take(&mut *self.asleep.lock());
        for txn in asleep {
            let _either_way = self.inner.txn(txn).await;
        }
    }

    pub(crate) async fn land(&self) {
        let late = std::mem::take(&mut *self.late.lock());
        for txn in late {
            let _either_way = self.inner.txn(txn).await;
        }
    }
}

impl MetadataStore for FaultyMeta {
    geminga_common::delegate_store!(inner: get watch leases pace);

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Result<Vec<Record>, MetaError>> {
        async move {
            let mut found = self.inner.list(prefix, after, limit).await?;
            // A stale listing, which lacks the topic record.
            found.retain(|record| record.key != RECORD);
            Ok(found)
        }
        .boxed()
    }
    fn txn(&self, txn: Txn) -> BoxFuture<'_, Result<TxnOutcome, MetaError>> {
        async move {
            tokio::task::yield_now().await;
            match self.faults.next() {
                None => self.inner.txn(txn).await,
                Some(Fault::FailBefore) => Err(MetaError::Unavailable("simulated".into())),
                Some(Fault::FailAfter) => {
                    self.inner.txn(txn).await?;
                    Err(MetaError::Unknown("simulated".into()))
                }
                Some(Fault::Late) => {
                    self.late.lock().push(txn);
                    Err(MetaError::Unknown("simulated".into()))
                }
                Some(Fault::CrashBefore) => self.faults.die().await,
                Some(Fault::CrashAfter) => {
                    self.inner.txn(txn).await?;
                    self.faults.die().await
                }
                Some(Fault::Stalled) => {
                    self.asleep.lock().push(txn);
                    self.faults.die().await
                }
            }
        }
        .boxed()
    }
}

/// A store that corrupts every uploaded object once switched on.
pub(super) struct Tampering {
    pub(super) inner: SimBlobs,
    pub(super) on: Arc<AtomicBool>,
}

impl BlobStore for Tampering {
    fn create<'a>(&'a self, key: &'a str, bytes: Vec<Bytes>) -> StoreFuture<'a, bool> {
        self.inner.create(key, bytes)
    }
    fn get_small<'a>(&'a self, key: &'a str) -> StoreFuture<'a, Bytes> {
        self.inner.get_small(key)
    }
    fn put<'a>(&'a self, key: &'a str, bytes: Vec<Bytes>, until_ms: u64) -> StoreFuture<'a, ()> {
        async move {
            self.inner.put(key, bytes, until_ms).await?;
            if self.on.load(Ordering::Relaxed) {
                self.inner.tamper(key, |bytes| bytes[60] ^= 1);
            }
            Ok(())
        }
        .boxed()
    }
    fn begin<'a>(&'a self, key: &'a str, until_ms: u64) -> StoreFuture<'a, UploadId> {
        self.inner.begin(key, until_ms)
    }
    fn part<'a>(
        &'a self,
        key: &'a str,
        upload: &'a UploadId,
        number: usize,
        bytes: Vec<Bytes>,
    ) -> StoreFuture<'a, Part> {
        self.inner.part(key, upload, number, bytes)
    }
    fn complete<'a>(&'a self, key: &'a str, upload: &'a UploadId, parts: Vec<Part>) -> StoreFuture<'a, ()> {
        self.inner.complete(key, upload, parts)
    }
    fn size<'a>(&'a self, key: &'a str) -> StoreFuture<'a, u64> {
        self.inner.size(key)
    }
    fn range<'a>(&'a self, key: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        self.inner.range(key, range)
    }
    fn uploads<'a>(&'a self, prefix: &'a str) -> StoreFuture<'a, Vec<(String, UploadId)>> {
        self.inner.uploads(prefix)
    }
    fn abort<'a>(&'a self, key: &'a str, upload: &'a UploadId) -> StoreFuture<'a, ()> {
        self.inner.abort(key, upload)
    }
    fn remove<'a>(&'a self, key: &'a str) -> StoreFuture<'a, ()> {
        self.inner.remove(key)
    }
    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Vec<ListedObject>> {
        self.inner.list(prefix, after, limit)
    }
}
