//! Sources of byte ranges for verification: the store itself, or a buffer that serves many small reads from
//! one large request.

use crate::blob::{BlobError, BlobStore, StoreFuture};
use bytes::Bytes;
use futures::FutureExt as _;
use parking_lot::Mutex;
use std::ops::Range;

/// Reads byte ranges of objects.
pub(crate) trait RangeSource: Sync {
    /// Reads a range, which must lie within the object.
    fn read<'a>(&'a self, key: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes>;
}

impl RangeSource for &dyn BlobStore {
    fn read<'a>(&'a self, key: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        self.range(key, range)
    }
}

/// Serves many small reads of one object from a buffer that is filled by large requests.
pub(crate) struct BufferedObject<'b> {
    blobs: &'b dyn BlobStore,
    size: u64,
    chunk_bytes: u64,
    buffered: Mutex<(u64, Bytes)>,
}

impl<'b> BufferedObject<'b> {
    pub(crate) fn new(blobs: &'b dyn BlobStore, size: u64, chunk_bytes: u64) -> Self {
        Self { blobs, size, chunk_bytes, buffered: Mutex::new((0, Bytes::new())) }
    }

    fn buffered(&self, range: &Range<u64>) -> Option<Bytes> {
        let buffered = self.buffered.lock();
        let start = buffered.0;
        let bytes = &buffered.1;
        let within = start <= range.start && range.end <= start + bytes.len() as u64;
        within.then(|| bytes.slice((range.start - start) as usize..(range.end - start) as usize))
    }

    /// Makes sure that `range` is buffered. On a miss, fetches up to `chunk_bytes` from its start, or the
    /// whole range if that is larger.
    pub(crate) async fn fetch(&self, key: &str, range: Range<u64>) -> Result<(), BlobError> {
        if self.buffered(&range).is_none() {
            let end = (range.start + self.chunk_bytes).min(self.size).max(range.end);
            let bytes = self.blobs.range(key, range.start..end).await?;
            *self.buffered.lock() = (range.start, bytes);
        }
        Ok(())
    }
}

impl RangeSource for BufferedObject<'_> {
    fn read<'a>(&'a self, key: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        match self.buffered(&range) {
            Some(bytes) => std::future::ready(Ok(bytes)).boxed(),
            None => self.blobs.range(key, range),
        }
    }
}
