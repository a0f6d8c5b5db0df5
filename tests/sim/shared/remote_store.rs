//! The in-memory metadata store behind a simulated route, on which calls can fail before or after they take effect.

use futures::FutureExt as _;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::metadata::{
    LeaseId, MetaError, MetaFuture, MetadataStore, Record, Txn, TxnOutcome, WatchStream,
};
use std::sync::Arc;
use std::time::Duration;

/// Executes a call on the store.
pub(crate) type Call<T> = Box<dyn FnOnce() -> Result<T, MetaError> + Send>;

/// The way from one client to the store.
pub(crate) trait Route: Send + Sync + 'static {
    /// Carries a call and its response.
    fn carry<T: Send + 'static>(&self, is_txn: bool, call: Call<T>) -> MetaFuture<'_, T>;

    /// Carries the events of a watch.
    fn carry_events(&self, events: WatchStream) -> WatchStream {
        events
    }

    /// Is told the key or prefix of each read.
    fn reads(&self, _key: &str) {}
}

pub(crate) struct RemoteStore<R> {
    pub(crate) store: Arc<MemoryStore>,
    pub(crate) route: R,
}

/// The result of a call to the in-memory store, which never waits.
pub(crate) fn now<T>(call: impl Future<Output = T>) -> T {
    call.now_or_never().expect("the in-memory store answers at once")
}

impl<R: Route> RemoteStore<R> {
    fn call<T: Send + 'static>(
        &self,
        is_txn: bool,
        call: impl FnOnce(&MemoryStore) -> Result<T, MetaError> + Send + 'static,
    ) -> MetaFuture<'_, T> {
        let store = self.store.clone();
        self.route.carry(is_txn, Box::new(move || call(&store)))
    }
}

impl<R: Route> MetadataStore for RemoteStore<R> {
    fn get<'a>(&'a self, key: &'a str) -> MetaFuture<'a, Option<Record>> {
        self.route.reads(key);
        let key = key.to_owned();
        self.call(false, move |store| now(store.get(&key)))
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> MetaFuture<'a, Vec<Record>> {
        self.route.reads(prefix);
        let prefix = prefix.to_owned();
        let after = after.map(str::to_owned);
        self.call(false, move |store| now(store.list(&prefix, after.as_deref(), limit)))
    }

    fn txn(&self, txn: Txn) -> MetaFuture<'_, TxnOutcome> {
        self.call(true, move |store| now(store.txn(txn)))
    }

    fn watch<'a>(&'a self, prefix: &'a str) -> MetaFuture<'a, WatchStream> {
        let prefix = prefix.to_owned();
        let events = self.call(false, move |store| now(store.watch(&prefix)));
        events.map(|events| Ok(self.route.carry_events(events?))).boxed()
    }

    fn lease_grant(&self, ttl: Duration) -> MetaFuture<'_, LeaseId> {
        self.call(false, move |store| now(store.lease_grant(ttl)))
    }

    fn lease_keep_alive(&self, lease: LeaseId) -> MetaFuture<'_, ()> {
        self.call(false, move |store| now(store.lease_keep_alive(lease)))
    }

    fn lease_revoke(&self, lease: LeaseId) -> MetaFuture<'_, ()> {
        self.call(false, move |store| now(store.lease_revoke(lease)))
    }
}
