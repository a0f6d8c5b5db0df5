//! The metadata store interface: small records, compare-and-set transactions, watches and leases.
//!
//! The implementations are [`memory::MemoryStore`], [`redb::RedbStore`] (standalone) and [`etcd::EtcdStore`]
//! (cluster). All pass the same conformance suite. The store is not on the per-message path.
//!
//! If the response to a transaction is lost, its outcome is unknown ([`MetaError::Unknown`]). The caller must
//! then read the record back and check for the unique operation id (`op_id`) that it wrote into the value.

use crate::error::{Code, Coded};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::fmt;

pub mod cluster_level;
pub mod clusters;
#[cfg(any(test, feature = "test-util"))]
pub mod conformance;
mod delegate_store;
pub mod etcd;
pub mod keys;
mod lease;
mod measured;
pub mod memory;
mod pagination;
pub mod redb;
pub mod session;
mod watches;

pub use measured::MeasuredStore;
pub use pagination::{Pages, list_all, list_all_keys};

/// A store-wide revision. A committed transaction that writes increments it, but concurrent transactions on
/// different keys may share one revision. An empty store is at 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Revision(pub u64);

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A lease. Its keys are deleted when it expires.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LeaseId(pub u64);

/// A key and its value in the metadata store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Record {
    /// The record's full key.
    pub key: String,
    /// The bytes stored under the key.
    pub value: Bytes,
    /// The revision of the transaction that last wrote the key.
    pub mod_revision: Revision,
}

/// A key without its value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedKey {
    /// The full key.
    pub key: String,
    /// The revision of the transaction that last wrote the key.
    pub mod_revision: Revision,
}

impl From<Record> for ListedKey {
    fn from(record: Record) -> Self {
        Self { key: record.key, mod_revision: record.mod_revision }
    }
}

/// The size of a store that has a quota.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreSize {
    /// Bytes of records and their history.
    pub used: u64,
    /// Bytes of the store's file, including its free pages.
    pub file: u64,
    /// The file size at which the store refuses writes.
    pub quota: u64,
    /// Whether the store's release can skip watch events at a compaction.
    pub may_skip_events: bool,
}

/// A condition of a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Compare {
    /// The key has no value.
    Absent(String),
    /// The key has some value.
    Exists(String),
    /// The key was last written at this revision.
    ModRevision(String, Revision),
    /// The key holds exactly this value.
    ValueIs(String, Bytes),
    /// The key's value is below this one in byte order, or the key is absent.
    ValueBelow(String, Bytes),
}

impl Compare {
    /// The key that is compared.
    #[must_use]
    pub fn key(&self) -> &str {
        match self {
            Compare::Absent(key) | Compare::Exists(key) => key,
            Compare::ModRevision(key, _) => key,
            Compare::ValueIs(key, _) | Compare::ValueBelow(key, _) => key,
        }
    }

    /// Evaluates the condition against the key's current revision and value.
    #[must_use]
    pub fn holds(&self, current: Option<(Revision, &[u8])>) -> bool {
        match self {
            Compare::Absent(_) => current.is_none(),
            Compare::Exists(_) => current.is_some(),
            Compare::ModRevision(_, wanted) => current.is_some_and(|(revision, _)| revision == *wanted),
            Compare::ValueIs(_, wanted) => current.is_some_and(|(_, value)| value == &wanted[..]),
            Compare::ValueBelow(_, bound) => current.is_none_or(|(_, value)| value < &bound[..]),
        }
    }
}

/// A write of a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Op {
    /// Stores a value.
    Put {
        /// The key to write.
        key: String,
        /// The value to store under the key.
        value: Bytes,
        /// If set, the key is deleted when this lease ends.
        lease: Option<LeaseId>,
    },
    /// Deletes a key. It is not an error if the key is absent.
    Delete {
        /// The key to delete.
        key: String,
    },
}

impl Op {
    /// The key that is written.
    #[must_use]
    pub fn key(&self) -> &str {
        match self {
            Op::Put { key, .. } | Op::Delete { key } => key,
        }
    }

    /// Creates an operation that stores `value` under `key`, without a lease.
    #[must_use]
    pub fn put(key: impl Into<String>, value: impl Into<Bytes>) -> Self {
        Op::Put { key: key.into(), value: value.into(), lease: None }
    }

    /// Creates an operation that deletes `key`.
    #[must_use]
    pub fn delete(key: impl Into<String>) -> Self {
        Op::Delete { key: key.into() }
    }
}

/// A transaction. If all `compares` hold, all `ops` are applied atomically; otherwise none is. A key may be
/// written only once. A transaction that changes nothing (it has no ops, or only deletes absent keys) returns
/// the current revision without incrementing it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Txn {
    /// The conditions that must all hold for `ops` to be applied.
    pub compares: Vec<Compare>,
    /// The puts and deletes to apply, at most [`TXN_OPS_MAX`].
    pub ops: Vec<Op>,
}

/// Maximum number of writes, and of conditions, in one transaction. This is etcd's default.
pub const TXN_OPS_MAX: usize = 128;
/// Maximum bytes of keys and values in one transaction. It is below etcd's request limit of 1.5 MiB, and
/// applies to every store so that a standalone server and a cluster accept the same writes.
pub const TXN_BYTES_MAX: usize = 1_400_000;

impl Txn {
    /// Validates the transaction. Every store calls this first.
    ///
    /// # Errors
    /// [`MetaError::TooLarge`] if its keys and values exceed [`TXN_BYTES_MAX`]. [`MetaError::Invalid`] if it
    /// has too many writes or conditions, writes a key twice or has an empty key.
    pub fn check(&self) -> Result<(), MetaError> {
        if self.ops.len() > TXN_OPS_MAX || self.compares.len() > TXN_OPS_MAX {
            return Err(MetaError::Invalid("more than 128 writes or conditions in one transaction"));
        }
        let keys: std::collections::HashSet<&str> = self.ops.iter().map(Op::key).collect();
        if keys.len() < self.ops.len() {
            return Err(MetaError::Invalid("a key is written twice in one transaction"));
        }
        if keys.contains("") || self.compares.iter().any(|compare| compare.key().is_empty()) {
            return Err(MetaError::Invalid("the transaction has an empty key"));
        }
        let bytes = self.bytes();
        if bytes > TXN_BYTES_MAX {
            return Err(MetaError::TooLarge(bytes));
        }
        Ok(())
    }

    /// The size of all keys and values.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let ops = self.ops.iter().map(|op| match op {
            Op::Put { key, value, .. } => key.len() + value.len(),
            Op::Delete { key } => key.len(),
        });
        let compares = self.compares.iter().map(|compare| match compare {
            Compare::ValueIs(key, value) | Compare::ValueBelow(key, value) => key.len() + value.len(),
            other => other.key().len(),
        });
        ops.chain(compares).sum()
    }

    /// The leases that the transaction's puts attach keys to.
    pub(crate) fn leases(&self) -> impl Iterator<Item = LeaseId> + '_ {
        self.ops.iter().filter_map(|op| match op {
            Op::Put { lease, .. } => *lease,
            Op::Delete { .. } => None,
        })
    }
}

/// The known outcome of a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TxnOutcome {
    /// All conditions held; the writes are durable at this revision.
    Committed(Revision),
    /// Some condition did not hold; nothing was written.
    CompareFailed,
}

/// A change reported by a watch. It is only a hint: events may be late, duplicated or lost, so read the key
/// before acting on one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WatchEvent {
    /// A key was written.
    Put(Record),
    /// A key was removed at this revision.
    Deleted(String, Revision),
    /// Events were lost, because the receiver was slow or etcd compacted its history. The receiver must list
    /// the watched prefix again.
    Resync,
}

impl WatchEvent {
    /// The revision at which the key changed, or `None` for `Resync`.
    #[must_use]
    pub fn revision(&self) -> Option<Revision> {
        match self {
            WatchEvent::Put(record) => Some(record.mod_revision),
            WatchEvent::Deleted(_, revision) => Some(*revision),
            WatchEvent::Resync => None,
        }
    }
}

/// Why a metadata call failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MetaError {
    /// The store could not be reached or is shutting down; nothing was written.
    #[error("metadata store is unavailable: {0}")]
    Unavailable(String),
    /// The transaction may or may not have committed. Read the record back to find out.
    #[error("outcome of the metadata transaction is unknown: {0}")]
    Unknown(String),
    /// The request is malformed, which is a bug in the caller.
    #[error("metadata request refused: {0}")]
    Invalid(&'static str),
    /// The request has this many bytes, more than [`TXN_BYTES_MAX`]. Nothing was written; do not retry.
    #[error(
        "{0} bytes are more than one metadata change may hold ({TXN_BYTES_MAX}); nothing was changed. Send \
         less data"
    )]
    TooLarge(usize),
    /// The lease has expired or never existed.
    #[error("metadata lease {} has expired or never existed", .0.0)]
    LeaseGone(LeaseId),
}

impl Coded for MetaError {
    fn code(&self) -> Code {
        match self {
            Self::Unavailable(_) => Code::METADATA_UNAVAILABLE,
            Self::Unknown(_) => Code::METADATA_UNKNOWN,
            Self::Invalid(_) => Code::INTERNAL,
            Self::TooLarge(_) => Code::TOO_LARGE_TO_STORE,
            Self::LeaseGone(_) => Code::SERVICE_NOT_READY,
        }
    }
}

/// A watch: events in revision order.
pub type WatchStream = tokio::sync::mpsc::Receiver<WatchEvent>;

/// The future that a store's methods return.
pub type MetaFuture<'a, T> = BoxFuture<'a, Result<T, MetaError>>;

/// A metadata store, shared as `Arc<dyn MetadataStore>`. Reads are linearizable.
pub trait MetadataStore: Send + Sync + 'static {
    /// Reads the record stored under `key`, or `None` if there is none.
    fn get<'a>(&'a self, key: &'a str) -> MetaFuture<'a, Option<Record>>;
    /// Lists at most `limit` records whose keys start with `prefix` and are greater than `after`, in key
    /// order. All come from one revision.
    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> MetaFuture<'a, Vec<Record>>;
    /// As [`Self::list`], without the values. A store for which values have a cost overrides this.
    fn list_keys<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> MetaFuture<'a, Vec<ListedKey>> {
        without_values(self.list(prefix, after, limit))
    }
    /// Waits until background work may write about `bytes`. The rate falls as the store fills, but never to
    /// zero, because such work also frees space. Callers are served in order, and may cancel the wait. A store
    /// that keeps no history does not wait.
    fn pace(&self, _bytes: usize) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
    /// Measures the store. `None` if it has no quota, or does not show its size to this user.
    fn size(&self) -> MetaFuture<'_, Option<StoreSize>> {
        Box::pin(async { Ok(None) })
    }
    /// Runs a transaction.
    fn txn(&self, txn: Txn) -> MetaFuture<'_, TxnOutcome>;
    /// Returns a stream of the changes, from now on, to all keys that start with `prefix`.
    fn watch<'a>(&'a self, prefix: &'a str) -> MetaFuture<'a, WatchStream>;
    /// Grants a lease.
    fn lease_grant(&self, ttl: std::time::Duration) -> MetaFuture<'_, LeaseId>;
    /// Renews a lease for another full time to live.
    fn lease_keep_alive(&self, lease: LeaseId) -> MetaFuture<'_, ()>;
    /// Ends a lease and removes its keys.
    fn lease_revoke(&self, lease: LeaseId) -> MetaFuture<'_, ()>;
}

fn without_values(listing: MetaFuture<'_, Vec<Record>>) -> MetaFuture<'_, Vec<ListedKey>> {
    Box::pin(async { Ok(listing.await?.into_iter().map(ListedKey::from).collect()) })
}
