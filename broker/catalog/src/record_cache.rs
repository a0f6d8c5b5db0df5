//! An in-memory copy of the records under one key prefix. A watch keeps it up to date. This process's own
//! writes are also applied immediately, so that a caller reads its own writes.
//!
//! Invariant: a record never returns to an older revision, even though a watch event and a local write can
//! arrive in either order. A deletion therefore leaves a tombstone with its revision until the watch has
//! passed that revision, and no read of the store is in progress whose result may be older.

mod reads;

pub use reads::CacheReads;

use crate::decode;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_common::error::Code;
use geminga_common::metadata::{
    MetaError, MetadataStore, Record, Revision, WatchEvent, WatchStream, list_all, list_all_keys,
};
use geminga_common::tasks::{OnFailure, TaskGroup};
use parking_lot::RwLock;
use serde::de::DeserializeOwned;
use std::any::Any;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Delay before the next attempt to open a watch.
const REOPEN_PAUSE: Duration = Duration::from_secs(1);

/// The number of single records that are read at the same time.
const READS_MAX: usize = 32;

type KeyFilter = Box<dyn Fn(&str) -> bool + Send + Sync>;

/// The result of a write by this process.
#[derive(Clone, Debug)]
pub(crate) enum WriteResult {
    /// The revision of the write and the new value, or `None` if the record was deleted.
    Written(Revision, Option<Bytes>),
    /// There is nothing to apply to the cache.
    Unchanged,
}

type Value = Arc<dyn Any + Send + Sync>;
type Decoder = Box<dyn Fn(&[u8]) -> Result<Value, String> + Send + Sync>;

type Observer = Box<dyn Fn(&str, Option<&Value>, Option<&Value>) + Send + Sync>;

struct Records {
    observers: Vec<Observer>,
    live: BTreeMap<String, (Revision, Value)>,
    tombstones: BTreeMap<String, Revision>,
    version: u64,
}

/// An in-memory copy of the metadata records under one key prefix.
pub struct RecordCache<V> {
    untyped: Arc<UntypedCache>,
    record: PhantomData<V>,
}

impl<V: Send + Sync + 'static> RecordCache<V> {
    /// An empty cache of records in the versioned JSON format.
    pub fn new(prefix: String) -> Arc<Self>
    where
        V: DeserializeOwned,
    {
        Self::with_decoder(prefix, |value| decode(value).map_err(|error| error.to_string()))
    }

    /// An empty cache of records in another format.
    pub fn with_decoder(prefix: String, decode: fn(&[u8]) -> Result<V, String>) -> Arc<Self> {
        let records =
            Records { observers: Vec::new(), live: BTreeMap::new(), tombstones: BTreeMap::new(), version: 0 };
        let decode: Decoder = Box::new(move |bytes| Ok(Arc::new(decode(bytes)?)));
        let untyped =
            Arc::new(UntypedCache { prefix, decode, records: RwLock::new(records), reading: Arc::default() });
        Arc::new(Self { untyped, record: PhantomData })
    }

    /// Calls `observer` with the key, the old record and the new record of each later change, in order. The cache is
    /// locked during the call.
    pub fn observe(&self, observer: impl Fn(&str, Option<&V>, Option<&V>) + Send + Sync + 'static) {
        self.records.write().observers.push(Box::new(move |key, old, new| {
            observer(key, old.and_then(|it| it.downcast_ref()), new.and_then(|it| it.downcast_ref()));
        }));
    }

    /// The cached record stored under `key`.
    pub fn get(&self, key: &str) -> Option<Arc<V>> {
        let found =
            self.records.read().live.get(key).map(|(revision, value)| (*revision, Self::typed(value)));
        let (revision, value) = found.unzip();
        reads::record(&self.untyped, key, revision);
        value
    }

    /// Calls `visit` for each record under `prefix`, in key order, and collects the results.
    pub fn collect_under<T>(
        &self,
        prefix: &str,
        mut visit: impl FnMut(&str, &Arc<V>) -> Option<T>,
    ) -> Vec<T> {
        let records = self.records.read();
        let range = records.live.range(prefix.to_owned()..).take_while(|(key, _)| key.starts_with(prefix));
        range.filter_map(|(key, (_, value))| visit(key, &Self::typed(value))).collect()
    }

    /// Loads the records and spawns the task that keeps them up to date. It calls `changed` after each update.
    pub fn start<'a>(
        &'a self,
        store: &'a Arc<dyn MetadataStore>,
        tasks: &'a TaskGroup,
        changed: impl Fn() + Send + Sync + 'static,
    ) -> BoxFuture<'a, Result<(), MetaError>> {
        self.untyped.follow(store, tasks, Box::new(changed), None, Box::pin(std::future::pending()))
    }

    /// As [`Self::start`], for the keys that `only` accepts. A listing reads no other value, and no unchanged one.
    /// The watch ends when the result is dropped.
    pub(crate) async fn start_for(
        &self,
        store: &Arc<dyn MetadataStore>,
        tasks: &TaskGroup,
        only: KeyFilter,
    ) -> Result<oneshot::Sender<()>, MetaError> {
        let (watch, dropped) = oneshot::channel();
        self.untyped.follow(store, tasks, Box::new(|| ()), Some(only), dropped.map(drop).boxed()).await?;
        Ok(watch)
    }

    fn typed(value: &Value) -> Arc<V> {
        value.clone().downcast().expect("the decoder returns this type")
    }
}

impl<V> Deref for RecordCache<V> {
    type Target = UntypedCache;

    fn deref(&self) -> &UntypedCache {
        &self.untyped
    }
}

/// The part of a [`RecordCache`] that does not depend on the type of its records, and so is compiled only once.
pub struct UntypedCache {
    prefix: String,
    decode: Decoder,
    records: RwLock<Records>,
    /// Each read of the store holds a clone until it has applied its result.
    reading: Arc<()>,
}

impl UntypedCache {
    fn follow<'a>(
        self: &'a Arc<Self>,
        store: &'a Arc<dyn MetadataStore>,
        tasks: &'a TaskGroup,
        changed: Box<dyn Fn() + Send + Sync>,
        only: Option<KeyFilter>,
        until: BoxFuture<'static, ()>,
    ) -> BoxFuture<'a, Result<(), MetaError>> {
        Box::pin(async move {
            let mut stream = self.open(&**store, only.as_ref()).await?;
            let cache = self.clone();
            let store = store.clone();
            let stop = tasks.token();
            let follow = async move {
                let skips = |event: &WatchEvent| matches!((event, &only), (WatchEvent::Put(record), Some(only)) if !only(&record.key));
                loop {
                    while stream.recv().await.is_some_and(|event| skips(&event) || cache.event(event)) {
                        changed();
                    }
                    stream = cache.reopen(&*store, only.as_ref()).await;
                    changed();
                }
            };
            let follow = async move {
                tokio::select! {
                    biased;
                    () = stop.cancelled() => {}
                    () = until => {}
                    () = follow => {}
                }
            };
            tasks.spawn(format!("watch {}", self.prefix), OnFailure::StopProcess, follow);
            Ok(())
        })
    }

    /// A number that rises with every change of the cache.
    pub fn version(&self) -> u64 {
        self.records.read().version
    }

    /// Whether there are no records.
    pub fn is_empty(&self) -> bool {
        self.records.read().live.is_empty()
    }

    /// The revision of a cached record.
    pub fn revision(&self, key: &str) -> Option<Revision> {
        self.records.read().live.get(key).map(|(revision, _)| *revision)
    }

    /// Applies a write made by this process.
    pub(crate) fn apply(&self, key: &str, applied: WriteResult) {
        match applied {
            WriteResult::Written(revision, Some(value)) => self.put(key, revision, &value),
            WriteResult::Written(revision, None) => self.remove(key, revision),
            WriteResult::Unchanged => {}
        }
    }

    /// Reads one record from the store. Returns whether the cache was behind.
    pub async fn refresh(&self, store: &dyn MetadataStore, key: &str) -> Result<bool, MetaError> {
        let _reading = self.reading.clone();
        let cached = self.records.read().live.get(key).map(|(revision, _)| *revision);
        let found = store.get(key).await?;
        match (&found, cached) {
            (Some(record), _) => self.put(key, record.mod_revision, &record.value),
            (None, Some(revision)) => self.remove(key, revision),
            (None, None) => {}
        }
        Ok(found.map(|record| record.mod_revision) != cached)
    }

    fn put(&self, key: &str, revision: Revision, value: &[u8]) {
        let value = match (self.decode)(value) {
            Ok(value) => value,
            Err(error) => {
                // Keep the last valid value: a corrupt record must not make a namespace disappear.
                tracing::error!(
                    code = %Code::RECORD_UNREADABLE, key, %error,
                    "cannot decode metadata record; ignoring the update"
                );
                return;
            }
        };
        let mut records = self.records.write();
        let newest = records.live.get(key).map(|(r, _)| *r).max(records.tombstones.get(key).copied());
        if newest.is_some_and(|newest| newest >= revision) {
            return;
        }
        records.version += 1;
        records.tombstones.remove(key);
        let old = records.live.insert(key.to_owned(), (revision, value.clone())).map(|(_, old)| old);
        records.observers.iter().for_each(|observer| observer(key, old.as_ref(), Some(&value)));
    }

    fn remove(&self, key: &str, revision: Revision) {
        let mut records = self.records.write();
        if records.live.get(key).is_some_and(|(at, _)| *at > revision) {
            return;
        }
        records.version += 1;
        if let Some((_, old)) = records.live.remove(key) {
            records.observers.iter().for_each(|observer| observer(key, Some(&old), None));
        }
        records.tombstones.insert(key.to_owned(), revision);
    }

    fn event(&self, event: WatchEvent) -> bool {
        let revision = match event {
            WatchEvent::Put(record) => {
                self.put(&record.key, record.mod_revision, &record.value);
                record.mod_revision
            }
            WatchEvent::Deleted(key, revision) => {
                self.remove(&key, revision);
                revision
            }
            WatchEvent::Resync => return false,
        };
        // Events arrive in revision order, so the cache's markers of deletions up to this revision are no
        // longer needed.
        if Arc::strong_count(&self.reading) == 1 {
            self.records.write().tombstones.retain(|_, at| *at > revision);
        }
        true
    }

    /// Reloads a key prefix. A record that was cached before the listing began and is not in the listing
    /// has been deleted.
    pub fn reload<'a>(
        &'a self,
        store: &'a dyn MetadataStore,
        prefix: &'a str,
    ) -> BoxFuture<'a, Result<(), MetaError>> {
        Box::pin(async move {
            let _reading = self.reading.clone();
            let before: Vec<(String, Revision)> = self
                .records
                .read()
                .live
                .range(prefix.to_owned()..)
                .take_while(|(key, _)| key.starts_with(prefix))
                .map(|(key, (revision, _))| (key.clone(), *revision))
                .collect();
            let listed: Vec<Record> = list_all(store, prefix).await?;
            let present: std::collections::HashSet<&str> = listed.iter().map(|r| r.key.as_str()).collect();
            for (key, revision) in before {
                if !present.contains(key.as_str()) {
                    self.remove(&key, revision);
                }
            }
            for record in &listed {
                self.put(&record.key, record.mod_revision, &record.value);
            }
            Ok(())
        })
    }

    async fn reload_only(&self, store: &dyn MetadataStore, only: &KeyFilter) -> Result<(), MetaError> {
        let mut cached: BTreeMap<_, _> =
            self.records.read().live.iter().map(|(key, (at, _))| (key.clone(), *at)).collect();
        let mut listed = list_all_keys(store, &self.prefix).await?;
        listed.retain(|it| only(&it.key) && cached.remove(&it.key) != Some(it.mod_revision));
        cached.iter().for_each(|(key, revision)| self.remove(key, *revision));
        for keys in listed.chunks(READS_MAX) {
            let reads: Vec<_> = keys.iter().map(|it| self.refresh(store, &it.key)).collect();
            futures::future::try_join_all(reads).await?;
        }
        Ok(())
    }

    /// Opens the watch and then loads the prefix. This order ensures that no change is missed.
    async fn open(
        &self,
        store: &dyn MetadataStore,
        only: Option<&KeyFilter>,
    ) -> Result<WatchStream, MetaError> {
        let stream = store.watch(&self.prefix).await?;
        match only {
            Some(only) => self.reload_only(store, only).await?,
            None => self.reload(store, &self.prefix).await?,
        }
        Ok(stream)
    }

    async fn reopen(&self, store: &dyn MetadataStore, only: Option<&KeyFilter>) -> WatchStream {
        loop {
            match self.open(store, only).await {
                Ok(stream) => return stream,
                Err(error) => tracing::warn!(self.prefix, %error, "cannot open the metadata watch; retrying"),
            }
            tokio::time::sleep(REOPEN_PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_read_does_not_bring_a_deleted_record_back() {
        let cache = RecordCache::with_decoder(String::new(), |_| Ok(()));
        let _reading = cache.reading.clone();
        cache.event(WatchEvent::Deleted("key".to_owned(), Revision(2)));
        cache.put("key", Revision(1), b"");
        assert!(cache.is_empty());
    }
}
