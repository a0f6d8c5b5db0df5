//! What the bookies and the object stores hold, by topic and cursor log.

use super::error::ReconcileError;
use crate::adoption::Adoption;
use crate::fsck::{FsckError, bucket};
use crate::rebuild::Options;
use crate::rebuild::objects::{self, Found, Read};
use crate::store::Store;
use geminga_bookie_client::record::LedgerKind;
use geminga_bookie_client::repair::locate::Locator;
use geminga_common::ids::{LedgerId, TopicId};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetadataStore, list_all, list_all_keys};
use geminga_offload::blob::BlobError;
use geminga_offload::identity::{IdentityRecord, InBucket, Step, StoreMismatch, decide, read_identity};
use geminga_offload::key::{self, AttemptId, ParsedKey};
use geminga_offload::state::{Garbage, ObjectRef};
use std::collections::{HashMap, HashSet};

struct ListedObject<'a> {
    store: &'a Store,
    named: ParsedKey,
    size: u64,
}

/// The contents of some of a topic's objects.
#[derive(Default)]
pub(super) struct Contents {
    /// The usable ledgers and views.
    pub(super) found: Vec<Found>,
    /// The key of an object that is corrupt or too new.
    pub(super) unreadable: Option<String>,
}

/// The objects and the bookies' ledgers, without those that the metadata has scheduled for deletion.
pub(super) struct Inventory<'a> {
    cluster: &'a str,
    stores: Vec<&'a Store>,
    /// The locations of the stores that were first used after the backup, and that the metadata now names.
    pub(super) adopted: Vec<String>,
    /// The name of a store that the metadata knows, and the configuration lacks.
    pub(super) missing_store: Option<String>,
    objects: HashMap<TopicId, Vec<ListedObject<'a>>>,
    attempts: HashSet<AttemptId>,
    ledgers: HashMap<(LedgerKind, TopicId), Vec<LedgerId>>,
}

impl<'a> Inventory<'a> {
    pub(super) async fn take(
        meta: &dyn MetadataStore,
        cluster: &'a str,
        stores: &'a [Store],
        locator: Option<&Locator<'_>>,
    ) -> Result<Self, ReconcileError> {
        let keys = Keys::new(cluster);
        let known = list_all_keys(meta, &keys.object_store()).await?;
        if stores.is_empty() && !known.is_empty() {
            return Err(ReconcileError::NoStore);
        }
        let missing =
            known.iter().find(|it| stores.iter().all(|store| store.name.identity_key(&keys) != it.key));
        let mut this = Self {
            cluster,
            stores: Vec::new(),
            adopted: Vec::new(),
            missing_store: missing.and_then(|it| it.key.rsplit('/').next()).map(str::to_owned),
            objects: HashMap::new(),
            attempts: HashSet::new(),
            ledgers: HashMap::new(),
        };
        let garbage = list_all(meta, &keys.object_garbage_prefix()).await?;
        let garbage: HashSet<_> =
            garbage.iter().filter_map(|it| Some(Garbage::decode(&it.value).ok()?.0.attempt)).collect();
        for store in stores {
            match claim(meta, cluster, store).await? {
                Claim::Own => {}
                Claim::Later(adoption) => {
                    if !adoption.apply(meta, &keys).await? {
                        return Err(ReconcileError::Changed(store.name.identity_key(&keys)));
                    }
                    this.adopted.push(store.place.clone());
                }
                Claim::Unused => continue,
            }
            this.stores.push(store);
            for (key, size) in bucket(&*store.blobs, cluster).await?.0 {
                let Some(named) = key::parse(cluster, &key) else { continue };
                this.attempts.insert(named.attempt);
                if key::is_ledger(named.ledger) && !garbage.contains(&named.attempt) {
                    this.objects.entry(named.topic).or_default().push(ListedObject { store, named, size });
                }
            }
        }
        let Some(locator) = locator else { return Ok(this) };
        let tombstones = list_all_keys(meta, &keys.tombstones_prefix()).await?;
        let tombstones: HashSet<_> =
            tombstones.iter().filter_map(|it| keys.tombstone_of_key(&it.key)).collect();
        for ledger in locator.list().await?.into_iter().filter(|ledger| !tombstones.contains(&ledger.id)) {
            this.ledgers.entry((ledger.kind, ledger.owner)).or_default().push(ledger.id);
        }
        Ok(this)
    }

    /// Whether the object still exists.
    pub(super) fn has(&self, object: &ObjectRef) -> Result<bool, BlobError> {
        if !self.stores.iter().any(|store| store.name == object.store) {
            return Err(BlobError::NotConfigured(object.store));
        }
        Ok(self.attempts.contains(&object.attempt))
    }

    /// The ledgers of a topic or cursor log on the bookies, in ascending order.
    pub(super) fn ledgers(&self, kind: LedgerKind, owner: TopicId) -> &[LedgerId] {
        self.ledgers.get(&(kind, owner)).map_or(&[], Vec::as_slice)
    }

    /// Reads the chosen objects of a topic.
    pub(super) async fn read(
        &self,
        topic: TopicId,
        is_chosen: impl Fn(AttemptId) -> bool,
    ) -> Result<Contents, BlobError> {
        let mut contents = Contents::default();
        for object in
            self.objects.get(&topic).into_iter().flatten().filter(|object| is_chosen(object.named.attempt))
        {
            let ParsedKey { ledger, attempt, begun_ms, .. } = object.named;
            let key = key::object(self.cluster, begun_ms, topic, ledger, attempt);
            for read in
                objects::read(object.store, self.cluster, key.clone(), object.size, &Options::default())
                    .await?
            {
                match read {
                    Read::Found(ledger) => contents.found.push(*ledger),
                    Read::Unusable(..) => contents.unreadable = Some(key.clone()),
                    _ => {}
                }
            }
        }
        Ok(contents)
    }
}

/// How a configured store relates to the metadata.
enum Claim {
    Own,
    /// It was first used after the backup.
    Later(Adoption),
    Unused,
}

async fn claim(meta: &dyn MetadataStore, cluster: &str, store: &Store) -> Result<Claim, FsckError> {
    let key = store.name.identity_key(&Keys::new(cluster));
    let stored = meta.get(&key).await?;
    let recorded = stored.as_ref().map(|record| IdentityRecord::decode(&record.value)).transpose();
    let recorded = recorded.map_err(|why| FsckError::Identity(key, why))?;
    let bucket = read_identity(&*store.blobs, cluster).await?;
    match (decide(cluster, &store.place, recorded.as_ref(), &bucket), bucket) {
        (Step::Good | Step::Confirm, _) => Ok(Claim::Own),
        (Step::Refuse(StoreMismatch::Taken { .. }), InBucket::Is(identity)) => {
            Ok(Claim::Later(Adoption { name: store.name, place: store.place.clone(), stored, identity }))
        }
        (Step::Refuse(mismatch), _) => Err(FsckError::Wrong(mismatch)),
        (Step::Intend | Step::Write(_), _) => Ok(Claim::Unused),
    }
}
