//! The bookie registry: a cached view of the bookie records, leases and [`settings`] in the metadata store.
//!
//! One task per process watches their key prefixes, lists them and applies the watch events. It lists them
//! again when a watch ends or reports missed events, and periodically. While the metadata store is
//! unavailable, the last view stays in effect, so an outage does not make bookies appear dead.

pub mod record;
pub mod rollback_detection;
pub mod settings;
pub mod suspects;

use crate::rpc::BookieRef;
use geminga_common::ids::BookieId;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore, WatchEvent, list_all};
use geminga_common::retry::Backoff;
use geminga_common::rng::Rng;
use geminga_common::tasks::{OnFailure, TaskGroup};
use record::{BookieRecord, DiskSpace, Labels, LiveRecord, NodeState};
use settings::Settings;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Interval between full listings of the bookies in the metadata store, in case a watch silently missed an
/// event.
const LIST_AGAIN: Duration = Duration::from_secs(60);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// The registry's entry for one bookie. The record and the lease may be observed in either order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BookieEntry {
    /// The bookie's persistent record in the metadata store, if there is one.
    pub record: Option<BookieRecord>,
    /// The bookie's liveness record, which exists only while the bookie holds its lease.
    pub live: Option<LiveRecord>,
}

/// A snapshot of all bookies.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct View {
    /// The bookies, by id.
    pub bookies: BTreeMap<BookieId, BookieEntry>,
    /// Racks, affinities and free space.
    pub settings: Settings,
}

impl View {
    /// Returns a bookie's record, if it is registered.
    #[must_use]
    pub fn record(&self, id: &BookieId) -> Option<&BookieRecord> {
        self.bookies.get(id)?.record.as_ref()
    }

    /// Returns a bookie's zone and rack. An operator's setting overrides the bookie's configuration.
    #[must_use]
    pub fn labels(&self, id: &BookieId) -> Labels {
        let own = self.record(id).map(|record| record.labels.clone()).unwrap_or_default();
        self.settings.racks.get(id).and_then(|rack| rack.labels(&own)).unwrap_or(own)
    }

    /// Finds the bookie at `host:port`. A running bookie may have the last address of a stopped one, and is preferred.
    #[must_use]
    pub fn bookie_at(&self, address: &str) -> Option<&BookieId> {
        let is_there = |record: &BookieRecord| record.address == address && record.state != NodeState::Gone;
        let found = self.bookies.iter().filter(|(_, known)| known.record.as_ref().is_some_and(is_there));
        found.max_by_key(|(_, known)| known.live.is_some()).map(|(id, _)| id)
    }

    /// Returns the zone of the bookie at `host:port`.
    #[must_use]
    pub fn zone_at(&self, address: &str) -> Option<String> {
        Some(self.labels(self.bookie_at(address)?).zone)
    }

    /// Returns the bookies that are being drained or have been drained.
    pub fn draining(&self) -> impl Iterator<Item = BookieRef> + '_ {
        self.bookies.iter().filter_map(|(id, known)| {
            let record = known.record.as_ref().filter(|record| record.state == NodeState::Draining)?;
            Some(BookieRef { id: id.clone(), incarnation: record.incarnation })
        })
    }

    /// Returns a bookie's address, preferring the one in its lease to the one in its record.
    #[must_use]
    pub fn address(&self, id: &BookieId) -> Option<String> {
        let known = self.bookies.get(id)?;
        let live = known.live.as_ref().map(|live| &live.address);
        live.or(known.record.as_ref().map(|record| &record.address)).cloned()
    }

    /// Returns whether there is at least one bookie and all are too full for messages.
    #[must_use]
    pub fn full(&self) -> bool {
        let mut records = self.bookies.values().filter_map(|known| known.record.as_ref()).peekable();
        records.peek().is_some() && records.all(|record| record.room > DiskSpace::NoNewLedgers)
    }

    /// Returns the bookie with the lowest entry size limit, and that limit in bytes. Removed bookies are
    /// ignored. Unreachable ones count, because they may later receive copies of entries written now.
    #[must_use]
    pub fn lowest_entry_limit(&self) -> Option<(BookieId, u64)> {
        let limits = self.bookies.iter().filter_map(|(id, known)| {
            let record = known.record.as_ref();
            let record = record.filter(|r| !matches!(r.state, NodeState::Gone | NodeState::Lost))?;
            Some((record.entry_bytes_max?, id))
        });
        limits.min().map(|(limit, id)| (id.clone(), limit))
    }

    fn apply(&mut self, keys: &Keys, key: &str, value: Option<&[u8]>) {
        let unreadable = |error| tracing::error!(key, %error, "cannot decode the bookie record");
        if let Some(id) = keys.bookie_of_key(key) {
            match value.map(BookieRecord::decode).transpose() {
                Ok(record) => self.bookies.entry(id.clone()).or_default().record = record,
                Err(error) => unreadable(error),
            }
            self.forget(&id);
        } else if let Some(id) = keys.live_bookie_of_key(key) {
            match value.map(LiveRecord::decode).transpose() {
                Ok(live) => self.bookies.entry(id.clone()).or_default().live = live,
                Err(error) => unreadable(error),
            }
            self.forget(&id);
        } else if let Err(error) = self.settings.apply(keys, key, value) {
            unreadable(error);
        }
    }

    fn forget(&mut self, id: &BookieId) {
        if self.bookies.get(id).is_some_and(|known| *known == BookieEntry::default()) {
            self.bookies.remove(id);
        }
    }
}

/// A handle to the current [`View`], the snapshot of all registered bookies. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Registry {
    view: watch::Receiver<Arc<View>>,
}

impl Registry {
    /// Lists the bookies in the metadata store, then spawns a task that keeps the cached list up to date.
    ///
    /// # Errors
    /// The first listing fails.
    pub async fn start(
        meta: Arc<dyn MetadataStore>,
        keys: Keys,
        tasks: &TaskGroup,
    ) -> Result<Self, MetaError> {
        let first = list(&*meta, &keys).await?;
        let (sender, view) = watch::channel(Arc::new(first));
        let stop = tasks.token();
        tasks.spawn("bookie-registry", OnFailure::StopProcess, async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = follow_always(&*meta, &keys, &sender) => {}
            }
        });
        Ok(Self { view })
    }

    /// Creates a registry whose set of bookies never changes, for tests.
    #[cfg(any(test, feature = "test-util"))]
    #[must_use]
    pub fn fixed(view: View) -> Self {
        Self { view: watch::channel(Arc::new(view)).1 }
    }

    /// Returns the current snapshot of all bookies.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        self.view.borrow().clone()
    }

    /// Returns a closure that says whether all bookies are currently too full for messages ([`View::full`]).
    pub fn full(&self) -> impl Fn() -> bool + Send + Sync + 'static {
        let registry = self.clone();
        move || registry.view().full()
    }

    /// Returns a closure that finds the bookie that currently has the lowest entry size limit
    /// ([`View::lowest_entry_limit`]).
    pub fn lowest_entry_limit(&self) -> impl Fn() -> Option<(BookieId, u64)> + Send + Sync + 'static {
        let registry = self.clone();
        move || registry.view().lowest_entry_limit()
    }

    /// Returns a receiver that is notified when the snapshot of all bookies changes.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<Arc<View>> {
        self.view.clone()
    }

    /// Waits until the snapshot of all bookies satisfies `wanted`. Returns `None` if the registry has
    /// stopped.
    pub async fn until(&self, wanted: impl Fn(&View) -> bool) -> Option<Arc<View>> {
        let mut view = self.view.clone();
        view.wait_for(|view| wanted(view)).await.ok().map(|view| view.clone())
    }

    /// Returns the address resolver for the gRPC transport.
    #[must_use]
    pub fn resolve(&self) -> crate::grpc::Resolve {
        let view = self.view.clone();
        Arc::new(move |id| view.borrow().address(id))
    }
}

/// Reads a snapshot of all bookies from the metadata store.
///
/// # Errors
/// The metadata store returned an error.
pub async fn list(meta: &dyn MetadataStore, keys: &Keys) -> Result<View, MetaError> {
    let mut view = View::default();
    // List the leases first, because a bookie writes its record before its lease. In the other order, a
    // bookie that restarted with data loss between the listings would appear alive with its old, healthy
    // record.
    for prefix in [keys.live_bookies_prefix(), keys.bookies_prefix(), Settings::prefix(keys)] {
        for record in list_all(meta, &prefix).await? {
            view.apply(keys, &record.key, Some(&record.value));
        }
    }
    Ok(view)
}

async fn follow_always(meta: &dyn MetadataStore, keys: &Keys, sender: &watch::Sender<Arc<View>>) {
    let mut rng = Rng::from_system();
    let mut failures = 0;
    loop {
        match follow(meta, keys, sender).await {
            Ok(()) => failures = 0,
            Err(error) => {
                tracing::warn!(%error, "cannot list bookies; using the last known list");
                tokio::time::sleep(BACKOFF.delay(failures, &mut rng)).await;
                failures += 1;
            }
        }
    }
}

/// Applies watch events until the watch reports missed events or the next full listing is due.
async fn follow(
    meta: &dyn MetadataStore,
    keys: &Keys,
    sender: &watch::Sender<Arc<View>>,
) -> Result<(), MetaError> {
    // Start the watches before listing, so that no change is missed.
    let mut records = meta.watch(&keys.bookies_prefix()).await?;
    let mut lives = meta.watch(&keys.live_bookies_prefix()).await?;
    let mut settings = meta.watch(&Settings::prefix(keys)).await?;
    publish(sender, list(meta, keys).await?);
    // Every namespace may have an affinity. A longer listing is repeated less often, so its cost stays the same.
    let intervals = 1 + sender.borrow().settings.affinities.len() / 100;
    let until = tokio::time::Instant::now() + LIST_AGAIN * intervals as u32;
    loop {
        let event = tokio::select! {
            event = records.recv() => event,
            event = lives.recv() => event,
            event = settings.recv() => event,
            () = tokio::time::sleep_until(until) => return Ok(()),
        };
        let mut view = View::clone(&sender.borrow());
        match event {
            Some(WatchEvent::Put(record)) => view.apply(keys, &record.key, Some(&record.value)),
            Some(WatchEvent::Deleted(key, _)) => view.apply(keys, &key, None),
            Some(WatchEvent::Resync) => return Ok(()),
            None => {
                return Err(MetaError::Unavailable("the metadata watch on bookie records ended".to_owned()));
            }
        }
        publish(sender, view);
    }
}

fn publish(sender: &watch::Sender<Arc<View>>, view: View) {
    sender.send_if_modified(|current| {
        let differs = **current != view;
        if differs {
            *current = Arc::new(view);
        }
        differs
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::clock::ManualClock;
    use geminga_common::ids::Incarnation;
    use geminga_common::metadata::memory::MemoryStore;
    use geminga_common::metadata::{Op, Txn};

    fn id() -> BookieId {
        BookieId::new("b1").unwrap()
    }

    fn record(address: &str) -> BookieRecord {
        BookieRecord {
            incarnation: Incarnation(1),
            boot: 1,
            address: address.into(),
            labels: Labels::default(),
            state: NodeState::ReadWrite,
            capacity_bytes: 0,
            entry_bytes_max: None,
            damage: 0,
            room: Default::default(),
        }
    }

    async fn put(store: &MemoryStore, op: Op) {
        store.txn(Txn { compares: vec![], ops: vec![op] }).await.unwrap();
    }

    #[tokio::test]
    async fn records_and_leases_are_followed() {
        let clock = Arc::new(ManualClock::default());
        let store = Arc::new(MemoryStore::new(clock.clone()));
        let keys = Keys::new("test");
        let tasks = TaskGroup::new();
        put(&store, Op::put(keys.bookie(&id()), record("h:1").encode())).await;
        let registry = Registry::start(store.clone(), keys.clone(), &tasks).await.unwrap();
        assert_eq!((registry.resolve())(&id()), Some("h:1".into()));
        put(&store, Op::put(keys.bookie(&id()), record("h:2").encode())).await;
        registry.until(|view| view.address(&id()).as_deref() == Some("h:2")).await.unwrap();
        let lease = store.lease_grant(Duration::from_secs(10)).await.unwrap();
        let live = LiveRecord { incarnation: Incarnation(1), address: "h:3".into(), process: 7 };
        let key = keys.live_bookie(&id());
        let value = live.encode();
        put(&store, Op::Put { key, value, lease: Some(lease) }).await;
        registry.until(|view| view.address(&id()).as_deref() == Some("h:3")).await.unwrap();
        clock.advance(Duration::from_secs(11));
        store.tick();
        let view = registry.until(|view| view.bookies[&id()].live.is_none()).await.unwrap();
        assert_eq!(view.address(&id()).as_deref(), Some("h:2"), "a record outlives its process");
        put(&store, Op::delete(keys.bookie(&id()))).await;
        registry.until(|view| view.bookies.is_empty()).await.unwrap();
        tasks.stop();
        assert!(tasks.join(Duration::from_secs(5)).await.is_empty());
    }

    #[tokio::test]
    async fn events_missed_by_an_overflowed_watch_are_relisted() {
        let store = Arc::new(MemoryStore::new(Arc::new(ManualClock::default())));
        let keys = Keys::new("test");
        let tasks = TaskGroup::new();
        let registry = Registry::start(store.clone(), keys.clone(), &tasks).await.unwrap();
        // Overflow the watch's buffer without letting the registry task run.
        for n in 0..3000 {
            let op = Op::put(keys.bookie(&id()), record(&format!("h:{n}")).encode());
            futures::executor::block_on(put(&store, op));
        }
        registry.until(|view| view.address(&id()).as_deref() == Some("h:2999")).await.unwrap();
        tasks.stop();
    }
}
