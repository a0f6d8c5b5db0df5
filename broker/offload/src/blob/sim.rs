//! An in-memory object store that injects a [`Fault`] at a chosen step. The test's metadata store shares the
//! step counter, [`Faults`], so a schedule can target any step of a whole protocol.

use super::{BlobError, BlobStore, ChunkStream, ListedObject, Part, SMALL_MAX, StoreFuture, UploadId};
use bytes::{Bytes, BytesMut};
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _, stream};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::thread::ThreadId;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The fault to inject into one operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// Returns an error without applying the operation.
    FailBefore,
    /// Applies the operation, then returns an error.
    FailAfter,
    /// Returns an error, and applies the operation when [`SimBlobs::land`] is called.
    Late,
    /// The caller crashes before the operation is applied.
    CrashBefore,
    /// The caller crashes after the operation is applied.
    CrashAfter,
    /// The caller stalls forever with the request in flight. The request arrives when [`SimBlobs::wake`] is
    /// called, unless it has expired.
    Stalled,
}

/// All faults.
pub const FAULTS: [Fault; 6] =
    [Fault::FailBefore, Fault::FailAfter, Fault::Late, Fault::CrashBefore, Fault::CrashAfter, Fault::Stalled];

#[derive(Debug, Default)]
struct Plan {
    step: usize,
    at: Option<(usize, Fault)>,
    crash: CancellationToken,
}

/// Counts a test's object store and metadata operations (steps), and injects a fault into a chosen one.
#[derive(Clone, Debug, Default)]
pub struct Faults(Arc<Mutex<Plan>>);

impl Faults {
    /// Resets the counter and schedules a fault at the given step, counted from 0. The returned token is
    /// cancelled when the caller crashes; drop the caller's future then.
    pub fn plan(&self, at: Option<(usize, Fault)>) -> CancellationToken {
        let mut plan = self.0.lock();
        *plan = Plan { step: 0, at, crash: CancellationToken::new() };
        plan.crash.clone()
    }

    /// Returns the number of object store and metadata operations since the last call of `plan`.
    #[must_use]
    pub fn steps(&self) -> usize {
        self.0.lock().step
    }

    /// Counts one object store or metadata operation and returns the fault to inject into it, if any.
    pub fn next(&self) -> Option<Fault> {
        let mut plan = self.0.lock();
        plan.step += 1;
        plan.at.filter(|(at, _)| at + 1 == plan.step).map(|(_, fault)| fault)
    }

    /// Simulates a crash of the caller: cancels the token that `plan` returned, and never returns.
    pub async fn die(&self) -> ! {
        self.0.lock().crash.cancel();
        std::future::pending().await
    }
}

#[derive(Debug, Default)]
struct Inner {
    objects: BTreeMap<String, Bytes>,
    uploads: HashMap<(String, String), BTreeMap<usize, Bytes>>,
    next: u64,
    deleted: Vec<String>,
    reads: Vec<(String, Range<u64>)>,
    has_latency: bool,
    /// `(n, count)`: one in every `n` streamed reads is slow, and `count` have been made so far.
    trickle: Option<(usize, usize)>,
    /// Bytes of range reads in flight: current and peak.
    in_flight: (u64, u64),
    /// Threads that have read ranges or sent parts.
    threads: HashSet<ThreadId>,
}

type Operation = Box<dyn FnOnce(&mut Inner) + Send>;

/// An in-memory object store with fault injection, for tests. Clones share the same objects.
#[derive(Clone, Default)]
pub struct SimBlobs {
    latency: Arc<Mutex<Duration>>,
    inner: Arc<Mutex<Inner>>,
    faults: Faults,
    late: Arc<Mutex<Vec<Operation>>>,
    asleep: Arc<Mutex<Vec<(u64, Operation)>>>,
}

impl SimBlobs {
    /// Delays each later request.
    pub fn set_latency(&self, latency: Duration) {
        *self.latency.lock() = latency;
    }

    /// Creates an empty simulated object store. `faults` counts its operations and chooses which one fails.
    #[must_use]
    pub fn new(faults: Faults) -> Self {
        Self { faults, ..Self::default() }
    }

    /// Returns a view of the same objects whose operations are not counted and never get an injected fault.
    #[must_use]
    pub fn observer(&self) -> Self {
        Self { inner: self.inner.clone(), ..Self::default() }
    }

    /// Applies the operations that [`Fault::Late`] delayed.
    pub fn land(&self) {
        let late = std::mem::take(&mut *self.late.lock());
        late.into_iter().for_each(|operation| operation(&mut self.inner.lock()));
    }

    /// Delivers the requests that [`Fault::Stalled`] stalled, at store time `store_ms`. Expired requests are
    /// dropped.
    pub fn wake(&self, store_ms: u64) {
        for (until_ms, operation) in std::mem::take(&mut *self.asleep.lock()) {
            if store_ms <= until_ms {
                operation(&mut self.inner.lock());
            }
        }
    }

    /// Keys of all objects.
    #[must_use]
    pub fn keys(&self) -> Vec<String> {
        self.inner.lock().objects.keys().cloned().collect()
    }

    /// Number of incomplete multipart uploads.
    #[must_use]
    pub fn uploads_open(&self) -> usize {
        self.inner.lock().uploads.len()
    }

    /// Keys of objects that were removed, in order.
    #[must_use]
    pub fn deleted(&self) -> Vec<String> {
        self.inner.lock().deleted.clone()
    }

    /// Returns the ranges read since the last call.
    #[must_use]
    pub fn reads(&self) -> Vec<(String, Range<u64>)> {
        std::mem::take(&mut self.inner.lock().reads)
    }

    /// Adds latency to range reads: 3 ms, plus 1 ms per MiB.
    pub fn add_latency(&self) {
        self.inner.lock().has_latency = true;
    }

    /// Streams ranges in chunks of 256 KiB, one per millisecond. One read in every `requests` is slow and
    /// gets one chunk per second.
    pub fn trickle(&self, requests: usize) {
        self.inner.lock().trickle = Some((requests, 0));
    }

    /// Peak bytes of concurrent range reads.
    #[must_use]
    pub fn peak_in_flight(&self) -> u64 {
        self.inner.lock().in_flight.1
    }

    /// Threads that have read ranges or sent parts.
    #[must_use]
    pub fn threads(&self) -> HashSet<ThreadId> {
        self.inner.lock().threads.clone()
    }

    /// Modifies an object directly, to simulate corruption.
    pub fn tamper(&self, key: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let mut inner = self.inner.lock();
        let mut bytes = inner.objects.get(key).map(|bytes| bytes.to_vec()).unwrap_or_default();
        change(&mut bytes);
        inner.objects.insert(key.to_owned(), bytes.into());
    }

    fn step<'a, T: Send + 'static>(
        &'a self,
        key: &'a str,
        operation: impl FnOnce(&mut Inner) -> Result<T, BlobError> + Send + 'static,
    ) -> StoreFuture<'a, T> {
        self.step_until(key, u64::MAX, operation)
    }

    fn step_until<'a, T: Send + 'static>(
        &'a self,
        key: &'a str,
        until_ms: u64,
        operation: impl FnOnce(&mut Inner) -> Result<T, BlobError> + Send + 'static,
    ) -> StoreFuture<'a, T> {
        Box::pin(async move {
            tokio::task::yield_now().await;
            let latency = *self.latency.lock();
            if !latency.is_zero() {
                tokio::time::sleep(latency).await;
            }
            let failed = || BlobError::Failed { key: key.to_owned(), reason: "simulated".to_owned() };
            match self.faults.next() {
                None => operation(&mut self.inner.lock()),
                Some(Fault::FailBefore) => Err(failed()),
                Some(Fault::FailAfter) => {
                    let _lost = operation(&mut self.inner.lock());
                    Err(failed())
                }
                Some(Fault::Late) => {
                    self.late.lock().push(Box::new(|inner| drop(operation(inner))));
                    Err(failed())
                }
                Some(Fault::CrashBefore) => self.faults.die().await,
                Some(Fault::CrashAfter) => {
                    let _lost = operation(&mut self.inner.lock());
                    self.faults.die().await
                }
                Some(Fault::Stalled) => {
                    self.asleep.lock().push((until_ms, Box::new(|inner| drop(operation(inner)))));
                    self.faults.die().await
                }
            }
        })
    }
}

fn joined(bytes: impl IntoIterator<Item = Bytes>) -> Bytes {
    let bytes: Vec<_> = bytes.into_iter().collect();
    if let [one] = &bytes[..] {
        return one.clone();
    }
    bytes
        .into_iter()
        .fold(BytesMut::new(), |mut all, next| {
            all.extend_from_slice(&next);
            all
        })
        .freeze()
}

impl BlobStore for SimBlobs {
    fn create<'a>(&'a self, key: &'a str, bytes: Vec<Bytes>) -> StoreFuture<'a, bool> {
        let owned = key.to_owned();
        self.step(key, move |inner| {
            let absent = !inner.objects.contains_key(&owned);
            inner.objects.entry(owned).or_insert(joined(bytes));
            Ok(absent)
        })
    }

    fn get_small<'a>(&'a self, key: &'a str) -> StoreFuture<'a, Bytes> {
        let owned = key.to_owned();
        self.step(key, move |inner| match inner.objects.get(&owned) {
            Some(bytes) if bytes.len() as u64 > SMALL_MAX => Err(BlobError::Failed {
                key: owned,
                reason: format!("object is too large: {} bytes", bytes.len()),
            }),
            found => found.cloned().ok_or(BlobError::NotFound(owned)),
        })
    }

    fn put<'a>(&'a self, key: &'a str, bytes: Vec<Bytes>, until_ms: u64) -> StoreFuture<'a, ()> {
        let owned = key.to_owned();
        self.step_until(key, until_ms, move |inner| {
            inner.objects.insert(owned, joined(bytes));
            Ok(())
        })
    }

    fn begin<'a>(&'a self, key: &'a str, until_ms: u64) -> StoreFuture<'a, UploadId> {
        let owned = key.to_owned();
        self.step_until(key, until_ms, move |inner| {
            inner.next += 1;
            let id = inner.next.to_string();
            inner.uploads.insert((owned, id.clone()), BTreeMap::new());
            Ok(UploadId(id))
        })
    }

    fn part<'a>(
        &'a self,
        key: &'a str,
        upload: &'a UploadId,
        number: usize,
        bytes: Vec<Bytes>,
    ) -> StoreFuture<'a, Part> {
        let at = (key.to_owned(), upload.0.clone());
        self.step(key, move |inner| {
            inner.threads.insert(std::thread::current().id());
            let parts = inner.uploads.get_mut(&at).ok_or(BlobError::NotFound(at.0))?;
            parts.insert(number, joined(bytes));
            Ok(Part(number.to_string()))
        })
    }

    fn complete<'a>(&'a self, key: &'a str, upload: &'a UploadId, parts: Vec<Part>) -> StoreFuture<'a, ()> {
        let at = (key.to_owned(), upload.0.clone());
        self.step(key, move |inner| match inner.uploads.remove(&at) {
            Some(stored) if stored.len() == parts.len() => {
                inner.objects.insert(at.0, joined(stored.into_values()));
                Ok(())
            }
            _ => Err(BlobError::NotFound(at.0)),
        })
    }

    fn size<'a>(&'a self, key: &'a str) -> StoreFuture<'a, u64> {
        let owned = key.to_owned();
        self.step(key, move |inner| {
            inner.objects.get(&owned).map(|bytes| bytes.len() as u64).ok_or(BlobError::NotFound(owned))
        })
    }

    fn range<'a>(&'a self, key: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        let owned = key.to_owned();
        let bytes = range.end - range.start;
        let pause = Duration::from_millis(3 + (bytes >> 20));
        let read = self.step(key, move |inner| {
            inner.reads.push((owned.clone(), range.clone()));
            let bytes = inner.objects.get(&owned).ok_or_else(|| BlobError::NotFound(owned.clone()))?;
            let from = range.start as usize;
            let to = range.end as usize;
            if to > bytes.len() { Err(BlobError::Truncated(owned)) } else { Ok(bytes.slice(from..to)) }
        });
        Box::pin(async move {
            let has_latency = {
                let mut inner = self.inner.lock();
                inner.threads.insert(std::thread::current().id());
                let now = inner.in_flight.0 + bytes;
                inner.in_flight = (now, now.max(inner.in_flight.1));
                inner.has_latency
            };
            if has_latency {
                tokio::time::sleep(pause).await;
            }
            let read = read.await;
            self.inner.lock().in_flight.0 -= bytes;
            read
        })
    }

    fn stream_range<'a>(&'a self, key: &'a str, range: Range<u64>) -> ChunkStream<'a> {
        let pause = self.inner.lock().trickle.as_mut().map(|(every, nth)| {
            *nth += 1;
            Duration::from_millis(if nth.is_multiple_of(*every) { 1_000 } else { 1 })
        });
        let whole = self.range(key, range);
        let Some(pause) = pause else { return whole.into_stream().boxed() };
        let pieces = whole.map_ok(move |bytes| {
            stream::unfold(bytes, move |mut left| async move {
                tokio::time::sleep(pause).await;
                let piece = left.split_to(left.len().min(256 << 10));
                (!piece.is_empty()).then_some((Ok(piece), left))
            })
        });
        pieces.try_flatten_stream().boxed()
    }

    fn uploads<'a>(&'a self, prefix: &'a str) -> StoreFuture<'a, Vec<(String, UploadId)>> {
        let below = prefix.to_owned();
        self.step(prefix, move |inner| {
            let found = inner.uploads.keys().filter(|(key, _)| key.starts_with(&below));
            let mut found: Vec<_> = found.map(|(key, id)| (key.clone(), UploadId(id.clone()))).collect();
            found.sort_by(|(a, id), (b, other)| (a, &id.0).cmp(&(b, &other.0)));
            Ok(found)
        })
    }

    fn abort<'a>(&'a self, key: &'a str, upload: &'a UploadId) -> StoreFuture<'a, ()> {
        let at = (key.to_owned(), upload.0.clone());
        self.step(key, move |inner| {
            inner.uploads.remove(&at);
            Ok(())
        })
    }

    fn remove<'a>(&'a self, key: &'a str) -> StoreFuture<'a, ()> {
        let owned = key.to_owned();
        self.step(key, move |inner| {
            if inner.objects.remove(&owned).is_some() {
                inner.deleted.push(owned);
            }
            Ok(())
        })
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Vec<ListedObject>> {
        let below = prefix.to_owned();
        let after = after.map(str::to_owned);
        self.step(prefix, move |inner| {
            let wanted =
                |key: &str| key.starts_with(&below) && after.as_deref().is_none_or(|after| key > after);
            let found = inner.objects.iter().filter(|(key, _)| wanted(key)).take(limit);
            Ok(found
                .map(|(key, bytes)| ListedObject { key: key.clone(), size: bytes.len() as u64 })
                .collect())
        })
    }
}
