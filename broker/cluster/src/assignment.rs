//! Follows the owners and epochs of all bundles, and says which of them this broker maintains.
//!
//! A broker maintains the bundles that it owns. Rendezvous hashing gives each bundle without an owner to one live
//! broker. The view may lag, so two brokers can maintain a bundle for a moment. Only an owner can change it.

use crate::ownership::orphans::AssignedBundle;
use crate::ownership::{Owner, Ownership, decode_epoch};
use geminga_broker_catalog::{Changes, Feed, RecordCache};
use geminga_common::checksum::crc32c;
use geminga_common::ids::OwnerEpoch;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore};
use geminga_common::names::Bundle;
use geminga_common::tasks::TaskGroup;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// An in-memory view of the bundles that have ever had an owner.
pub struct Assignment {
    /// The owner keys.
    pub owners: Arc<RecordCache<Owner>>,
    epochs: Arc<RecordCache<OwnerEpoch>>,
    live: Arc<RecordCache<()>>,
    counts: Arc<Mutex<BTreeMap<String, usize>>>,
    changes: Arc<Feed<Bundle>>,
    ownership: Ownership,
    keys: Arc<Keys>,
}

impl Assignment {
    /// Loads the view, and follows its changes.
    pub async fn start(
        store: &Arc<dyn MetadataStore>,
        keys: Arc<Keys>,
        ownership: Ownership,
        tasks: &TaskGroup,
    ) -> Result<Arc<Self>, MetaError> {
        let this = Arc::new(Self {
            owners: RecordCache::with_decoder(keys.all_owners_prefix(), |value| {
                Owner::decode(value).map_err(|error| error.to_string())
            }),
            epochs: RecordCache::with_decoder(keys.all_bundles_prefix(), |value| {
                decode_epoch(value).map_err(|error| error.to_string())
            }),
            live: RecordCache::with_decoder(keys.live_brokers_prefix(), |_| Ok(())),
            counts: Arc::default(),
            changes: ownership.changes().clone(),
            ownership,
            keys,
        });
        let keys = this.keys.clone();
        let changes = this.changes.clone();
        let counts = this.counts.clone();
        this.owners.observe(move |key, old, new| {
            let mut counts = counts.lock();
            old.inspect(|old| *counts.entry(old.member.id.clone()).or_insert(1) -= 1);
            new.inspect(|new| *counts.entry(new.member.id.clone()).or_insert(0) += 1);
            counts.retain(|_, count| *count > 0);
            keys.bundle_of_owner_key(key).inspect(|bundle| changes.send(bundle));
        });
        let keys = this.keys.clone();
        let changes = this.changes.clone();
        this.epochs.observe(move |key, _, _| {
            keys.bundle_of_key(key).inspect(|bundle| changes.send(bundle));
        });
        this.owners.start(store, tasks, || ()).await?;
        this.epochs.start(store, tasks, || ()).await?;
        let view = this.clone();
        this.live.start(store, tasks, move || view.report_unowned()).await?;
        Ok(this)
    }

    /// The bundles that have an epoch counter.
    pub fn all(&self) -> Vec<Bundle> {
        self.epochs.collect_under("", |key, _| self.keys.bundle_of_key(key))
    }

    fn report_unowned(&self) {
        self.all().iter().filter(|it| self.owner(it).is_none()).for_each(|it| self.changes.send(it));
    }

    /// Adds the result of `select` to `changes`: now for every bundle, and later whenever the owner of a bundle or the
    /// result of [`Self::get`] may have changed.
    pub fn forward<T: Ord + Send + 'static>(
        &self,
        changes: &Arc<Changes<T>>,
        select: fn(&Bundle) -> Option<T>,
    ) {
        self.changes.forward(changes, select);
        changes.extend(self.all().iter().filter_map(select));
    }

    /// The owner of a bundle.
    pub fn owner(&self, bundle: &Bundle) -> Option<Arc<Owner>> {
        self.owners.get(&self.keys.owner(bundle))
    }

    /// The number of bundles that each broker owns, by its id.
    pub(crate) fn counts(&self) -> BTreeMap<String, usize> {
        self.counts.lock().clone()
    }

    /// Returns the bundle with its epoch if this broker maintains it.
    pub fn get(&self, bundle: &Bundle) -> Option<AssignedBundle> {
        let assigned = |epoch, is_own| AssignedBundle { bundle: bundle.clone(), epoch, is_own };
        if let Some(grant) = self.ownership.held(bundle) {
            return Some(assigned(grant.epoch, true));
        }
        let own_id = self.ownership.member().id.as_str();
        if let Some(owner) = self.owner(bundle) {
            return (owner.member.id == own_id).then(|| assigned(owner.epoch, true));
        }
        let epoch = *self.epochs.get(&self.keys.bundle(bundle))?;
        let live = self.live.collect_under("", |key, _| self.keys.live_broker_of_key(key));
        let rank = |broker: &str| crc32c(format!("{bundle} {broker}").as_bytes());
        let own = (rank(own_id), own_id);
        live.iter().all(|other| (rank(other), other.as_str()) <= own).then(|| assigned(epoch, false))
    }
}
