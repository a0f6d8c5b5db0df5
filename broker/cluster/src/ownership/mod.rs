//! Bundle ownership: which broker serves which bundle.
//!
//! | Module | Contents |
//! |---|---|
//! | [`acquire`], `driver` | the state machine that acquires a bundle, and the code that runs it |
//! | `locks` | a lock per bundle |
//! | `record` | stored formats of the owner key and the epoch counter |
//! | `gated_store` | a metadata store that rejects writes while the lease is in doubt |
//! | `orphans` | detection of ledgers that a previous owner left open |
//!
//! A bundle's owner key is attached to its broker's lease. The key's value never repeats, and every
//! transaction on a topic or cursor log compares it. Losing the lease therefore stops the broker's metadata
//! changes, while fencing (a higher term on the bookies) stops its data writes. Both are needed.
//!
//! When two thirds of the lease's TTL pass without renewal, the broker stops acquiring bundles and changing
//! metadata, but keeps serving loaded topics. When the lease is lost, all ownership under it ends
//! permanently: the topics are unloaded, and each bundle must be acquired again with a higher epoch.
//!
//! Watch events are only hints. The broker reads the owner key before it releases a bundle because of one.

pub mod acquire;
#[cfg(test)]
mod acquire_tests;
mod driver;
mod gated_store;
mod locks;
pub mod orphans;
mod record;
#[cfg(test)]
mod tests;

pub use gated_store::GatedStore;
pub use locks::BundleLock;
pub use record::{Member, Owner, decode_epoch, encode_epoch};

use acquire::{Acquisition, BundleKeys, Candidate, Outcome};
use driver::run;
use geminga_broker_catalog::Feed;
use geminga_common::ids::OwnerEpoch;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::session::{LeaseStatus, Session};
use geminga_common::metadata::{Compare, MetadataStore, Op, Txn, WatchEvent, WatchStream, list_all};
use geminga_common::names::Bundle;
use geminga_common::rng::Rng;
use geminga_common::tasks::{OnFailure, TaskGroup};
use locks::BundleLocks;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// Capacity of the queue of lost bundles that wait to be unloaded. The watch task waits when it is full.
const LOST_QUEUE: usize = 1024;
/// A broker with more bundles verifies them with one listing instead of a read for each.
const SINGLE_READS_MAX: usize = 256;
/// Delay before the watch is reopened.
const WATCH_PAUSE: Duration = Duration::from_millis(200);

/// This broker's ownership of one bundle.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Grant {
    /// The bundle that this broker owns.
    pub bundle: Bundle,
    /// The ownership epoch.
    pub epoch: OwnerEpoch,
    /// Conditions that every transaction on the bundle's topics and cursor log must include.
    pub guard: Vec<Compare>,
    acquisition_id: u64,
    generation: u64,
}

impl Grant {
    fn new(keys: &Keys, bundle: &Bundle, owner: &Owner, generation: u64) -> Self {
        let guard = vec![Compare::ValueIs(keys.owner(bundle), owner.encode())];
        Self {
            bundle: bundle.clone(),
            epoch: owner.epoch,
            guard,
            acquisition_id: owner.acquisition_id,
            generation,
        }
    }

    /// The random id of this ownership, which a successor must name to take the bundle over.
    pub fn acquisition_id(&self) -> u64 {
        self.acquisition_id
    }
}

/// The owner of a bundle.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BundleOwner {
    /// This broker owns the bundle.
    Local(Grant),
    /// Another broker owns the bundle.
    Remote(Member),
}

/// Why the owner of a bundle could not be determined.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OwnershipError {
    /// This broker's metadata lease is in doubt (its renewal is overdue) or lost.
    #[error("this broker's lease in the metadata store was not renewed in time or has ended; retry later")]
    NoSession,
    /// The namespace has no such bundle.
    #[error("the namespace has no such bundle")]
    NoSuchBundle,
    /// The metadata store failed, a record is invalid, or there were too many conflicts.
    #[error("{0}")]
    Metadata(String),
}

/// The dependencies of [`Ownership`].
pub struct Deps {
    /// The metadata store; must not be a [`GatedStore`].
    pub metadata: Arc<dyn MetadataStore>,
    /// Builds the cluster's metadata keys.
    pub keys: Arc<Keys>,
    /// This broker's id and URLs.
    pub member: Member,
    /// Random id of this broker process.
    pub process: u64,
    /// The broker's metadata session.
    pub session: Session,
    /// Generates the random id of each attempt to acquire a bundle.
    pub rng: Rng,
}

struct Inner {
    metadata: Arc<dyn MetadataStore>,
    keys: Arc<Keys>,
    member: Member,
    process: u64,
    session: Session,
    rng: Mutex<Rng>,
    held: Mutex<HashMap<Bundle, Grant>>,
    /// A sender is dropped when the entry of its bundle in `held` changes.
    watched: Mutex<HashMap<Bundle, watch::Sender<()>>>,
    changes: Arc<Feed<Bundle>>,
    locks: BundleLocks,
    lost: mpsc::Sender<Bundle>,
}

/// Acquires bundles and tracks those that this broker owns. Cheap to clone.
#[derive(Clone)]
pub struct Ownership {
    inner: Arc<Inner>,
}

impl Ownership {
    /// Starts the task that watches bundle owners. The returned receiver yields each lost bundle, after this
    /// broker has stopped treating it as owned.
    #[must_use]
    pub fn start(deps: Deps, tasks: &TaskGroup) -> (Self, mpsc::Receiver<Bundle>) {
        let Deps { metadata, keys, member, process, session, rng } = deps;
        let (lost, lost_bundles) = mpsc::channel(LOST_QUEUE);
        let inner = Inner {
            metadata,
            keys,
            member,
            process,
            session,
            rng: Mutex::new(rng),
            held: Mutex::default(),
            watched: Mutex::default(),
            changes: Arc::default(),
            locks: BundleLocks::default(),
            lost,
        };
        let ownership = Self { inner: Arc::new(inner) };
        let follower = ownership.clone();
        let stop = tasks.token();
        tasks.spawn("ownership", OnFailure::StopProcess, async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = follower.follow() => {}
            }
        });
        (ownership, lost_bundles)
    }

    /// This broker's id and addresses.
    #[must_use]
    pub fn member(&self) -> &Member {
        &self.inner.member
    }

    /// The state of this broker's lease: held, in doubt or lost.
    #[must_use]
    pub fn lease_status(&self) -> LeaseStatus {
        self.inner.session.lease_status()
    }

    /// Returns the owner of a bundle, if it has one. An owner key that this broker left behind is taken over.
    ///
    /// # Errors
    /// [`OwnershipError`].
    pub async fn find(&self, bundle: &Bundle) -> Result<Option<BundleOwner>, OwnershipError> {
        let lock = self.lock(bundle).await;
        if let Some(grant) = self.held(bundle) {
            return Ok(Some(BundleOwner::Local(grant)));
        }
        self.inner.session.held().ok_or(OwnershipError::NoSession)?;
        let stored = self.inner.metadata.get(&self.inner.keys.owner(bundle)).await.map_err(failed)?;
        match stored.map(|stored| Owner::decode(&stored.value)).transpose().map_err(failed)? {
            None => Ok(None),
            Some(owner) if owner.member.id != self.inner.member.id => {
                Ok(Some(BundleOwner::Remote(owner.member)))
            }
            Some(_) => self.acquire_locked(&lock, None).await.map(Some),
        }
    }

    /// Acquires a bundle unless another broker owns it, and returns the owner. In a hand-over, `predecessor`
    /// is the acquisition id of the ownership that may be replaced.
    ///
    /// # Errors
    /// [`OwnershipError`].
    pub async fn acquire(
        &self,
        bundle: &Bundle,
        predecessor: Option<u64>,
    ) -> Result<BundleOwner, OwnershipError> {
        let lock = self.lock(bundle).await;
        match self.held(bundle) {
            Some(grant) => Ok(BundleOwner::Local(grant)),
            None => self.acquire_locked(&lock, predecessor).await,
        }
    }

    /// Waits until no other task of this broker acquires, hands over or splits the bundle.
    pub async fn lock(&self, bundle: &Bundle) -> BundleLock {
        self.inner.locks.lock(bundle).await
    }

    /// Stops treating the bundle as owned, but leaves its owner key. The caller must close its topics.
    pub fn suspend(&self, lock: &BundleLock) -> Result<Grant, OwnershipError> {
        self.inner.session.held().ok_or(OwnershipError::NoSession)?;
        let moved =
            || OwnershipError::Metadata("the bundle has just moved or been split; try again".to_owned());
        let grant = self.held(&lock.bundle).ok_or_else(moved)?;
        self.inner.held.lock().remove(&lock.bundle);
        self.changed(&lock.bundle);
        Ok(grant)
    }

    /// Deletes the owner key of a suspended bundle, unless it has changed. If that fails, the key stays until
    /// this broker acquires the bundle again or its lease ends.
    pub async fn delete_key(&self, grant: &Grant) {
        let ops = vec![Op::delete(self.inner.keys.owner(&grant.bundle))];
        if let Err(error) = self.inner.metadata.txn(Txn { compares: grant.guard.clone(), ops }).await {
            tracing::debug!(bundle = %grant.bundle, %error, "cannot delete the owner key");
        }
    }

    /// Extends `txn` so that it retires `parent` and gives the children to this broker. Pass the result to
    /// [`Self::add_grants`] once it is committed.
    pub async fn plan_split(
        &self,
        parent: &Grant,
        children: &[Bundle],
        txn: &mut Txn,
    ) -> Result<Vec<Grant>, OwnershipError> {
        let Inner { metadata, keys, member, process, session, rng, .. } = &*self.inner;
        let (lease, generation) = session.held().ok_or(OwnershipError::NoSession)?;
        txn.compares.extend(parent.guard.iter().cloned());
        txn.ops.extend([Op::delete(keys.owner(&parent.bundle)), Op::delete(keys.bundle(&parent.bundle))]);
        let mut grants = Vec::new();
        for child in children {
            // A deleted namespace of the same name may have left a counter.
            let counter = keys.bundle(child);
            let mut last = parent.epoch;
            match metadata.get(&counter).await.map_err(failed)? {
                Some(stored) => {
                    last = last.max(decode_epoch(&stored.value).map_err(failed)?);
                    txn.compares.push(Compare::ModRevision(counter.clone(), stored.mod_revision));
                }
                None => txn.compares.push(Compare::Absent(counter.clone())),
            }
            let epoch = OwnerEpoch(last.0 + 1);
            let acquisition_id = rng.lock().next_u64();
            let owner = Owner { epoch, process: *process, acquisition_id, member: member.clone() };
            txn.ops.push(Op::Put { key: keys.owner(child), value: owner.encode(), lease: Some(lease) });
            txn.ops.push(Op::put(counter, record::encode_epoch(epoch)));
            grants.push(Grant::new(keys, child, &owner, generation));
        }
        Ok(grants)
    }

    /// Starts to serve bundles whose owner keys this broker has written.
    pub fn add_grants(&self, grants: Vec<Grant>) {
        for grant in grants {
            let bundle = grant.bundle.clone();
            self.inner.held.lock().insert(bundle.clone(), grant);
            self.changed(&bundle);
        }
    }

    fn changed(&self, bundle: &Bundle) {
        self.inner.watched.lock().remove(bundle);
        self.inner.changes.send(bundle);
    }

    /// The bundles whose owner may have changed.
    pub(crate) fn changes(&self) -> &Arc<Feed<Bundle>> {
        &self.inner.changes
    }

    /// Completes when [`Self::is_valid`] has become false.
    pub async fn ended(&self, grant: &Grant) {
        let mut generations = self.inner.session.generations();
        loop {
            let mut entry = self.inner.watched.lock().entry(grant.bundle.clone()).or_default().subscribe();
            if !self.is_valid(grant) {
                return;
            }
            tokio::select! {
                biased;
                _ = entry.changed() => {}
                Ok(()) = generations.changed() => {}
            }
        }
    }

    /// The number of bundles that this broker owns.
    #[must_use]
    pub fn count(&self) -> usize {
        self.inner.held.lock().len()
    }

    /// Returns this broker's ownership record (its grant) if it owns the bundle under its current lease.
    #[must_use]
    pub fn held(&self, bundle: &Bundle) -> Option<Grant> {
        let generation = *self.inner.session.generations().borrow();
        let held = self.inner.held.lock();
        held.get(bundle).filter(|grant| grant.generation == generation).cloned()
    }

    /// Whether this broker still has the bundle ownership that `grant` describes, as far as it knows.
    #[must_use]
    pub fn is_valid(&self, grant: &Grant) -> bool {
        self.held(&grant.bundle).is_some_and(|held| held.acquisition_id == grant.acquisition_id)
    }

    /// The bundles that this broker owns, as far as it knows.
    #[must_use]
    pub fn bundles(&self) -> Vec<Bundle> {
        self.inner.held.lock().keys().cloned().collect()
    }

    /// Whether the bundle's owner key names this grant. `None` if it cannot be read.
    pub async fn is_recorded(&self, grant: &Grant) -> Option<bool> {
        let record = self.inner.metadata.get(&self.inner.keys.owner(&grant.bundle)).await.ok()?;
        let owner = record.and_then(|record| Owner::decode(&record.value).ok());
        Some(owner.is_some_and(|owner| owner.acquisition_id == grant.acquisition_id))
    }

    /// Reads the bundle's owner key, and releases the bundle if this broker no longer owns it. Call this
    /// after a transaction has failed on its ownership conditions (`Grant::guard`).
    pub async fn verify(&self, bundle: &Bundle) {
        let Some(grant) = self.inner.held.lock().get(bundle).cloned() else { return };
        // A failed read does not show that ownership was lost, so keep serving.
        let Some(ours) = self.is_recorded(&grant).await else { return };
        if !ours {
            self.release(&grant).await;
        }
    }

    /// Forgets all owned bundles at shutdown, after the topics are unloaded. Their owner keys disappear when
    /// the lease ends.
    pub fn release_all(&self) {
        self.inner.held.lock().clear();
        self.inner.watched.lock().clear();
    }

    async fn release(&self, grant: &Grant) {
        let gone = {
            let mut held = self.inner.held.lock();
            match held.get(&grant.bundle) {
                Some(now) if now.acquisition_id == grant.acquisition_id => {
                    held.remove(&grant.bundle).is_some()
                }
                _ => false,
            }
        };
        if gone {
            self.changed(&grant.bundle);
            tracing::warn!(bundle = %grant.bundle, epoch = %grant.epoch, "lost ownership of bundle");
            // The send fails only at shutdown, when nothing needs to be unloaded.
            let _sent = self.inner.lost.send(grant.bundle.clone()).await;
        }
    }

    async fn acquire_locked(
        &self,
        lock: &BundleLock,
        predecessor: Option<u64>,
    ) -> Result<BundleOwner, OwnershipError> {
        let Inner { metadata, keys, member, process, session, rng, .. } = &*self.inner;
        let bundle = &lock.bundle;
        let (lease, generation) = session.held().ok_or(OwnershipError::NoSession)?;
        let acquisition_id = rng.lock().next_u64();
        let candidate =
            Candidate { member: member.clone(), process: *process, lease, acquisition_id, predecessor };
        let owner = keys.owner(bundle);
        let counter = keys.bundle(bundle);
        let namespace = keys.namespace(&bundle.namespace);
        match run(&**metadata, bundle, Acquisition::new(BundleKeys { owner, counter, namespace }, candidate))
            .await
        {
            Outcome::Local(owner) => {
                tracing::info!(%bundle, epoch = %owner.epoch, "acquired bundle");
                self.add_grants(vec![Grant::new(keys, bundle, &owner, generation)]);
                // The lease may have been lost since the last check.
                self.held(bundle).map(BundleOwner::Local).ok_or(OwnershipError::NoSession)
            }
            Outcome::NoSuchBundle => Err(OwnershipError::NoSuchBundle),
            Outcome::Remote(owner) => Ok(BundleOwner::Remote(owner.member)),
            Outcome::LeaseGone => Err(OwnershipError::NoSession),
            Outcome::Undecided(why) => Err(OwnershipError::Metadata(why)),
        }
    }

    /// Releases bundles when the lease is lost or the watch on owner keys shows that they are lost. Never
    /// returns.
    async fn follow(&self) {
        let mut generations = self.inner.session.generations();
        loop {
            let mut watch = match self.inner.metadata.watch(&self.inner.keys.all_owners_prefix()).await {
                Ok(watch) => watch,
                Err(error) => {
                    tracing::warn!(%error, "cannot watch bundle owners; retrying");
                    tokio::time::sleep(WATCH_PAUSE).await;
                    continue;
                }
            };
            self.verify_all().await;
            self.follow_watch(&mut watch, &mut generations).await;
            tokio::time::sleep(WATCH_PAUSE).await;
        }
    }

    async fn follow_watch(&self, watch: &mut WatchStream, generations: &mut watch::Receiver<u64>) {
        loop {
            tokio::select! {
                changed = generations.changed() => {
                    if changed.is_err() {
                        // The session is dropped only at shutdown. Wait to be cancelled.
                        return std::future::pending().await;
                    }
                    let generation = *generations.borrow_and_update();
                    self.release_stale_grants(generation).await;
                }
                event = watch.recv() => match event {
                    Some(WatchEvent::Put(record)) => {
                        let owner = Owner::decode(&record.value);
                        if !owner.is_ok_and(|owner| owner.process == self.inner.process) {
                            self.verify_key(&record.key).await;
                        }
                    }
                    Some(WatchEvent::Deleted(key, _)) => self.verify_key(&key).await,
                    Some(WatchEvent::Resync) => self.verify_all().await,
                    None => return,
                }
            }
        }
    }

    async fn verify_key(&self, key: &str) {
        if let Some(bundle) = self.inner.keys.bundle_of_owner_key(key) {
            self.verify(&bundle).await;
        }
    }

    async fn verify_all(&self) {
        let Inner { metadata, keys, .. } = &*self.inner;
        let mut bundles = self.bundles();
        if bundles.len() > SINGLE_READS_MAX
            && let Ok(stored) = list_all(&**metadata, &keys.all_owners_prefix()).await
        {
            let ids: HashMap<_, _> = stored
                .into_iter()
                .filter_map(|it| Some((it.key, Owner::decode(&it.value).ok()?.acquisition_id)))
                .collect();
            bundles.retain(|it| {
                self.held(it).is_none_or(|grant| ids.get(&keys.owner(it)) != Some(&grant.acquisition_id))
            });
        }
        for bundle in bundles {
            self.verify(&bundle).await;
        }
    }

    async fn release_stale_grants(&self, generation: u64) {
        let is_stale = |grant: &&Grant| grant.generation != generation;
        let lost: Vec<Grant> = self.inner.held.lock().values().filter(is_stale).cloned().collect();
        for grant in lost {
            self.release(&grant).await;
        }
    }
}

fn failed(error: impl std::fmt::Display) -> OwnershipError {
    OwnershipError::Metadata(error.to_string())
}
