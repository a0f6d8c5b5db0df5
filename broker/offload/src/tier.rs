//! [`Tier`], the broker's entry point to tiered storage.

use crate::blob::store::{self, SetUpError};
use crate::blob::{
    BlobError, BlobStore, Controller, MeasuredStore, Priority, StoreCalls, Stores, ThrottleStats,
};
use crate::config::Config;
use crate::disk_cache::{DiskCache, Settings};
use crate::identity::StoreMismatch;
use crate::identity::guard::{GuardedStore, StoreLocation};
use crate::meters::Meters;
use crate::offloader::Offloader;
use crate::reader::{Reader, ReaderLimits};
use crate::release::{self, CommittedLedger};
use crate::state::{Attempt, Change, ObjectMissing, ObjectPresent, ObjectRef};
use crate::store_name::StoreName;
use crate::sweep::{SweepReport, sweep};
use crate::unfinished_uploads::{Unfinished, UnresolvedAttempt};
use crate::verify::ObjectError;
use crate::{key, small};
use bytes::Bytes;
use futures::future::join_all;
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
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// How long startup waits for the check that the object store belongs to this cluster.
pub const CHECK_MAX: Duration = Duration::from_secs(3);

/// The configured object store cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The settings or credentials are invalid.
    #[error("{}", _0.label(_1))]
    SetUp(StoreName, Box<SetUpError>),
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
            OpenError::SetUp(..) => Code::CONFIG_INVALID,
            OpenError::Wrong(refusal) => refusal.code(),
            OpenError::Threads(_) => Code::INTERNAL,
        }
    }
}

/// Maximum concurrent object checks per store. They precede deleting bookie copies or resolving an unfinished upload.
const CONCURRENT_CHECKS_MAX: usize = 8;

/// After this long without any response, topic stats report the store as unavailable.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(10);

/// One object store. It has its own limits, so that its outage delays no upload to another.
struct Store {
    config: Config,
    offloader: Offloader,
    blobs: Arc<dyn BlobStore>,
    check_slots: Semaphore,
}

/// The object stores of a cluster, as one broker uses them.
pub struct Tier {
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
    stores: BTreeMap<StoreName, Store>,
    /// The stores of tenants, and of their prefixes followed by `*`.
    assigned: HashMap<String, StoreName>,
    clock: Arc<dyn Clock>,
    /// The same stores as in `stores`; none in simulations.
    guarded: Vec<(StoreName, Arc<GuardedStore>)>,
    /// The congestion controller of the default store, which the write-ahead log shares.
    controller: Arc<Controller>,
}

/// A second client of the default store, for the write-ahead log. It never waits in a queue behind offloading.
pub struct LogStore {
    /// The store.
    pub blobs: Arc<dyn BlobStore>,
    /// The threads on which its requests run.
    pub pool: LowPriorityPool,
    /// Counts its requests.
    pub meters: Meters,
}

/// What the clients of the stores share.
struct Opener<'a> {
    cluster: &'a str,
    clock: &'a Arc<dyn Clock>,
    meta: &'a Arc<dyn MetadataStore>,
    meters: &'a Meters,
    /// Records the latency of calls.
    calls: &'a Arc<StoreCalls>,
    pool: &'a LowPriorityPool,
    priority: Priority,
}

impl Opener<'_> {
    /// Opens a store without contacting it.
    fn open(
        &self,
        name: StoreName,
        config: &Config,
        controller: Arc<Controller>,
    ) -> Result<Arc<GuardedStore>, OpenError> {
        let Self { cluster, clock, meta, meters, calls, pool, priority } = *self;
        let inner = store::open_shared(config, clock.clone(), meters, pool.clone(), controller, priority)
            .map_err(|error| OpenError::SetUp(name, Box::new(error)))?;
        let store = Arc::new(MeasuredStore { inner, calls: calls.clone(), clock: clock.clone() });
        let place = StoreLocation { cluster: cluster.to_owned(), here: config.location(), store: name };
        Ok(Arc::new(GuardedStore::new(store, meta.clone(), clock.clone(), Rng::from_system(), place)))
    }
}

/// What differs between a server and a simulation.
struct Deps {
    clock: Arc<dyn Clock>,
    rng: Rng,
    tasks: TaskGroup,
    pool: LowPriorityPool,
    disk: Option<DiskCache>,
    meters: Meters,
}

/// Checks a store's identity for at most [`CHECK_MAX`] beyond its known latency, without claiming an unused store.
async fn check(guarded: &GuardedStore, config: &Config) -> Result<(), BlobError> {
    let late = BlobError::Failed { key: config.location(), reason: "timed out".to_owned() };
    let limit = CHECK_MAX + 2 * guarded.throttled().congestion.latency;
    tokio::time::timeout(limit, guarded.check()).await.unwrap_or(Err(late)).map(drop)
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
    /// Opens the configured stores, or returns `None` if offloading is disabled. Checks the store identity for
    /// at most [`CHECK_MAX`]. A store that is unreachable or rejects the credentials does not prevent
    /// startup; the check is repeated before first use.
    ///
    /// # Errors
    /// The settings are invalid, or the default store is not this cluster's. A wrong named store affects only
    /// its tenants.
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
        let mut stores = Stores::default();
        let mut guarded = Vec::new();
        let controller = Arc::<Controller>::default();
        let opener = Opener {
            cluster,
            clock: &clock,
            meta: &meta,
            meters: &meters,
            calls: meters.calls(),
            pool: &pool,
            priority: Priority::Bulk,
        };
        for (name, config) in config.each_store() {
            let controller = if name == StoreName::DEFAULT { controller.clone() } else { Arc::default() };
            let store = opener.open(name, &config, controller)?;
            stores.0.insert(name, store.clone());
            guarded.push((name, store));
        }
        let disk = disk_cache(config, &clock, tasks, &pool).await;
        let deps = Deps { clock, rng: Rng::from_system(), tasks: tasks.clone(), pool, disk, meters };
        let tier = Self { guarded, controller, ..Self::assemble(stores, config.clone(), cluster, deps) };
        for (name, error) in tier.failing_stores().await {
            let config = &tier.stores[&name].config;
            match error {
                BlobError::WrongStore(refusal) if name == StoreName::DEFAULT => {
                    return Err(OpenError::Wrong(*refusal));
                }
                error => tracing::warn!(
                    code = %error.code(),
                    store = config.location(),
                    %error,
                    "cannot check the object store identity now; will check it before first use{}",
                    store::credentials_hint(config).unwrap_or_default()
                ),
            }
        }
        Ok(Some(Arc::new(tier)))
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
        let stores = Stores(config.each_store().into_iter().map(|(name, _)| (name, blobs.clone())).collect());
        let deps =
            Deps { clock, rng, tasks: tasks.clone(), pool: LowPriorityPool::inline(), disk: None, meters };
        Arc::new(Self::assemble(stores, config, cluster, deps))
    }

    fn assemble(blobs: Stores, config: Config, cluster: &str, deps: Deps) -> Self {
        let Deps { clock, mut rng, tasks, pool, disk, meters } = deps;
        let limits = ReaderLimits {
            cache_bytes: config.cache.0 as usize,
            in_flight_bytes: config.read_in_flight_max.0,
        };
        let store = |(name, config): (StoreName, Config)| {
            let blobs = blobs.0[&name].clone();
            let rng = Rng::seeded(rng.next_u64());
            let offloader = Offloader::new(
                name,
                blobs.clone(),
                clock.clone(),
                rng,
                config.clone(),
                meters.clone(),
                pool.clone(),
            );
            (name, Store { config, offloader, blobs, check_slots: Semaphore::new(CONCURRENT_CHECKS_MAX) })
        };
        Self {
            stores: config.each_store().into_iter().map(store).collect(),
            assigned: config.assignments().map(|(tenant, store)| (tenant.to_owned(), store)).collect(),
            reader: Reader::new(blobs, cluster, limits, tasks, pool.clone(), meters.clone(), disk),
            pool,
            meters,
            config,
            cluster: cluster.to_owned(),
            clock,
            guarded: Vec::new(),
            controller: Arc::default(),
        }
    }

    /// Opens a second client of the default store, without contacting it.
    ///
    /// # Errors
    /// Its credentials have become invalid, or its threads cannot be started.
    pub fn open_log_store(
        &self,
        meta: &Arc<dyn MetadataStore>,
        tasks: &TaskGroup,
    ) -> Result<LogStore, OpenError> {
        let Store { config, blobs, .. } = &self.stores[&StoreName::DEFAULT];
        let meters = Meters::new(self.clock.clone());
        if self.guarded.is_empty() {
            return Ok(LogStore { blobs: blobs.clone(), pool: LowPriorityPool::inline(), meters });
        }
        let pool = LowPriorityPool::at_normal_priority(tasks, "write-ahead log", config.threads());
        let pool = pool.map_err(OpenError::Threads)?;
        let opener = Opener {
            cluster: &self.cluster,
            clock: &self.clock,
            meta,
            meters: &meters,
            calls: self.meters.calls(),
            pool: &pool,
            priority: Priority::Log,
        };
        let blobs = opener.open(StoreName::DEFAULT, config, self.controller.clone())?;
        Ok(LogStore { blobs, pool, meters })
    }

    /// The store for a tenant's new objects.
    #[must_use]
    pub fn store_of(&self, tenant: &str) -> StoreName {
        if self.assigned.is_empty() {
            return StoreName::DEFAULT;
        }
        let by_prefix = |end| self.assigned.get(&format!("{}*", tenant.get(..end)?));
        let found = self.assigned.get(tenant).or_else(|| (0..=tenant.len()).rev().find_map(by_prefix));
        found.copied().unwrap_or_default()
    }

    /// Checks that this broker's configuration has a store.
    ///
    /// # Errors
    /// It does not.
    pub fn require(&self, name: StoreName) -> Result<(), ObjectError> {
        self.named(name).map(drop)
    }

    fn of(&self, tenant: &str) -> &Store {
        &self.stores[&self.store_of(tenant)]
    }

    fn named(&self, name: StoreName) -> Result<&Store, ObjectError> {
        Ok(self.stores.get(&name).ok_or(BlobError::NotConfigured(name))?)
    }

    /// The settings of a tenant's store.
    #[must_use]
    pub fn config_of(&self, tenant: &str) -> &Config {
        &self.of(tenant).config
    }

    /// A store with its settings, for files that this crate does not know.
    ///
    /// # Errors
    /// This broker's configuration lacks it.
    pub fn store(&self, name: StoreName) -> Result<(&Arc<dyn BlobStore>, &Config), BlobError> {
        self.stores.get(&name).map(|it| (&it.blobs, &it.config)).ok_or(BlobError::NotConfigured(name))
    }

    /// Uploads ledgers to a tenant's store.
    #[must_use]
    pub fn offloader(&self, tenant: &str) -> &Offloader {
        &self.of(tenant).offloader
    }

    async fn failing_stores(&self) -> Vec<(StoreName, BlobError)> {
        let checks = self.guarded.iter().map(|(name, store)| check(store, &self.stores[name].config));
        let results = self.guarded.iter().zip(join_all(checks).await);
        results.filter_map(|((name, _), result)| Some((*name, result.err()?))).collect()
    }

    /// Reads the identity of every store, without claiming an unused one.
    ///
    /// # Errors
    /// Describes each store that is unreachable or is not this cluster's.
    pub async fn probe(&self) -> Result<(), String> {
        let failures: Vec<_> =
            self.failing_stores().await.iter().map(|(name, error)| name.label(error)).collect();
        if failures.is_empty() { Ok(()) } else { Err(failures.join("; ")) }
    }

    /// Returns the throttling counters of all stores together, with the lowest rate and the longest silence.
    #[must_use]
    pub fn throttled(&self) -> ThrottleStats {
        let each = self.stores.values().map(|store| store.blobs.throttled());
        each.fold(ThrottleStats::default(), |sum, one| ThrottleStats {
            refused: sum.refused + one.refused,
            held: sum.held + one.held,
            held_us: sum.held_us + one.held_us,
            retry_afters: sum.retry_afters + one.retry_afters,
            rate: sum.rate.into_iter().chain(one.rate).reduce(f64::min),
            silent: sum.silent.max(one.silent),
            ..sum
        })
    }

    /// Returns a wait reason, with its error code, if a tenant's store is unresponsive or throttling requests.
    #[must_use]
    pub fn throttled_reason(&self, tenant: &str) -> Option<String> {
        let ThrottleStats { rate, silent, .. } = self.of(tenant).blobs.throttled();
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
    pub fn waiting_reason(&self, tenant: &str, topic: TopicId) -> Option<String> {
        let upload = || {
            let limit = self.config.uploads_max;
            format!("waiting for a free upload slot (offload.uploads_max, {limit})")
        };
        self.reads_wait(topic).or_else(|| self.offloader(tenant).waits(topic).then(upload))
    }

    fn reads_wait(&self, topic: TopicId) -> Option<String> {
        let limit = ByteSize(self.reader.waits_for(topic)?);
        let code = Code::OBJECT_READS_WAIT;
        Some(format!(
            "{code}: waiting because object store reads are at the in-flight limit of {limit} \
             (offload.read_in_flight_max)"
        ))
    }

    /// Checks that the objects of these ledgers exist before their bookie copies are deleted, and returns a result
    /// for each. Waits while `CONCURRENT_CHECKS_MAX` object checks are running.
    pub async fn check_present(&self, batch: &[CommittedLedger]) -> Vec<Result<ObjectPresent, ObjectError>> {
        let mut results = Vec::with_capacity(batch.len());
        for run in batch.chunk_by(|a, b| a.object.store == b.object.store).collect::<Vec<_>>() {
            match self.named(run[0].object.store) {
                Ok(store) => {
                    let _permit = store.check_slots.acquire().await;
                    results.extend(release::check_present(&*store.blobs, &self.cluster, run).await);
                }
                Err(error) => results.extend(vec![Err(error); run.len()]),
            }
        }
        results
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
        let store = self.named(unfinished.attempt.store)?;
        let _permit = store.check_slots.acquire().await;
        unfinished.resolve(&store.blobs, &self.pool, &self.cluster, copies, self.clock.wall_ms()).await
    }

    /// Confirms that a ledger's object is missing. Waits while `CONCURRENT_CHECKS_MAX` object checks are
    /// running.
    ///
    /// # Errors
    /// See [`release::confirm_missing`].
    pub async fn confirm_missing(&self, held: &CommittedLedger) -> Result<ObjectMissing, ObjectError> {
        let store = self.named(held.object.store)?;
        let _permit = store.check_slots.acquire().await;
        release::confirm_missing(&*store.blobs, &self.cluster, held).await
    }

    /// Plans the upload of a small object, or returns `None` if the tenant has no usable store. Record the
    /// attempt in metadata before [`Self::put_small`], so that a crash cannot leak the object.
    #[must_use]
    pub fn plan_small(&self, tenant: &str, owner_epoch: OwnerEpoch) -> Option<Attempt> {
        let id = self.offloader(tenant).new_attempt_id();
        let begun_ms = self.clock.wall_ms();
        let settled_ms = begun_ms + (self.config.small_timeout().as_secs() + self.config.settle_s) * 1000;
        Some(Attempt {
            id,
            begun_ms,
            settled_ms,
            owner_epoch,
            compound_first: None,
            store: self.store_of(tenant),
        })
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
        let blobs = &*self.named(attempt.store)?.blobs;
        let put = tokio::time::timeout(left, small::put(blobs, &key, bytes, until_ms)).await;
        let shape = put.map_err(|_| BlobError::Failed { key, reason: "timed out".to_owned() })??;
        Ok(ObjectRef {
            attempt: attempt.id,
            begun_ms: attempt.begun_ms,
            shape,
            part: None,
            store: attempt.store,
        })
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
        small::get(
            &*self.named(object.store)?.blobs,
            &object.key(&self.cluster, topic, key_ledger),
            object.shape,
        )
        .await
    }

    /// Deletes the unreferenced objects whose scheduled deletion time has come.
    ///
    /// # Errors
    /// The garbage records cannot be listed.
    pub async fn sweep(&self, meta: &dyn MetadataStore, keys: &Keys) -> Result<SweepReport, MetaError> {
        let stores = Stores(self.stores.iter().map(|(name, store)| (*name, store.blobs.clone())).collect());
        sweep(meta, keys, &stores, &self.cluster, &self.meters, self.clock.wall_ms()).await
    }
}
