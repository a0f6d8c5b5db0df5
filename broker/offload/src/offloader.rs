//! The upload protocol for one ledger or one compound object: prepare, upload, verify, commit.
//!
//! The broker may crash after any step. The topic record has the key before anything is uploaded, so the next
//! owner can commit or abandon the attempt. For a compound object, each step changes all its ledgers in one
//! transaction. The store identity is checked before and after the upload.
//!
//! Nothing is deleted after a commit has been sent, even on an error: the commit may have succeeded.

use crate::blob::{self, BlobError, BlobStore, Part, UploadId};
use crate::config::Config;
use crate::injected_bugs::{InjectedBug, active};
pub use crate::job::{ChangeError, Job, OffloadError, Source, TopicRecord};
use crate::key::{self, AttemptId};
use crate::meters::Meters;
use crate::multipart_builder::{LedgerLocation, MultipartBuilder};
use crate::state::{Attempt, Change, ObjectRef, Part as CompoundPart};
use crate::store_name::StoreName;
use crate::verify::{self, ObjectError};
pub use crate::writer::Completed;
use crate::writer::IndexedEntry;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_common::clock::{Clock, Mono};
use geminga_common::ids::{EntryId, TopicId};
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::rng::Rng;
use geminga_common::trace;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::Arc;
use tokio::sync::{Semaphore, SemaphorePermit};
use tracing::Instrument as _;

/// Maximum parts per upload. S3 allows 10 000; the margin covers format overhead.
const PARTS_MAX: u64 = 9_000;

/// Runs up to `uploads_max` uploads to one store at a time.
pub struct Offloader {
    store: StoreName,
    blobs: Arc<dyn BlobStore>,
    clock: Arc<dyn Clock>,
    rng: Mutex<Rng>,
    config: Config,
    permits: Semaphore,
    /// Topics whose uploads wait because `uploads_max` uploads are already running.
    waiting: Mutex<HashSet<TopicId>>,
    meters: Meters,
    pool: LowPriorityPool,
}

/// Removes a topic from the waiting set when dropped.
struct WaitGuard<'a>(&'a Mutex<HashSet<TopicId>>, TopicId);

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}

impl Offloader {
    /// Creates an offloader that encodes and verifies objects on the low-priority pool `pool`.
    #[must_use]
    pub fn new(
        store: StoreName,
        blobs: Arc<dyn BlobStore>,
        clock: Arc<dyn Clock>,
        rng: Rng,
        config: Config,
        meters: Meters,
        pool: LowPriorityPool,
    ) -> Self {
        let permits = Semaphore::new(config.uploads_max);
        Self {
            store,
            blobs,
            clock,
            rng: Mutex::new(rng),
            config,
            permits,
            waiting: Mutex::default(),
            meters,
            pool,
        }
    }

    /// Offloads ledgers of one topic as one object, after waiting for an upload slot. `ledgers` must be
    /// sorted by id. Returns one object reference per ledger.
    ///
    /// # Errors
    /// See [`OffloadError`].
    ///
    /// # Panics
    /// If `ledgers` is empty.
    pub async fn offload<S: Source>(
        &self,
        ledgers: Vec<(Job, S)>,
        record: &dyn TopicRecord,
    ) -> Result<Vec<ObjectRef>, OffloadError> {
        let topic = ledgers[0].0.attributes.topic_id;
        let count = ledgers.len() as u64;
        let measured = |(job, source)| (job, TimedSource { source, meters: &self.meters, topic });
        let first = &ledgers[0].0.attributes;
        let span = geminga_common::span!(
            "offload", topic = first.topic.as_deref(), ledger = %first.ledger, ledgers = count as i64
        );
        let attempt = self.attempt(ledgers.into_iter().map(measured).collect(), record);
        let offloaded = attempt.instrument(span.clone()).await;
        match &offloaded {
            Ok(objects) => self.meters.uploaded(topic, objects[0].whole(), count),
            // Not a failure: the ledger has left the topic, or another attempt has taken over.
            Err(OffloadError::Record(ChangeError::Refused(_))) => {}
            Err(error) => {
                let is_store_failure = matches!(error, OffloadError::Object(_) | OffloadError::TooLate);
                self.meters.not_offloaded(topic, is_store_failure, count);
                trace::fail(&span, if is_store_failure { "the upload failed" } else { "the offload failed" });
            }
        }
        offloaded
    }

    /// Returns whether this topic is waiting for an upload slot.
    #[must_use]
    pub fn waits(&self, topic: TopicId) -> bool {
        self.waiting.lock().contains(&topic)
    }

    pub(crate) fn new_attempt_id(&self) -> AttemptId {
        AttemptId(self.rng.lock().next_u64())
    }

    pub(crate) async fn acquire_slot(&self, topic: TopicId) -> Option<SemaphorePermit<'_>> {
        if let Ok(permit) = self.permits.try_acquire() {
            return Some(permit);
        }
        self.waiting.lock().insert(topic);
        let _waiting = WaitGuard(&self.waiting, topic);
        self.permits.acquire().await.ok()
    }

    async fn attempt<S: Source>(
        &self,
        mut ledgers: Vec<(Job, S)>,
        record: &dyn TopicRecord,
    ) -> Result<Vec<ObjectRef>, OffloadError> {
        let _permit = self.acquire_slot(ledgers[0].0.attributes.topic_id).await;
        let id = self.new_attempt_id();
        ledgers.iter_mut().for_each(|(job, _)| job.attributes.attempt = id.0);
        let ids: Vec<_> = ledgers.iter().map(|(job, _)| job.attributes.ledger).collect();
        let attributes = &ledgers[0].0.attributes;
        let compound_first = (ids.len() > 1).then_some(attributes.ledger);
        let begun_ms = self.clock.wall_ms();
        let timeout = self.config.upload_timeout(length_of(&ledgers));
        let key = key::object(&attributes.cluster, begun_ms, attributes.topic_id, attributes.ledger, id);
        let deadline =
            Deadline { mono: self.clock.mono() + timeout, wall_ms: begun_ms + timeout.as_millis() as u64 };
        let settle_ms = if active(InjectedBug::SweepUnsettled) { 0 } else { self.config.settle_s * 1000 };
        let settled_ms = deadline.wall_ms + settle_ms;
        let attempt = Attempt {
            id,
            begun_ms,
            settled_ms,
            owner_epoch: attributes.owner_epoch,
            compound_first,
            store: self.store,
        };
        if active(InjectedBug::UploadBeforePrepare) {
            self.blobs.begin(&key, deadline.wall_ms).await?;
        }
        // Do not record an upload in the topic's metadata unless the object store belongs to this cluster.
        self.blobs.check_identity().await?;
        let for_all = |change: Change| ids.iter().map(|ledger| (*ledger, change.clone())).collect::<Vec<_>>();
        // Record the key before uploading anything, so that a crash cannot leak the object.
        record.change(for_all(Change::Prepare(attempt.clone()))).await?;
        let objects = match self.upload(&ledgers, &key, &attempt, deadline).await {
            Ok(objects) => objects,
            Err(error) => {
                // Abandoning fails if the topic has a new owner, which then cleans up the upload attempt.
                if record.change(for_all(Change::Abandon(id))).await.is_ok() {
                    self.discard(&key).await;
                }
                return Err(error);
            }
        };
        let at_ms = self.clock.wall_ms();
        let commit = |object: &ObjectRef| Change::Commit(id, object.shape, object.part, at_ms);
        let committed = record.change(ids.iter().copied().zip(objects.iter().map(commit)).collect()).await;
        // Never delete the object here: after an error, the metadata write may still have succeeded. If the
        // write was refused, the transaction that drops this upload from the topic schedules the deletion.
        if committed.is_err() && active(InjectedBug::DeleteAfterUnknownCommit) {
            self.discard(&key).await;
        }
        committed?;
        Ok(objects)
    }

    /// Returns the part size for an upload of `bytes` bytes.
    fn part_bytes(&self, bytes: u64) -> usize {
        self.config.part_size.0.max(bytes.div_ceil(PARTS_MAX)) as usize
    }

    async fn discard(&self, key: &str) {
        if let Err(error) = blob::discard(&*self.blobs, key).await {
            tracing::debug!(%error, "cannot delete an abandoned upload; leaving it to the sweep");
        }
    }

    fn check_deadline(&self, deadline: Deadline) -> Result<(), OffloadError> {
        if self.clock.mono() < deadline.mono { Ok(()) } else { Err(OffloadError::TooLate) }
    }

    /// Uploads and verifies the object. Returns the location of each ledger.
    async fn upload<S: Source>(
        &self,
        ledgers: &[(Job, S)],
        key: &str,
        attempt: &Attempt,
        deadline: Deadline,
    ) -> Result<Vec<ObjectRef>, OffloadError> {
        let part_bytes = self.part_bytes(length_of(ledgers));
        let mut builder = MultipartBuilder::new(ledgers, &self.config, &self.pool, part_bytes);
        builder.fill(part_bytes).await?;
        let in_parts = !builder.fits_one_part();
        let sent = if in_parts {
            self.send_parts(key, &mut builder, part_bytes, deadline).await?
        } else {
            self.check_deadline(deadline)?;
            self.blobs.put(key, builder.rest(), deadline.until_ms()).await
        };
        self.check_deadline(deadline)?;
        let (placed, whole) = builder.placed();
        let object = |placed: &LedgerLocation| ObjectRef {
            attempt: attempt.id,
            begun_ms: attempt.begun_ms,
            shape: placed.shape,
            store: self.store,
            part: attempt.compound_first.map(|first| CompoundPart { first, offset: placed.offset, whole }),
        };
        let objects: Vec<_> = placed.iter().map(object).collect();
        // Verify even if the last request failed: only its response may have been lost. The timeout keeps a
        // stalled store from holding the upload slot. It starts afresh, because reading a large ledger back
        // takes about as long as sending it.
        let timeout = self.config.upload_timeout(whole);
        let verified = tokio::time::timeout(timeout, self.verified(ledgers, key, &objects)).await;
        let verified = verified.map_err(|_| OffloadError::TooLate)?;
        match (sent, verified) {
            (_, Ok(())) => {
                // A retried start request may have left a second multipart upload.
                if in_parts {
                    blob::abort_uploads(&*self.blobs, key).await?;
                }
                // Check again that the object store is this cluster's. If it was swapped during the upload,
                // the object was verified in the wrong store.
                self.blobs.check_identity().await?;
                Ok(objects)
            }
            (Err(error), Err(_)) => Err(error.into()),
            (Ok(()), Err(error)) => Err(error.into()),
        }
    }

    async fn verified<S: Source>(
        &self,
        ledgers: &[(Job, S)],
        key: &str,
        objects: &[ObjectRef],
    ) -> Result<(), ObjectError> {
        let written = |((job, source), object): (&(Job, S), &ObjectRef)| {
            (job.attributes.ledger, source.completed().map_or(job.closed, |it| it.closed), *object)
        };
        let written: Vec<_> = ledgers.iter().zip(objects).map(written).collect();
        let blobs = self.blobs.clone();
        let key = key.to_owned();
        let verified = self.pool.run(async move {
            match written[..] {
                [(ledger, closed, object)] => verify::whole(&*blobs, &key, ledger, closed, &object).await,
                _ => verify::compound(&*blobs, &key, &written).await,
            }
        });
        verified.await?
    }

    /// Sends the parts in order, building the next while one is in flight. The inner result is that of the
    /// final "complete" request.
    async fn send_parts<S: Source>(
        &self,
        key: &str,
        builder: &mut MultipartBuilder<'_, S>,
        part_bytes: usize,
        deadline: Deadline,
    ) -> Result<Result<(), BlobError>, OffloadError> {
        self.check_deadline(deadline)?;
        let upload = self.blobs.begin(key, deadline.until_ms()).await?;
        let mut parts: Vec<Part> = Vec::new();
        while let Some(bytes) = builder.next_part() {
            self.check_deadline(deadline)?;
            let sending = self.send_part(key, &upload, parts.len(), bytes);
            let (sent, filled) = futures::join!(sending, builder.fill(part_bytes));
            parts.push(sent?);
            filled?;
        }
        self.check_deadline(deadline)?;
        Ok(self.blobs.complete(key, &upload, parts).await)
    }

    /// Uploads a part from the low-priority thread pool, because the whole part is hashed on the calling
    /// thread.
    async fn send_part(
        &self,
        key: &str,
        upload: &UploadId,
        number: usize,
        bytes: Vec<Bytes>,
    ) -> Result<Part, OffloadError> {
        let blobs = self.blobs.clone();
        let key = key.to_owned();
        let upload = upload.clone();
        let sent = self.pool.run(async move { blobs.part(&key, &upload, number, bytes).await });
        Ok(sent.await.map_err(ObjectError::from)??)
    }
}

fn length_of<S>(ledgers: &[(Job, S)]) -> u64 {
    ledgers.iter().map(|(job, _)| job.closed.length).sum()
}

/// Records the latency of ledger reads.
struct TimedSource<'a, S> {
    source: S,
    meters: &'a Meters,
    topic: TopicId,
}

impl<S: Source> Source for TimedSource<'_, S> {
    fn record_times(&self) -> Bytes {
        self.source.record_times()
    }

    fn completed(&self) -> Option<Completed> {
        self.source.completed()
    }

    fn read(&self, first: EntryId, bytes_max: usize) -> BoxFuture<'_, Result<Vec<IndexedEntry>, String>> {
        async move {
            let begun = self.meters.now();
            let read = self.source.read(first, bytes_max).await;
            self.meters.ledger_read(self.topic, begun);
            read
        }
        .boxed()
    }
}

/// The deadline of an upload attempt. The uploader stops by the monotonic clock; the object store rejects
/// requests by the wall clock.
#[derive(Clone, Copy, Debug)]
struct Deadline {
    mono: Mono,
    wall_ms: u64,
}

impl Deadline {
    /// The expiry time for requests that create an object or upload, in ms since 1970.
    fn until_ms(self) -> u64 {
        if active(InjectedBug::WritesNeverExpire) { u64::MAX } else { self.wall_ms }
    }
}
