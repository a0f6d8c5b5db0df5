//! The object store trait [`BlobStore`] and its backends.
//!
//! Each key belongs to one upload attempt, so ledger objects are never overwritten and need no conditional
//! requests. Only the topic record decides which objects are valid.
//!
//! Requests that create something (`put`, `begin`) carry an expiry time that the *store* enforces, however
//! long the sender or the network stalls. A key that is swept after that time therefore stays empty.
//!
//! | Module | Contents |
//! |---|---|
//! | [`store`] | opens a backend by URL |
//! | `setup` | configuration errors and address parsing |
//! | `requests` | operations and error mapping that the backends share |
//! | `presigned` | presigned requests that expire |
//! | `bucket` | the backend for S3-style multipart uploads |
//! | `checksummed` | S3 uploads with `Content-MD5` |
//! | `s3`, `gcs` | endpoints and credentials for S3 and Google |
//! | `azure` | the backend for Azure block blobs |
//! | `directory`, `staged_file` | the backend for a local directory |
//! | `environment` | validation of `AWS_*` variables |
//! | `aws_profile`, `profile_refresh` | credentials from the shared AWS files, and reloading them |
//! | `credentials` | keeps a token in use while its refresh fails |
//! | `measured` | latency and error metrics, and spans |
//! | `metered` | request and byte counting |
//! | `throttle` | rate limiting after 429 and 503 responses |
//! | `congestion` | timeouts, and the limit on uploads in flight |
//! | `sim` | an in-memory store with fault injection, for tests |
//! | `conformance` | tests that every backend must pass |

mod aws_profile;
mod azure;
mod bucket;
mod checksummed;
#[cfg(test)]
mod conformance;
mod congestion;
mod credentials;
mod directory;
mod environment;
mod gcs;
mod measured;
mod metered;
mod presigned;
mod profile_refresh;
mod requests;
mod s3;
mod setup;
#[cfg(any(test, feature = "test-util"))]
pub mod sim;
mod staged_file;
pub mod store;
mod throttle;

use crate::identity_error::StoreMismatch;
use crate::injected_bugs::{InjectedBug, active};
pub use crate::store_calls::StoreCalls;
use crate::store_name::StoreName;
use bytes::Bytes;
pub use congestion::{AttemptError, Congestion};
pub(crate) use congestion::{Controller, Priority};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use geminga_common::error::{Code, Coded};
pub(crate) use measured::MeasuredStore;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
pub use throttle::ThrottleStats;

/// An object store call failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BlobError {
    /// The store reports that the object does not exist.
    #[error("no object {0} in the store")]
    NotFound(String),
    /// The object ends before the requested range.
    #[error("object {0} is shorter than expected: it was truncated or replaced")]
    Truncated(String),
    /// The credentials, bucket or permissions are wrong. An operator must act.
    #[error("the object store refused access to {key}: {reason}")]
    Refused {
        /// The object key.
        key: String,
        /// The error text that the object store returned.
        reason: String,
    },
    /// The configured object store does not belong to this cluster.
    #[error("{}: {_0}", _0.code())]
    WrongStore(Box<StoreMismatch>),
    /// The metadata refers to a store that the configuration lacks.
    #[error("the object store '{0}' is not configured; add it to offload.stores")]
    NotConfigured(StoreName),
    /// Any other failure. A write may or may not have happened, and may still take effect later.
    #[error("object store request for {key} failed: {reason}")]
    Failed {
        /// The object key.
        key: String,
        /// A description of why the request failed.
        reason: String,
    },
}

impl Coded for BlobError {
    fn code(&self) -> Code {
        match self {
            BlobError::NotFound(_) => Code::OBJECT_MISSING,
            BlobError::Truncated(_) => Code::OBJECT_DAMAGED,
            BlobError::Refused { .. } => Code::OBJECT_STORE_REFUSED,
            BlobError::WrongStore(refusal) => refusal.code(),
            BlobError::NotConfigured(_) => Code::OBJECT_STORE_NOT_CONFIGURED,
            BlobError::Failed { .. } => Code::OBJECT_STORE_UNAVAILABLE,
        }
    }
}

/// Maximum object size for [`BlobStore::get_small`].
pub const SMALL_MAX: u64 = 64 << 10;

/// The store's id for a multipart upload.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct UploadId(pub String);

/// The store's receipt for an uploaded part, such as its ETag.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Part(pub String);

/// An object in a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedObject {
    /// The object's key.
    pub key: String,
    /// The object's size in bytes.
    pub size: u64,
}

/// The future that store calls return.
pub type StoreFuture<'a, T> = BoxFuture<'a, Result<T, BlobError>>;

/// A byte range as a stream of chunks of any size.
pub type ChunkStream<'a> = BoxStream<'a, Result<Bytes, BlobError>>;

/// An object store. A write is durable once it returns successfully.
pub trait BlobStore: Send + Sync + 'static {
    /// Checks now that this store belongs to this cluster. Called before an upload attempt is recorded and
    /// after an object is verified. Only `GuardedStore` overrides it; plain backends always succeed.
    fn check_identity(&self) -> StoreFuture<'_, ()> {
        std::future::ready(Ok(())).boxed()
    }
    /// Returns statistics on rate limiting (429, 503) and congestion.
    fn throttled(&self) -> ThrottleStats {
        ThrottleStats::default()
    }
    /// Stores an object unless the key exists (`If-None-Match`). Returns whether this call is known to have
    /// created it. `false` does not prove that the key exists, because S3 also refuses concurrent requests.
    fn create<'a>(&'a self, key: &'a str, bytes: Vec<Bytes>) -> StoreFuture<'a, bool>;
    /// Reads a whole object of at most [`SMALL_MAX`] bytes.
    fn get_small<'a>(&'a self, key: &'a str) -> StoreFuture<'a, Bytes>;
    /// Stores a whole object. The store rejects a request that arrives after `until_ms` (ms since 1970, by
    /// its own clock).
    fn put<'a>(&'a self, key: &'a str, bytes: Vec<Bytes>, until_ms: u64) -> StoreFuture<'a, ()>;
    /// Starts a multipart upload. The object is invisible until it is completed. `until_ms` works as in
    /// `put`. A lost response may leave an upload behind, which [`BlobStore::uploads`] lists. Azure has at
    /// most one upload per key; there a second call resumes the first.
    fn begin<'a>(&'a self, key: &'a str, until_ms: u64) -> StoreFuture<'a, UploadId>;
    /// Uploads part `number`, counted from 0. Parts must be sent in order. All but the last must have the
    /// same size, at least 5 MiB.
    fn part<'a>(
        &'a self,
        key: &'a str,
        upload: &'a UploadId,
        number: usize,
        bytes: Vec<Bytes>,
    ) -> StoreFuture<'a, Part>;
    /// Completes a multipart upload.
    fn complete<'a>(&'a self, key: &'a str, upload: &'a UploadId, parts: Vec<Part>) -> StoreFuture<'a, ()>;
    /// Returns the size of an object.
    fn size<'a>(&'a self, key: &'a str) -> StoreFuture<'a, u64>;
    /// Reads a range, which must lie within the object. A short read is an error.
    fn range<'a>(&'a self, key: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes>;
    /// Streams a byte range of an object. The stream ends at the end of the range or with an error. The
    /// default implementation returns one chunk.
    fn stream_range<'a>(&'a self, key: &'a str, range: Range<u64>) -> ChunkStream<'a> {
        self.range(key, range).into_stream().boxed()
    }
    /// Lists incomplete multipart uploads whose key starts with, or equals, `prefix`.
    fn uploads<'a>(&'a self, prefix: &'a str) -> StoreFuture<'a, Vec<(String, UploadId)>>;
    /// Aborts a multipart upload and frees its parts. Succeeds if the upload does not exist.
    fn abort<'a>(&'a self, key: &'a str, upload: &'a UploadId) -> StoreFuture<'a, ()>;
    /// Deletes an object. Succeeds if the object does not exist.
    fn remove<'a>(&'a self, key: &'a str) -> StoreFuture<'a, ()>;
    /// Lists at most `limit` objects under `prefix` with keys after `after`, in ascending order. For `fsck`
    /// and `rebuild` only: a broker never acts on an object listing.
    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Vec<ListedObject>>;
}

/// The configured object stores.
#[derive(Clone, Default)]
pub struct Stores(pub(crate) BTreeMap<StoreName, Arc<dyn BlobStore>>);

impl Stores {
    #[cfg(test)]
    pub(crate) fn only(blobs: Arc<dyn BlobStore>) -> Self {
        Self([(StoreName::DEFAULT, blobs)].into())
    }

    pub(crate) fn get(&self, name: StoreName) -> Result<&dyn BlobStore, BlobError> {
        self.0.get(&name).map(|blobs| &**blobs).ok_or(BlobError::NotConfigured(name))
    }
}

/// Aborts every multipart upload with exactly this key.
///
/// # Errors
/// A request failed, so an upload may remain.
pub async fn abort_uploads(blobs: &dyn BlobStore, key: &str) -> Result<(), BlobError> {
    if active(InjectedBug::ForgetUploads) {
        return Ok(());
    }
    for (of, upload) in blobs.uploads(key).await? {
        if of == key {
            blobs.abort(key, &upload).await?;
        }
    }
    Ok(())
}

/// Deletes the object and all multipart uploads with this key. Aborts the uploads first, because one could
/// otherwise complete after the object is deleted.
///
/// # Errors
/// A request failed, so an upload or the object may remain.
pub async fn discard(blobs: &dyn BlobStore, key: &str) -> Result<(), BlobError> {
    abort_uploads(blobs, key).await?;
    blobs.remove(key).await
}
