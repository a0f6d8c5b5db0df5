//! A store that records the latency and the failures of another store's calls, and traces them.

use super::{BlobError, BlobStore, ChunkStream, ListedObject, Part, StoreFuture, ThrottleStats, UploadId};
use crate::store_calls::{OPERATIONS, Operation, StoreCalls};
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _};
use geminga_common::clock::Clock;
use geminga_common::error::Coded as _;
use geminga_common::trace;
use std::ops::Range;
use std::sync::Arc;
use tracing::Span;

/// Records the calls to `inner` in `calls`.
pub(crate) struct MeasuredStore {
    pub(crate) inner: Arc<dyn BlobStore>,
    pub(crate) calls: Arc<StoreCalls>,
    pub(crate) clock: Arc<dyn Clock>,
}

impl MeasuredStore {
    /// Starts a call, and returns the function that takes its results. The first result ends its duration.
    fn start(&self, operation: Operation, key: &str) -> impl FnMut(Option<&BlobError>) + Send + use<'_> {
        let calls = &self.calls.0[operation as usize];
        let name = OPERATIONS[operation as usize];
        let span: Span = geminga_common::span!(
            if trace::has_parent();
            "object_store", otel.name = format!("object_store.{name}"), otel.kind = "client", key
        );
        let mut started = Some(self.clock.mono());
        move |error| {
            if let Some(started) = started.take() {
                calls.observe(self.clock.mono().saturating_sub(started));
            }
            // A missing object is a valid answer.
            if let Some(error) = error.filter(|error| !matches!(error, BlobError::NotFound(_))) {
                calls.count_error();
                // Only the code, because a store's error text may quote a signed request.
                trace::fail(&span, error.code());
            }
        }
    }

    fn measure<'a, T: 'a>(
        &'a self,
        operation: Operation,
        key: &str,
        call: StoreFuture<'a, T>,
    ) -> StoreFuture<'a, T> {
        let mut record = self.start(operation, key);
        call.inspect(move |result| record(result.as_ref().err())).boxed()
    }
}

impl BlobStore for MeasuredStore {
    fn check_identity(&self) -> StoreFuture<'_, ()> {
        self.inner.check_identity()
    }

    fn throttled(&self) -> ThrottleStats {
        self.inner.throttled()
    }

    fn create<'a>(&'a self, key: &'a str, bytes: Vec<Bytes>) -> StoreFuture<'a, bool> {
        self.measure(Operation::Put, key, self.inner.create(key, bytes))
    }

    fn get_small<'a>(&'a self, key: &'a str) -> StoreFuture<'a, Bytes> {
        self.measure(Operation::Get, key, self.inner.get_small(key))
    }

    fn put<'a>(&'a self, key: &'a str, bytes: Vec<Bytes>, until_ms: u64) -> StoreFuture<'a, ()> {
        self.measure(Operation::Put, key, self.inner.put(key, bytes, until_ms))
    }

    fn begin<'a>(&'a self, key: &'a str, until_ms: u64) -> StoreFuture<'a, UploadId> {
        self.measure(Operation::Multipart, key, self.inner.begin(key, until_ms))
    }

    fn part<'a>(
        &'a self,
        key: &'a str,
        upload: &'a UploadId,
        number: usize,
        bytes: Vec<Bytes>,
    ) -> StoreFuture<'a, Part> {
        self.measure(Operation::Multipart, key, self.inner.part(key, upload, number, bytes))
    }

    fn complete<'a>(&'a self, key: &'a str, upload: &'a UploadId, parts: Vec<Part>) -> StoreFuture<'a, ()> {
        self.measure(Operation::Multipart, key, self.inner.complete(key, upload, parts))
    }

    fn size<'a>(&'a self, key: &'a str) -> StoreFuture<'a, u64> {
        self.measure(Operation::Head, key, self.inner.size(key))
    }

    fn range<'a>(&'a self, key: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        self.measure(Operation::Get, key, self.inner.range(key, range))
    }

    /// Measures the time to the first chunk, because the reader sets the pace of the others.
    fn stream_range<'a>(&'a self, key: &'a str, range: Range<u64>) -> ChunkStream<'a> {
        let mut record = self.start(Operation::Get, key);
        self.inner.stream_range(key, range).inspect(move |chunk| record(chunk.as_ref().err())).boxed()
    }

    fn uploads<'a>(&'a self, prefix: &'a str) -> StoreFuture<'a, Vec<(String, UploadId)>> {
        self.measure(Operation::List, prefix, self.inner.uploads(prefix))
    }

    fn abort<'a>(&'a self, key: &'a str, upload: &'a UploadId) -> StoreFuture<'a, ()> {
        self.measure(Operation::Delete, key, self.inner.abort(key, upload))
    }

    fn remove<'a>(&'a self, key: &'a str) -> StoreFuture<'a, ()> {
        self.measure(Operation::Delete, key, self.inner.remove(key))
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Vec<ListedObject>> {
        self.measure(Operation::List, prefix, self.inner.list(prefix, after, limit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blob::directory::Directory;
    use geminga_common::clock::SystemClock;
    use geminga_common::metrics::{Labels, Page};

    #[tokio::test]
    async fn a_missing_object_is_no_error_but_a_truncated_one_is() {
        let dir = tempfile::tempdir().unwrap();
        let clock = SystemClock::shared();
        let inner = Arc::new(Directory::open(dir.path().to_str().unwrap(), clock.clone()));
        let store = MeasuredStore { inner, calls: Arc::default(), clock };
        store.create("a", vec![Bytes::from_static(b"abc")]).await.unwrap();
        store.size("missing").await.unwrap_err();
        assert!(store.stream_range("a", 0..9).any(async |chunk| chunk.is_err()).await);
        let mut page = Page::default();
        store.calls.add_to(&mut page, &Labels::cluster("c"));
        let text = page.encode();
        for (operation, errors) in [("put", 0), ("head", 0), ("get", 1)] {
            let labels = format!(r#"{{cluster="c",operation="{operation}"}}"#);
            assert!(text.contains(&format!("latency_seconds_count{labels} 1\n")), "{text}");
            assert!(text.contains(&format!("errors_total{labels} {errors}.0\n")), "{text}");
        }
    }
}
