//! Stores that delay, fail and reorder requests, and processes that pause and crash.

use super::World;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, poll_fn};
use geminga_common::clock::Clock as _;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::metadata::{MetaError, MetaFuture, MetadataStore, Record, Txn, TxnOutcome};
use geminga_common::tasks::{OnFailure, Scheduler};
use geminga_offload::blob::{BlobError, BlobStore, ListedObject, Part, StoreFuture, UploadId};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;
use tokio::time::sleep;

/// A request that has failed for its sender arrives at most this late.
pub(crate) const LATE_MS_MAX: u64 = 2500;

/// Stops the tasks of a process. A crash is a pause without an end.
#[derive(Debug, Default)]
pub(crate) struct Pause(Mutex<Option<Vec<Waker>>>);

thread_local! {
    /// The process whose task is being polled.
    static RUNNING: std::cell::Cell<Option<Arc<Pause>>> = const { std::cell::Cell::new(None) };
}

/// The explorer's faults: those of [`request`], and a pause of its sender.
const SCRIPTED_FAULTS: u64 = 5;
/// Longer than a recovery's head start, and than the time for which garbage is kept.
const SCRIPTED_PAUSE: Duration = Duration::from_secs(8);

impl Pause {
    pub(crate) fn begin(&self) {
        self.0.lock().get_or_insert_default();
    }

    pub(crate) fn end(&self) {
        self.0.lock().take().into_iter().flatten().for_each(Waker::wake);
    }
}

impl Scheduler for Pause {
    fn wrap(self: Arc<Self>, _: &str, mut task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        Box::pin(poll_fn(move |cx| {
            if let Some(wakers) = &mut *self.0.lock() {
                wakers.push(cx.waker().clone());
                return Poll::Pending;
            }
            RUNNING.set(Some(self.clone()));
            let poll = task.poll_unpin(cx);
            RUNNING.take();
            poll
        }))
    }
}

/// Sends a request, which arrives whatever happens to its sender. `None` if the sender sees a failure.
fn request<T: Send + 'static>(
    world: &Arc<World>,
    is_explored: bool,
    apply: impl FnOnce(Arc<World>) -> BoxFuture<'static, T> + Send + 'static,
) -> BoxFuture<'static, Option<T>> {
    let world = world.clone();
    Box::pin(async move {
        let scripted = is_explored.then(|| world.scripted(SCRIPTED_FAULTS)).flatten();
        let fault = scripted.or_else(|| world.has_fault().then(|| world.below(4)));
        if let Some(pause) =
            RUNNING.take().inspect(|it| RUNNING.set(Some(it.clone()))).filter(|_| fault == Some(4))
        {
            pause.begin();
            world.tasks.spawn(
                "pause",
                OnFailure::StopProcess,
                sleep(SCRIPTED_PAUSE).map(move |()| pause.end()),
            );
        }
        let mut there = world.latency();
        let mut back = world.latency();
        if matches!(fault, Some(2 | 3)) {
            there = Duration::from_millis(scripted.map_or_else(|| world.below(LATE_MS_MAX), |_| LATE_MS_MAX));
        }
        if fault == Some(1) && scripted.is_none() && world.below(3) == 0 {
            back = Duration::from_millis(world.below(8000));
        }
        let (sender, answer) = tokio::sync::oneshot::channel();
        let inner = world.clone();
        if fault != Some(0) {
            world.tasks.spawn("request", OnFailure::StopProcess, async move {
                sleep(there).await;
                drop(sender.send(apply(inner).await));
            });
        }
        let result =
            if matches!(fault, Some(0 | 2)) { None } else { answer.await.ok().filter(|_| fault != Some(1)) };
        sleep(back).await;
        result
    })
}

pub(crate) struct FaultyBlobs(pub(crate) Arc<World>);

impl FaultyBlobs {
    fn call<T: Send + 'static>(
        &self,
        key: &str,
        apply: impl for<'a> FnOnce(&'a World, &'a str) -> StoreFuture<'a, T> + Send + 'static,
    ) -> StoreFuture<'static, T> {
        self.0.count("object store requests", 1);
        let failed = BlobError::Failed { key: key.to_owned(), reason: "simulated".into() };
        let key = key.to_owned();
        // A recovery reads far ahead, where the explorer's writer never gets.
        let is_explored = key.split_once("/log/").is_none_or(|it| it.1.parse::<u64>().unwrap() < 5);
        request(&self.0, is_explored, move |world| async move { apply(&world, &key).await }.boxed())
            .map(|it| it.unwrap_or(Err(failed)))
            .boxed()
    }
}

impl BlobStore for FaultyBlobs {
    fn create<'a>(&'a self, key: &'a str, bytes: Vec<Bytes>) -> StoreFuture<'a, bool> {
        self.0.count("log PUTs", 1);
        // S3 answers 409 if another request for the key is in progress, even if that one fails.
        self.call(key, |world, key| {
            if world.scripted(1).is_some() || world.has_fault() {
                async { Ok(false) }.boxed()
            } else {
                world.blobs.create(key, bytes)
            }
        })
    }

    fn put<'a>(&'a self, key: &'a str, bytes: Vec<Bytes>, until_ms: u64) -> StoreFuture<'a, ()> {
        self.call(key, move |world, key| match world.clock.wall_ms() {
            now_ms if now_ms <= until_ms => world.blobs.put(key, bytes, until_ms),
            _ => async move { Err(BlobError::Refused { key: key.into(), reason: "expired".into() }) }.boxed(),
        })
    }

    fn size<'a>(&'a self, key: &'a str) -> StoreFuture<'a, u64> {
        self.call(key, |world, key| world.blobs.size(key))
    }

    fn range<'a>(&'a self, key: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        self.call(key, |world, key| world.blobs.range(key, range))
    }

    fn remove<'a>(&'a self, key: &'a str) -> StoreFuture<'a, ()> {
        // Most deletions are of names that were never used. Faults in all of them would stop every sweep.
        if self.0.blobs.keys().iter().all(|it| it != key) {
            return async { Ok(()) }.boxed();
        }
        self.call(key, |world, key| world.blobs.remove(key))
    }

    fn get_small<'a>(&'a self, _: &'a str) -> StoreFuture<'a, Bytes> {
        unreachable!("the log reads ranges")
    }

    fn begin<'a>(&'a self, _: &'a str, _: u64) -> StoreFuture<'a, UploadId> {
        unreachable!("the log has no multipart uploads")
    }

    fn part<'a>(&'a self, _: &'a str, _: &'a UploadId, _: usize, _: Vec<Bytes>) -> StoreFuture<'a, Part> {
        unreachable!("the log has no multipart uploads")
    }

    fn complete<'a>(&'a self, _: &'a str, _: &'a UploadId, _: Vec<Part>) -> StoreFuture<'a, ()> {
        unreachable!("the log has no multipart uploads")
    }

    fn uploads<'a>(&'a self, _: &'a str) -> StoreFuture<'a, Vec<(String, UploadId)>> {
        unreachable!("the log has no multipart uploads")
    }

    fn abort<'a>(&'a self, _: &'a str, _: &'a UploadId) -> StoreFuture<'a, ()> {
        unreachable!("the log has no multipart uploads")
    }

    fn list<'a>(&'a self, _: &'a str, _: Option<&'a str>, _: usize) -> StoreFuture<'a, Vec<ListedObject>> {
        unreachable!("the log never lists objects")
    }
}

pub(crate) struct FaultyMeta {
    pub(crate) world: Arc<World>,
    pub(crate) inner: Arc<MemoryStore>,
}

impl FaultyMeta {
    fn call<T: Send + 'static>(
        &self,
        apply: impl FnOnce(Arc<World>) -> MetaFuture<'static, T> + Send + 'static,
    ) -> MetaFuture<'static, T> {
        self.world.count("metadata requests", 1);
        if self.world.state.lock().is_metadata_down {
            return async { Err(MetaError::Unavailable("simulated".into())) }.boxed();
        }
        request(&self.world, true, apply)
            .map(|it| it.unwrap_or(Err(MetaError::Unknown("simulated".into()))))
            .boxed()
    }
}

impl MetadataStore for FaultyMeta {
    geminga_common::delegate_store!(inner: watch leases pace);

    fn get<'a>(&'a self, key: &'a str) -> MetaFuture<'a, Option<Record>> {
        let key = key.to_owned();
        self.call(|world| async move { world.meta.get(&key).await }.boxed())
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> MetaFuture<'a, Vec<Record>> {
        let prefix = prefix.to_owned();
        let after = after.map(str::to_owned);
        self.call(move |world| async move { world.meta.list(&prefix, after.as_deref(), limit).await }.boxed())
    }

    fn txn(&self, txn: Txn) -> MetaFuture<'_, TxnOutcome> {
        self.call(|world| async move { world.commit(txn).await }.boxed())
    }
}
