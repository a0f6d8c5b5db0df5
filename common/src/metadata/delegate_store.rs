//! [`delegate_store!`](crate::delegate_store): method delegation for metadata stores that wrap another store.

/// Inside `impl MetadataStore`, delegates the named methods to the store in a field. Useful for wrappers that
/// gate, count or fail only some calls. The names are `get`, `list` (with `list_keys`), `txn`, `watch`,
/// `leases` (all three lease methods) and `pace` (with `size`).
///
/// ```ignore
/// impl MetadataStore for GatedStore {
///     crate::delegate_store!(inner: get list watch leases pace);
///     fn txn(&self, txn: Txn) -> BoxFuture<'_, Result<TxnOutcome, MetaError>> { … }
/// }
/// ```
#[macro_export]
macro_rules! delegate_store {
    ($inner:ident: $($call:ident)+) => { $($crate::delegate_store!(@$call $inner);)+ };
    (@get $inner:ident) => {
        fn get<'a>(&'a self, key: &'a str) -> $crate::metadata::MetaFuture<'a, Option<$crate::metadata::Record>> {
            self.$inner.get(key)
        }
    };
    (@list $inner:ident) => {
        fn list<'a>(
            &'a self,
            prefix: &'a str,
            after: Option<&'a str>,
            limit: usize,
        ) -> $crate::metadata::MetaFuture<'a, Vec<$crate::metadata::Record>> {
            self.$inner.list(prefix, after, limit)
        }
        fn list_keys<'a>(
            &'a self,
            prefix: &'a str,
            after: Option<&'a str>,
            limit: usize,
        ) -> $crate::metadata::MetaFuture<'a, Vec<$crate::metadata::ListedKey>> {
            self.$inner.list_keys(prefix, after, limit)
        }
    };
    (@pace $inner:ident) => {
        fn pace(&self, bytes: usize) -> std::pin::Pin<Box<dyn Future<Output = ()> + Send + '_>> {
            self.$inner.pace(bytes)
        }
        fn size(&self) -> $crate::metadata::MetaFuture<'_, Option<$crate::metadata::StoreSize>> {
            self.$inner.size()
        }
    };
    (@txn $inner:ident) => {
        fn txn(&self, txn: $crate::metadata::Txn) -> $crate::metadata::MetaFuture<'_, $crate::metadata::TxnOutcome> {
            self.$inner.txn(txn)
        }
    };
    (@watch $inner:ident) => {
        fn watch<'a>(&'a self, prefix: &'a str) -> $crate::metadata::MetaFuture<'a, $crate::metadata::WatchStream> {
            self.$inner.watch(prefix)
        }
    };
    (@leases $inner:ident) => {
        fn lease_grant(&self, ttl: std::time::Duration) -> $crate::metadata::MetaFuture<'_, $crate::metadata::LeaseId> {
            self.$inner.lease_grant(ttl)
        }
        fn lease_keep_alive(&self, lease: $crate::metadata::LeaseId) -> $crate::metadata::MetaFuture<'_, ()> {
            self.$inner.lease_keep_alive(lease)
        }
        fn lease_revoke(&self, lease: $crate::metadata::LeaseId) -> $crate::metadata::MetaFuture<'_, ()> {
            self.$inner.lease_revoke(lease)
        }
    };
}
