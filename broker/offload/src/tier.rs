//! [`Tier`], the broker's entry point to tiered storage.

use crate::blob::store::{self, SetUpError};
use crate::blob::{BlobError, BlobStore, MeasuredStore, ThrottleStats};
use crate::config::Config;
use crate::disk_cache::{DiskCache, Settings};
use crate::identity::StoreMismatch;
use crate::identity::guard::{GuardedStore, StoreLocation};
use crate::meters::Meters;
use crate::offloader::Offloader;
use crate::reader::{Reader, ReaderLimits};
use crate::release::{self, CommittedLedger};
use crate::state::{Attempt, Change, ObjectMissing, ObjectPresent, ObjectRef};
use crate::sweep::{SweepReport, sweep};
use crate::unfinished_uploads::{Unfinished, UnresolvedAttempt};
use crate::verify::ObjectError;
use crate::{key, small};
use bytes::Bytes;
use geminga_common::clock::Clock;
use geminga_common::config::ByteSize;
use geminga_common::disk::RealDisk;
use geminga_common::error::{Code, Coded};
use geminga_common::ids::{LedgerId, OwnerEpoch, TopicId};
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore};
use geminga_common::rng::Rng;
use geminga_common::tasks::TaskGroup;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// How long startup waits for the check that the object store belongs to this cluster.
pub const CHECK_MAX: Duration = Duration::from_secs(3);

/// The configured object store cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The settings or credentials are invalid.
    #[error(transparent)]
    SetUp(#[from] SetUpError),
    /// The configured object store does not belong to this cluster.
    #[error(transparent)]
    Wrong(StoreMismatch),
    /// The thread pool cannot be started.
    #[error("cannot start the object store threads: {0}")]
    Threads(#[source] std::io::Error),
}

impl Coded for OpenError {
    fn code(&self) -> Code {
        match self {
            OpenError::SetUp(_) => Code::CONFIG_INVALID,
            OpenError::Wrong(refusal) => refusal.code(),
            OpenError::Threads(_) => Code::INTERNAL,
        }
    }
}

/// Maximum concurrent object checks, which precede deleting bookie copies or resolving an unfinished upload.
const CONCURRENT_CHECKS_MAX: usize = 8;

/// After this long without any response, topic stats report the store as unavailable. Sending one part can
/// legitimately take several seconds.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(10);

/// The object store of a cluster, as one broker uses it.
pub struct Tier {
    /// Uploads ledgers.
    pub offloader: Offloader,
    /// Reads offloaded ledgers.
    pub reader: Reader,
    /// Metrics and cost counters.
    pub meters: Meters,
    /// The low-priority thread pool for all object store work.
    pub pool: LowPriorityPool,
    /// The offload settings.
    pub config: Config,
    /// Name of the cluster: part of every key.
    pub cluster: String,
    blobs: Arc<dyn BlobStore>,
    clock: Arc<dyn Clock>,
    check_slots: Semaphore,
    /// The same store as `blobs`; `None` in simulations.
    guarded: Option<Arc<GuardedStore>>,
}

/// Opens the disk cache, if one is configured. On failure, logs a warning and continues without it.
async fn disk_cache(
    config: &Config,
    clock: &Arc<dyn Clock>,
    tasks: &TaskGroup,
    pool: &LowPriorityPool,
) -> Option<DiskCache> {
    let settings = config.disk_cache()?;
    let Settings { dir, .. } = settings.clone();
    let opened =
        DiskCache::open(settings, RealDisk::shared(), clock.clone(), tasks.clone(), pool.clone()).await;
    let why = |error: std::io::Error| match error.kind() {
        std::io::ErrorKind::WouldBlock => "another process uses it".to_owned(),
        _ => error.to_string(),
    };
    opened
        .map_err(|error| {
            tracing::warn!(
                code = %Code::DISK_CACHE_FAILED,
                dir = %dir.display(),
                "cannot open the offload disk cache: {}; continuing without it",
                why(error)
            );
        })
        .ok()
}

impl Tier {
    /// Opens the configured store, or returns `None` if offloading is disabled. Checks the store identity for
    /// at most [`CHECK_MAX`]. A store that is unreachable or rejects the credentials does not prevent
    /// startup; the check is repeated before first use.
    ///
    /// # Errors
    /// The settings are invalid, or the store is not this cluster's.
    pub async fn open(
        config: &Config,
        cluster: &str,
        clock: Arc<dyn Clock>,
        meta: Arc<dyn MetadataStore>,
        tasks: &TaskGroup,
    ) -> Result<Option<Arc<Self>>, OpenError> {
        if !config.enabled() {
            return Ok(None);
        }
        let meters = Meters::new(clock.clone());
        let pool =
            LowPriorityPool::new(tasks, "object store", config.threads()).map_err(OpenError::Threads)?;
        let inner = store::open(config, clock.clone(), &meters, pool.clone())?;
        let store = Arc::new(MeasuredStore { inner, calls: meters.calls().clone(), clock: clock.clone() });
        let place = StoreLocation { cluster: cluster.to_owned(), here: config.location() };
        let guarded = Arc::new(GuardedStore::new(store, meta, clock.clone(), Rng::from_system(), place));
        let late = BlobError::Failed { key: config.location(), reason: "timed out".to_owned() };
        match tokio::time::timeout(CHECK_MAX, guarded.check()).await.unwrap_or(Err(late)) {
            Ok(_) => {}
            Err(BlobError::WrongStore(refusal)) => return Err(OpenError::Wrong(*refusal)),
            Err(error) => tracing::warn!(
                code = %error.code(),
                store = config.location(),
                %error,
                "cannot check the object store identity now; will check it before first use{}",
                store::credentials_hint(config).unwrap_or_default()
            ),
        }
        let disk = disk_cache(config, &clock, tasks, &pool).await;
        let (rng, running) = (Rng::from_system(), (tasks.clone(), pool, disk));
        let tier = Self::assemble(guarded.clone(), config.clone(), cluster, clock, rng, running, meters);
        Ok(Some(Arc::new(Self { guarded: Some(guarded), ..tier })))
    }

    /// Creates the tiered storage for the object store `blobs`. It runs entirely on the caller's runtime,
    /// which keeps simulations deterministic.
    #[must_use]
    pub fn over(
        blobs: Arc<dyn BlobStore>,
        config: Config,
        cluster: &str,
        clock: Arc<dyn Clock>,
        rng: Rng,
        tasks: &TaskGroup,
    ) -> Arc<Self> {
        let meters = Meters::new(clock.clone());
        Arc::new(Self::assemble(
            blobs,
            config,
            cluster,
            clock,
            rng,
            (tasks.clone(), LowPriorityPool::inline(), None),
            meters,
        ))
    }

    fn assemble(
        blobs: Arc<dyn BlobStore>,
        config: Config,
        cluster: &str,
        clock: Arc<dyn Clock>,
        rng: Rng,
        (tasks, pool, disk): (TaskGroup, LowPriorityPool, Option<DiskCache>),
        meters: Meters,
    ) -> Self {
        let limits = ReaderLimits {
            cache_bytes: config.cache.0 as usize,
            in_flight_bytes: config.read_in_flight_max.0,
        };
        Self {
            offloader: Offloader::new(
                blobs.clone(),
                clock.clone(),
                rng,
                config.clone(),
                meters.clone(),
                pool.clone(),
            ),
            reader: Reader::new(blobs.clone(), cluster, limits, tasks, pool.clone(), meters.clone(), disk),
            pool,
            meters,
            config,
            cluster: cluster.to_owned(),
            blobs,
            clock,
            check_slots: Semaphore::new(CONCURRENT_CHECKS_MAX),
            guarded: None,
        }
    }

    /// Reads the store's identity, without claiming an unused store.
    ///
    /// # Errors
    /// The store is unreachable, or is not this cluster's.
    pub async fn probe(&self) -> Result<(), BlobError> {
        let Some(guarded) = &self.guarded else { return Ok(()) };
        guarded.check().await.map(drop)
    }

    /// Returns the Pulsar offload driver name for this kind of store.
    #[must_use]
    pub fn driver(&self) -> &'static str {
        match self.config.url.split(':').next() {
            Some("file") => "filesystem",
            Some("gs") => "google-cloud-storage",
            Some("az") => "azureblob",
            _ => "aws-s3",
        }
    }

    /// Returns the bucket or container, and the configured endpoint. The bucket is empty for a `file://`
    /// store.
    #[must_use]
    pub fn bucket(&self) -> (&str, &str) {
        let place = self.config.url.split_once("://").filter(|(scheme, _)| *scheme != "file");
        let bucket = place.and_then(|(_, rest)| rest.split('/').next()).unwrap_or_default();
        (bucket, self.config.endpoint.trim_end_matches('/'))
    }

    /// Returns the throttling statistics of the store.
    #[must_use]
    pub fn throttled(&self) -> ThrottleStats {
        self.blobs.throttled()
    }

    /// Returns a wait reason, with its error code, if the store is unresponsive or throttling requests.
    #[must_use]
    pub fn throttled_reason(&self) -> Option<String> {
        let ThrottleStats { rate, silent, .. } = self.throttled();
        if silent >= UNRESPONSIVE_AFTER {
            let code = Code::OBJECT_STORE_UNAVAILABLE;
            return Some(format!("{code}: the object store has not responded for {} s", silent.as_secs()));
        }
        let rate = rate?;
        let code = Code::OBJECT_STORE_SLOW_DOWN;
        Some(format!("{code}: the object store is throttling; limited to {rate:.0} requests per second"))
    }

    /// Returns a wait reason if a topic is blocked by this broker's own read or upload limit.
    #[must_use]
    pub fn waiting_reason(&self, topic: TopicId) -> Option<String> {
        let upload = || {
            let limit = self.config.uploads_max;
            format!("waiting for a free upload slot (offload.uploads_max, {limit})")
        };
        self.reads_wait(topic).or_else(|| self.offloader.waits(topic).then(upload))
    }

    fn reads_wait(&self, topic: TopicId) -> Option<String> {
        let limit = ByteSize(self.reader.waits_for(topic)?);
        let code = Code::OBJECT_READS_WAIT;
        Some(format!(
            "{code}: waiting because object store reads are at the in-flight limit of {limit} \
             (offload.read_in_flight_max)"
        ))
    }

    /// Checks that a ledger's object exists before its bookie copies are deleted. Waits while
    /// `CONCURRENT_CHECKS_MAX` object checks are running.
    ///
    /// # Errors
    /// The bookie copies must be kept; see [`release::check_present`].
    pub async fn check_present(&self, held: &CommittedLedger) -> Result<ObjectPresent, ObjectError> {
        let _permit = self.check_slots.acquire().await;
        release::check_present(&*self.blobs, &self.cluster, held).await
    }

    /// Decides whether to commit or abandon an upload that a previous topic owner left unfinished. Waits
    /// while `CONCURRENT_CHECKS_MAX` object checks are running.
    ///
    /// # Errors
    /// The attempt must stay `Prepared` for now; see [`Unfinished::resolve`].
    pub async fn resolve_unfinished(
        &self,
        unfinished: Unfinished,
        copies: impl Future<Output = Result<(), String>>,
    ) -> Result<Vec<(LedgerId, Change)>, UnresolvedAttempt> {
        let _permit = self.check_slots.acquire().await;
        unfinished.resolve((&self.blobs, &self.pool), &self.cluster, copies, self.clock.wall_ms()).await
    }

    /// Confirms that a ledger's object is missing. Waits while `CONCURRENT_CHECKS_MAX` object checks are
    /// running.
    ///
    /// # Errors
    /// See [`release::confirm_missing`].
    pub async fn confirm_missing(&self, held: &CommittedLedger) -> Result<ObjectMissing, ObjectError> {
        let _permit = self.check_slots.acquire().await;
        release::confirm_missing(&*self.blobs, &self.cluster, held).await
    }

    /// Plans the upload of a small object, or returns `None` if the tenant has no usable store. Record the
    /// attempt in metadata before [`Self::put_small`], so that a crash cannot leak the object.
    #[must_use]
    pub fn plan_small(&self, _tenant: &str, owner_epoch: OwnerEpoch) -> Option<Attempt> {
        let (id, begun_ms) = (self.offloader.new_attempt_id(), self.clock.wall_ms());
        let timeout_s = self.config.attempt_timeout_s.min(small::TIMEOUT_S);
        let settled_ms = begun_ms + (timeout_s + self.config.settle_s) * 1000;
        Some(Attempt { id, begun_ms, settled_ms, owner_epoch, compound_first: None })
    }

    /// Uploads a small object, which must not be empty, and reads it back.
    ///
    /// # Errors
    /// The upload failed or missed its deadline. The object may exist, so the attempt must become garbage.
    pub async fn put_small(
        &self,
        topic: TopicId,
        key_ledger: LedgerId,
        attempt: &Attempt,
        bytes: Bytes,
    ) -> Result<ObjectRef, ObjectError> {
        let key = key::object(&self.cluster, attempt.begun_ms, topic, key_ledger, attempt.id);
        let until_ms = attempt.settled_ms.saturating_sub(self.config.settle_s * 1000);
        let left = Duration::from_millis(until_ms.saturating_sub(self.clock.wall_ms()));
        let put = tokio::time::timeout(left, small::put(&*self.blobs, &key, bytes, until_ms)).await;
        let shape = put.map_err(|_| BlobError::Failed { key, reason: "timed out".to_owned() })??;
        Ok(ObjectRef { attempt: attempt.id, begun_ms: attempt.begun_ms, shape, part: None })
    }

    /// Reads a small object with one request, and verifies its checksum.
    ///
    /// # Errors
    /// The object cannot be read, or is corrupt.
    pub async fn get_small(
        &self,
        topic: TopicId,
        key_ledger: LedgerId,
        object: &ObjectRef,
    ) -> Result<Bytes, ObjectError> {
        small::get(&*self.blobs, &object.key(&self.cluster, topic, key_ledger), object.shape).await
    }

    /// Deletes the unreferenced objects whose scheduled deletion time has come.
    ///
    /// # Errors
    /// The garbage records cannot be listed.
    pub async fn sweep(&self, meta: &dyn MetadataStore, keys: &Keys) -> Result<SweepReport, MetaError> {
        sweep(meta, keys, &*self.blobs, &self.cluster, &self.meters, self.clock.wall_ms()).await
    }
}
