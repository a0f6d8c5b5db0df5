//! The bytes that each tenant stores in the whole cluster, as far as this broker knows.
//!
//! The unit of accounting is the bundle. Each bundle has one source of figures, so that none counts twice:
//! either this broker tracks its topics, or the figures are another broker's. The source with the higher
//! ownership epoch wins. Only an owner changes topics, so a bundle's records are read once per epoch, and
//! loaded topics keep their sizes current after that.

use super::recent::{Marker, RecentTenants};
use geminga_common::ids::OwnerEpoch;
use geminga_common::names::{Bundle, TenantName, TopicName};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// The size of one or more topics, without replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Size {
    /// Bytes on bookies or in the object store.
    pub stored: u64,
    /// The part of `stored` that is in the object store.
    pub offloaded: u64,
    /// Non-partitioned topics. Partitions are counted from their parent's record, because an unused
    /// partition has no record of its own.
    pub topics: u64,
    /// Bytes of AMQP declarations. They count as metadata, and are not part of `stored`.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) declared: u64,
}

fn is_zero(bytes: &u64) -> bool {
    *bytes == 0
}

/// The sums of a tenant's shares.
#[derive(Default)]
struct Totals {
    stored: AtomicU64,
    declared: AtomicU64,
}

/// Changes one part of a sum.
fn set_part(part: &AtomicU64, sum: &AtomicU64, bytes: u64) {
    if part.load(Relaxed) != bytes {
        sum.fetch_add(bytes.wrapping_sub(part.swap(bytes, Relaxed)), Relaxed);
    }
}

impl Size {
    /// The size of one topic.
    pub fn of_topic(name: &TopicName, stored: u64, offloaded: u64) -> Self {
        Self { stored, offloaded, topics: name.partition_index().is_none().into(), declared: 0 }
    }

    fn plus(self, other: Self) -> Self {
        Self {
            stored: self.stored + other.stored,
            offloaded: self.offloaded + other.offloaded,
            topics: self.topics + other.topics,
            declared: self.declared + other.declared,
        }
    }
}

/// A size that counts towards a tenant's stored bytes for as long as it exists.
struct Share {
    /// The ownership epoch in which the size was measured.
    epoch: OwnerEpoch,
    stored: AtomicU64,
    offloaded: AtomicU64,
    declared: AtomicU64,
    topics: u64,
    /// The topic was deleted. The share stays until its bundle is scanned, so that a scan in progress does
    /// not add the topic again.
    deleted: AtomicBool,
    totals: Arc<Totals>,
}

impl Share {
    fn new(totals: &Arc<Totals>, epoch: OwnerEpoch, size: Size) -> Self {
        totals.stored.fetch_add(size.stored, Relaxed);
        totals.declared.fetch_add(size.declared, Relaxed);
        Self {
            epoch,
            stored: size.stored.into(),
            offloaded: size.offloaded.into(),
            declared: size.declared.into(),
            topics: size.topics,
            deleted: false.into(),
            totals: totals.clone(),
        }
    }

    fn set_stored(&self, bytes: u64) {
        set_part(&self.stored, &self.totals.stored, bytes);
    }

    fn set_declared(&self, bytes: u64) {
        set_part(&self.declared, &self.totals.declared, bytes);
    }

    fn size(&self) -> Size {
        if self.deleted.load(Relaxed) {
            return Size::default();
        }
        Size {
            stored: self.stored.load(Relaxed),
            offloaded: self.offloaded.load(Relaxed),
            topics: self.topics,
            declared: self.declared.load(Relaxed),
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set_stored(0);
        self.set_declared(0);
    }
}

/// The stored size of one bundle: its topics' sizes, or the total that another broker reported.
struct BundleSizes {
    epoch: OwnerEpoch,
    /// The total from another broker. If it is set, `topics` is empty.
    reported: Option<Share>,
    topics: HashMap<TopicName, Arc<Share>>,
    /// `topics` includes the unloaded topics, as of `epoch`.
    is_scanned: bool,
}

impl BundleSizes {
    fn total(&self) -> Size {
        let shares = self.topics.values().map(|share| &**share).chain(&self.reported);
        shares.map(Share::size).fold(Size::default(), Size::plus)
    }

    fn set_reported(&mut self, totals: &Arc<Totals>, epoch: OwnerEpoch, size: Size) {
        // Drop the old figures first. The tenant's total may be too low for a moment, but never too high.
        *self = Self { epoch, reported: None, topics: HashMap::new(), is_scanned: false };
        self.reported = Some(Share::new(totals, epoch, size));
    }

    /// Makes this broker the source of the bundle's figures.
    fn track(&mut self, epoch: OwnerEpoch) {
        self.reported = None;
        self.is_scanned &= epoch <= self.epoch;
        self.epoch = self.epoch.max(epoch);
    }
}

#[derive(Default)]
struct TenantSizes {
    bundles: HashMap<Bundle, BundleSizes>,
    /// The files of its Iceberg tables. Every broker has their records.
    tables: Option<Share>,
    totals: Arc<Totals>,
}

#[derive(Default)]
struct Table(HashMap<TenantName, TenantSizes>);

impl Table {
    fn entry(&mut self, bundle: &Bundle) -> (&mut BundleSizes, &Arc<Totals>) {
        let empty = || BundleSizes {
            epoch: OwnerEpoch(0),
            reported: None,
            topics: HashMap::new(),
            is_scanned: false,
        };
        let tenant = self.0.entry(bundle.namespace.tenant().clone()).or_default();
        (tenant.bundles.entry(bundle.clone()).or_insert_with(empty), &tenant.totals)
    }

    fn bundles(&self, tenant: &TenantName) -> impl Iterator<Item = (&Bundle, &BundleSizes)> {
        self.0.get(tenant).into_iter().flat_map(|it| &it.bundles)
    }
}

/// The sizes of all bundles. Loaded topics update theirs without taking the lock.
#[derive(Default)]
pub struct StorageTable {
    table: Mutex<Table>,
    /// The tenants that were recently active.
    pub recent: Arc<RecentTenants>,
}

impl StorageTable {
    /// Starts to track a topic that was just loaded.
    pub fn track(&self, bundle: &Bundle, epoch: OwnerEpoch, name: &TopicName) -> TopicSize {
        self.insert(bundle, epoch, name, Size::of_topic(name, 0, 0))
    }

    /// Starts to track the rows of a shard that was just loaded, under the name of its placement. No record has their size,
    /// so they do not count between a change of the owner and the next load.
    pub fn track_rows(&self, bundle: &Bundle, epoch: OwnerEpoch, placement: &TopicName) -> TopicSize {
        self.insert(bundle, epoch, placement, Size::default())
    }

    fn insert(&self, bundle: &Bundle, epoch: OwnerEpoch, name: &TopicName, size: Size) -> TopicSize {
        let mut table = self.table.lock();
        let (sizes, totals) = table.entry(bundle);
        sizes.track(epoch);
        let share = Arc::new(Share::new(totals, epoch, size));
        sizes.topics.insert(name.clone(), share.clone());
        self.recent.insert(name.tenant());
        TopicSize { bundle: bundle.clone(), share, marker: self.recent.marker(name.tenant()) }
    }

    /// Stops counting a topic that was deleted.
    pub fn remove(&self, name: &TopicName, topic: &TopicSize) {
        topic.share.deleted.store(true, Relaxed);
        topic.share.set_stored(0);
        topic.marker.mark();
        let mut table = self.table.lock();
        let sizes = table.0.get_mut(name.tenant()).and_then(|it| it.bundles.get_mut(&topic.bundle));
        if let Some(sizes) = sizes.filter(|sizes| sizes.is_scanned) {
            sizes.topics.remove(name);
        }
    }

    /// Takes over a tenant's bundles for which this broker is responsible. It keeps the last figures of any other
    /// bundle until another broker reports them.
    pub fn assign(&self, tenant: &TenantName, assigned: &HashMap<Bundle, OwnerEpoch>) {
        let mut table = self.table.lock();
        let TenantSizes { bundles, totals, .. } = table.0.entry(tenant.clone()).or_default();
        for (_, sizes) in bundles.iter_mut().filter(|(bundle, _)| !assigned.contains_key(bundle)) {
            // A topic is loaded if this broker acquired the bundle after the assignment was read.
            let is_in_use = sizes.topics.values().any(|share| Arc::strong_count(share) > 1);
            if !is_in_use {
                sizes.set_reported(totals, sizes.epoch, sizes.total());
            }
        }
        for (bundle, epoch) in assigned {
            let (sizes, _) = table.entry(bundle);
            if *epoch >= sizes.epoch {
                sizes.track(*epoch);
            }
        }
    }

    /// The bundles whose topic records must be read, each with its epoch.
    pub fn unscanned(&self, tenant: &TenantName) -> Vec<(Bundle, OwnerEpoch)> {
        let table = self.table.lock();
        let due = table.bundles(tenant).filter(|(_, sizes)| sizes.reported.is_none() && !sizes.is_scanned);
        due.map(|(bundle, sizes)| (bundle.clone(), sizes.epoch)).collect()
    }

    /// Adds the topics from a bundle's records. A topic that was loaded in this epoch keeps its own size,
    /// which is newer and includes its open ledger.
    pub fn scanned(&self, bundle: &Bundle, epoch: OwnerEpoch, topics: Vec<(TopicName, Size)>) {
        let mut table = self.table.lock();
        let (sizes, totals) = table.entry(bundle);
        if sizes.epoch != epoch || sizes.is_scanned || sizes.reported.is_some() {
            return;
        }
        sizes.topics.retain(|_, share| share.epoch >= epoch);
        for (name, size) in topics {
            sizes.topics.entry(name).or_insert_with(|| Arc::new(Share::new(totals, epoch, size)));
        }
        sizes.topics.retain(|_, share| !share.deleted.load(Relaxed));
        sizes.is_scanned = true;
    }

    /// Applies another broker's figures for a bundle, unless newer ones are known.
    pub fn reported(&self, bundle: &Bundle, epoch: OwnerEpoch, size: Size) {
        let mut table = self.table.lock();
        let (sizes, totals) = table.entry(bundle);
        if epoch > sizes.epoch || (epoch == sizes.epoch && sizes.reported.is_some()) {
            sizes.set_reported(totals, epoch, size);
        }
    }

    /// Sets the size of a tenant's tables.
    pub fn set_tables(&self, tenant: &TenantName, bytes: u64) {
        if let Some(TenantSizes { tables, totals, .. }) = self.table.lock().0.get_mut(tenant) {
            let share = tables.get_or_insert_with(|| Share::new(totals, OwnerEpoch(0), Size::default()));
            share.set_stored(bytes);
            share.offloaded.store(bytes, Relaxed);
        }
    }

    /// Forgets a tenant's bundles that no longer exist.
    pub fn retain(&self, tenant: &TenantName, exists: impl Fn(&Bundle) -> bool) {
        let mut table = self.table.lock();
        let Some(sizes) = table.0.get_mut(tenant) else { return };
        sizes.bundles.retain(|bundle, _| exists(bundle));
        if sizes.bundles.is_empty() {
            table.0.remove(tenant);
        }
    }

    /// The complete figures of the bundles that this broker tracks.
    pub fn own_bundles(&self, tenant: &TenantName) -> Vec<(Bundle, OwnerEpoch, Size)> {
        let table = self.table.lock();
        let own = table.bundles(tenant).filter(|(_, sizes)| sizes.is_scanned);
        own.map(|(bundle, sizes)| (bundle.clone(), sizes.epoch, sizes.total())).collect()
    }

    /// A tenant's stored bytes in the whole cluster. Unlike [`Self::total`], it visits no topic.
    pub fn stored(&self, tenant: &TenantName) -> u64 {
        self.table.lock().0.get(tenant).map_or(0, |it| it.totals.stored.load(Relaxed))
    }

    /// The same for the bytes of its declarations.
    pub fn declared(&self, tenant: &TenantName) -> u64 {
        self.table.lock().0.get(tenant).map_or(0, |it| it.totals.declared.load(Relaxed))
    }

    /// A tenant's size in the whole cluster.
    pub fn total(&self, tenant: &TenantName) -> Size {
        let table = self.table.lock();
        let tables = table.0.get(tenant).and_then(|it| it.tables.as_ref()).map(Share::size);
        table.bundles(tenant).map(|(_, sizes)| sizes.total()).fold(tables.unwrap_or_default(), Size::plus)
    }
}

/// A loaded topic's entry in the [`StorageTable`]. The last size keeps counting after the topic is unloaded.
pub struct TopicSize {
    bundle: Bundle,
    share: Arc<Share>,
    marker: Marker,
}

impl TopicSize {
    /// Sets the stored bytes.
    pub fn set_stored(&self, bytes: u64) {
        if !self.share.deleted.load(Relaxed) && self.share.stored.load(Relaxed) != bytes {
            self.share.set_stored(bytes);
            self.marker.mark();
        }
    }

    /// Sets the declared bytes.
    pub fn set_declared(&self, bytes: u64) {
        if self.share.declared.load(Relaxed) != bytes {
            self.share.set_declared(bytes);
            self.marker.mark();
        }
    }

    /// Sets the bytes in the object store.
    pub fn set_offloaded(&self, bytes: u64) {
        self.share.offloaded.store(bytes, Relaxed);
        self.marker.mark();
    }

    /// The bytes that the topic's tenant stores in the whole cluster.
    pub fn tenant_stored(&self) -> u64 {
        self.share.totals.stored.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(local: &str) -> TopicName {
        TopicName::parse(local).unwrap()
    }

    fn bundle() -> Bundle {
        Bundle::parse("public/default/0x00000000_0xffffffff").unwrap()
    }

    fn tenant() -> TenantName {
        bundle().namespace.tenant().clone()
    }

    fn record(name: &str, stored: u64) -> (TopicName, Size) {
        (topic(name), Size::of_topic(&topic(name), stored, 0))
    }

    fn stored_and_topics(table: &StorageTable) -> (u64, u64) {
        let total = table.total(&tenant());
        assert_eq!(table.table.lock().entry(&bundle()).1.stored.load(Relaxed), total.stored);
        (total.stored, total.topics)
    }

    #[test]
    fn a_scan_neither_overwrites_a_loaded_topic_nor_restores_a_deleted_one() {
        let table = StorageTable::default();
        let epoch = OwnerEpoch(1);
        table.track(&bundle(), epoch, &topic("grown")).set_stored(100);
        let deleted = table.track(&bundle(), epoch, &topic("deleted"));
        deleted.set_stored(20);
        assert_eq!(table.unscanned(&tenant()), [(bundle(), epoch)]);
        table.remove(&topic("deleted"), &deleted);
        let records = vec![record("grown", 1), record("deleted", 20), record("p-partition-0", 3)];
        table.scanned(&bundle(), epoch, records);
        assert_eq!((stored_and_topics(&table), table.unscanned(&tenant()).len()), ((103, 1), 0));
    }

    #[test]
    fn a_bundle_that_changes_its_owner_is_never_counted_twice() {
        let table = StorageTable::default();
        let report = |epoch, stored| {
            table.reported(&bundle(), OwnerEpoch(epoch), Size { stored, topics: 2, ..Size::default() });
            stored_and_topics(&table)
        };
        assert_eq!([report(1, 50), report(1, 60)], [(50, 2), (60, 2)]);
        table.track(&bundle(), OwnerEpoch(2), &topic("a")).set_stored(40);
        assert_eq!(report(1, 60), (40, 1), "the previous owner's report is out of date");
        table.scanned(&bundle(), OwnerEpoch(2), vec![record("a", 40), record("b", 20)]);
        assert_eq!((stored_and_topics(&table), table.own_bundles(&tenant()).len()), ((60, 2), 1));
        table.assign(&tenant(), &HashMap::new());
        assert_eq!((stored_and_topics(&table), table.own_bundles(&tenant()).len()), ((60, 2), 0));
        assert_eq!(report(3, 70), (70, 2));
    }

    #[test]
    fn a_new_epoch_replaces_the_sizes_of_an_earlier_one() {
        let table = StorageTable::default();
        table.track(&bundle(), OwnerEpoch(1), &topic("a")).set_stored(40);
        table.assign(&tenant(), &HashMap::from([(bundle(), OwnerEpoch(3))]));
        table.scanned(&bundle(), OwnerEpoch(1), vec![record("stale", 1)]);
        table.scanned(&bundle(), OwnerEpoch(3), vec![record("b", 5)]);
        assert_eq!(stored_and_topics(&table), (5, 1));
    }
}
