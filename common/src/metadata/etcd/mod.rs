//! The metadata store of a cluster, backed by etcd 3.4 or later.
//!
//! | File | Contents |
//! |---|---|
//! | `config` | endpoints, credentials and timeouts |
//! | `member` | the connection to one member, and its login |
//! | `failover` | choosing the member that receives the calls |
//! | `call` | the timeout and retries of one call |
//! | `failure` | classification of etcd's errors |
//! | `quota` | rejecting writes while etcd is full |
//! | `compaction` | compacting history by age and size |
//! | `pacing` | etcd's size, and the rate of background writes |
//! | `txn` | translation of transactions |
//! | `read_batch`, `txn_batch` | combining concurrent calls into one request |
//! | `watch` | watches that survive reconnects and compactions |
//! | `skipped_events` | guarding watches against faults of older etcd releases |
//! | `local` | a real etcd for tests |
//! | `differential` | tests that compare the in-memory store with etcd |
//!
//! Connections and watches run on a dedicated thread, so that a runtime busy with messages cannot delay them
//! or let a lease expire.
//!
//! Invariants:
//! - Reads are linearizable, including the conditions of a transaction that writes nothing.
//! - A transaction is resent only if the first attempt certainly never left this process. Any other missing
//!   response is [`MetaError::Unknown`], because a retry's result would hide the outcome of the first
//!   attempt.
//! - A listing reads one revision, and returns as many records as requested unless the prefix has fewer.
//! - A watch starts at the revision of a linearizable read, and sends [`super::WatchEvent::Resync`] after a
//!   gap.

mod call;
pub mod compaction;
mod config;
#[cfg(test)]
mod differential;
mod failover;
mod failure;
#[cfg(any(test, feature = "test-util"))]
pub mod local;
mod member;
mod pacing;
mod quota;
mod read_batch;
mod skipped_events;
#[cfg(test)]
mod tests;
mod txn;
mod txn_batch;
mod watch;

pub use config::{Config, Tls};

use super::{
    LeaseId, ListedKey, MetaError, MetaFuture, MetadataStore, Record, Revision, StoreSize, Txn, TxnOutcome,
    WatchStream, without_values,
};
use crate::batching::Batcher;
use crate::tasks::{OnFailure, TaskGroup};
use call::Calls;
use etcd_client::{Client, GetOptions, KeyValue};
use failover::Members;
use failure::Failure;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use pacing::Pacer;
use parking_lot::Mutex;
use quota::Quota;
use read_batch::ReadBatch;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use txn_batch::TxnBatch;

/// The most records that one request of a listing asks etcd for. A listing halves the number when a response
/// exceeds the gRPC client's limit of 4 MiB.
const PAGE: usize = 512;
/// As [`PAGE`], for keys alone. etcd still loads the values of a page into its own memory.
const KEYS_PAGE: usize = 1024;
/// Attempts per listing: enough to halve the page size down to one record and to restart after compactions.
const LIST_ATTEMPTS: usize = 24;

/// Why connecting to etcd failed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The configuration is invalid.
    #[error("etcd cannot be used as configured: {0}")]
    Config(String),
    /// No member responded in time.
    #[error("etcd at {endpoints} does not answer: {error}")]
    NoAnswer {
        /// The configured endpoints.
        endpoints: String,
        /// The last error from trying to reach a member.
        error: String,
    },
    /// etcd rejected the login or the first read.
    #[error(
        "etcd at {endpoints} refused access: {error}. Check metadata.user, its password and the cluster name; the user needs \
         readwrite permission on the prefix {prefix}"
    )]
    Refused {
        /// The configured endpoints.
        endpoints: String,
        /// etcd's message.
        error: String,
        /// The cluster's key prefix.
        prefix: String,
    },
}

/// The `MetadataStore` of a cluster, which keeps its records in etcd.
pub struct EtcdStore {
    calls: Calls,
    reads: Arc<Batcher<ReadBatch>>,
    txns: Arc<Batcher<TxnBatch>>,
    quota: Arc<Quota>,
    pacer: Pacer,
    tasks: TaskGroup,
    runtime: tokio::runtime::Handle,
    stop: CancellationToken,
    /// The keys of `Compare::ValueBelow` conditions that did not exist when last seen. etcd needs a different
    /// comparison for an absent key, and this set predicts which to send; see `txn.rs`.
    absent_bounds: Mutex<HashSet<String>>,
}

impl std::fmt::Debug for EtcdStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EtcdStore").finish_non_exhaustive()
    }
}

impl EtcdStore {
    /// Connects, waiting up to `start_timeout` for etcd to respond. The client thread stops with `tasks`.
    ///
    /// # Errors
    /// If the configuration is invalid, no member responds, or etcd refuses access.
    pub async fn connect(config: Config, tasks: &TaskGroup) -> Result<Self, ConnectError> {
        let (send, started) = tokio::sync::oneshot::channel();
        let stop = tasks.token();
        let quota_bytes = config.quota_bytes;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| {
            ConnectError::Config(format!("cannot create the async runtime for etcd: {error}"))
        })?;
        let handle = runtime.handle().clone();
        let until = stop.clone();
        tasks.thread("etcd-client", OnFailure::StopProcess, move || {
            runtime.block_on(async move {
                // Connections belong to the runtime on which they are made.
                let connected = Members::connect(&config).await.map(Arc::new);
                let members = connected.as_ref().ok().cloned();
                if let (Ok(()), Some(members)) = (send.send(connected), members) {
                    let watches = skipped_events::monitor(Calls { members: members.clone() });
                    until.run_until_cancelled(futures::future::join(members.monitor(), watches)).await;
                }
            });
        });
        let stopped = |_| ConnectError::Config("shutting down".to_owned());
        let members = started.await.map_err(stopped)??;
        let timeout = members.call_timeout;
        let calls = Calls { members };
        let quota = Arc::<Quota>::default();
        Ok(Self {
            reads: Batcher::new(ReadBatch(calls.clone()), tasks.clone(), handle.clone(), timeout),
            txns: Batcher::new(
                TxnBatch { calls: calls.clone(), quota: quota.clone() },
                tasks.clone(),
                handle.clone(),
                timeout,
            ),
            pacer: Pacer::new(calls.clone(), quota_bytes),
            calls,
            quota,
            tasks: tasks.clone(),
            runtime: handle,
            stop,
            absent_bounds: Mutex::default(),
        })
    }

    /// Compacts all history before the newest revision.
    ///
    /// # Errors
    /// If etcd is unavailable or rejects the call.
    #[cfg(any(test, feature = "test-util"))]
    pub async fn compact(&self) -> Result<(), MetaError> {
        self.compact_to(self.revision().await?).await.map_err(Failure::of_read)
    }

    async fn compact_to(&self, revision: Revision) -> Result<(), Failure> {
        let call = |client: &Client| {
            let mut kv = client.kv_client();
            async move { kv.compact(revision.0 as i64, None).await.map(drop) }
        };
        match self.calls.idempotent(call).await {
            // etcd has already compacted this revision, which counts as success.
            Err(Failure::OutOfRange) => Ok(()),
            outcome => outcome,
        }
    }

    /// The `etcd-client` handle of the etcd member that currently receives the calls.
    #[cfg(test)]
    fn client(&self) -> &Client {
        &self.calls.members.member(self.calls.members.route()).client
    }

    fn check(&self) -> Result<(), MetaError> {
        if self.stop.is_cancelled() {
            Err(MetaError::Unavailable("shutting down".to_owned()))
        } else {
            Ok(())
        }
    }

    /// Fetches etcd's newest revision.
    async fn revision(&self) -> Result<Revision, MetaError> {
        self.calls.revision().await
    }

    async fn get_one(&self, key: &str) -> Result<Option<Record>, MetaError> {
        self.check()?;
        if key.is_empty() {
            return Ok(None);
        }
        let call = |client: &Client| {
            let mut kv = client.kv_client();
            async move { kv.get(key, None).await }
        };
        let alone = |_| async { self.calls.read(call).await?.kvs().first().map(record).transpose() };
        // A batch does not know that its calls are reads, and reports a shutdown as an unknown outcome.
        self.reads.call(key.to_owned(), alone).await.or_else(|error| self.check().and(Err(error)))
    }

    /// Lists up to `limit` records under `prefix` after `after_key`, all at one revision. Restarts with
    /// half the page size if a response is too large or that revision was compacted.
    async fn list_range(
        &self,
        prefix: &str,
        after_key: Option<&str>,
        limit: usize,
        options: GetOptions,
        mut page: usize,
    ) -> Result<Vec<Record>, MetaError> {
        self.check()?;
        let start = match after_key {
            Some(key) if key >= prefix => after(key.as_bytes()),
            _ if prefix.is_empty() => vec![0],
            _ => prefix.as_bytes().to_vec(),
        };
        if limit == 0 || (!prefix.is_empty() && start >= end_of(prefix)) {
            return Ok(Vec::new());
        }
        let range = options.with_range(end_of(prefix));
        for _ in 0..LIST_ATTEMPTS {
            match self.pages(&range, &start, limit, page).await {
                Ok(records) => return Ok(records),
                Err(Failure::OutOfRange) => page = (page / 2).max(1),
                Err(failure) => return Err(failure.of_read()),
            }
        }
        Err(MetaError::Unavailable(format!("the records below {prefix} are too large to be listed")))
    }

    async fn pages(
        &self,
        range: &GetOptions,
        start: &[u8],
        limit: usize,
        page: usize,
    ) -> Result<Vec<Record>, Failure> {
        let mut records: Vec<Record> = Vec::new();
        let mut from = start.to_vec();
        let mut revision = 0;
        loop {
            let wanted = page.min(limit - records.len());
            let options = range.clone().with_limit(wanted as i64).with_revision(revision);
            let call = |client: &Client| {
                let mut kv = client.kv_client();
                let from = from.clone();
                let options = options.clone();
                async move { kv.get(from, Some(options)).await }
            };
            let mut answer = self.calls.idempotent(call).await?;
            // Read all later pages at the first page's revision. A response header holds etcd's newest
            // revision, which is the revision that was read only for the first page.
            if revision == 0 {
                revision = answer.header().map_or(0, |header| header.revision());
            }
            if let Some(last) = answer.kvs().last() {
                from = after(last.key());
            }
            for kv in answer.take_kvs() {
                records.push(record(&kv).map_err(|error| Failure::Refused(error.to_string()))?);
            }
            if records.len() >= limit || !answer.more() {
                return Ok(records);
            }
        }
    }
}

/// The smallest key greater than `key`.
fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// The exclusive range end for a prefix. For the empty prefix it is `\0`, which etcd reads as "all keys".
fn end_of(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    match end.last_mut() {
        // UTF-8 never contains 0xff, so this cannot overflow.
        Some(last) => *last += 1,
        None => end.push(0),
    }
    end
}

fn record(kv: &KeyValue) -> Result<Record, MetaError> {
    let key = kv.key_str().map_err(|_| MetaError::Invalid("etcd holds a key that is not UTF-8"))?;
    Ok(Record {
        key: key.to_owned(),
        value: kv.value().to_vec().into(),
        mod_revision: Revision(kv.mod_revision() as u64),
    })
}

impl MetadataStore for EtcdStore {
    fn get<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<Record>, MetaError>> {
        self.get_one(key).boxed()
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after_key: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Result<Vec<Record>, MetaError>> {
        self.list_range(prefix, after_key, limit, GetOptions::new(), PAGE).boxed()
    }

    fn list_keys<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> MetaFuture<'a, Vec<ListedKey>> {
        without_values(
            self.list_range(prefix, after, limit, GetOptions::new().with_keys_only(), KEYS_PAGE).boxed(),
        )
    }

    fn pace(&self, bytes: usize) -> BoxFuture<'_, ()> {
        self.stop.run_until_cancelled(self.pacer.pace(bytes)).map(drop).boxed()
    }

    fn size(&self) -> MetaFuture<'_, Option<StoreSize>> {
        self.pacer.size().boxed()
    }

    fn txn(&self, txn: Txn) -> BoxFuture<'_, Result<TxnOutcome, MetaError>> {
        async move {
            txn.check()?;
            self.check()?;
            self.run(txn).await
        }
        .boxed()
    }

    fn watch<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<WatchStream, MetaError>> {
        async move {
            self.check()?;
            let from = self.revision().await?;
            let (sender, stream) = super::watches::Watch::new(prefix);
            let run = watch::run(self.calls.clone(), sender, from, self.stop.clone());
            // Spawn the watch's task on the etcd client's dedicated runtime, not on the caller's.
            let _here = self.runtime.enter();
            self.tasks.spawn(format!("watch {prefix}"), OnFailure::StopProcess, run);
            Ok(stream)
        }
        .boxed()
    }

    fn lease_grant(&self, ttl: Duration) -> BoxFuture<'_, Result<LeaseId, MetaError>> {
        async move {
            self.check()?;
            // etcd takes whole seconds, so round up.
            let seconds = ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0);
            let call = |client: &Client| {
                let mut lease = client.lease_client();
                async move { lease.grant(seconds as i64, None).await }
            };
            // Retrying is safe: a lease whose response was lost simply expires.
            Ok(LeaseId(self.calls.read(call).await?.id() as u64))
        }
        .boxed()
    }

    fn lease_keep_alive(&self, lease: LeaseId) -> BoxFuture<'_, Result<(), MetaError>> {
        async move {
            self.check()?;
            let call = |client: &Client| {
                let mut client = client.lease_client();
                async move { client.keep_alive(lease.0 as i64).await.map(drop) }
            };
            self.calls.idempotent(call).await.map_err(|failure| failure.of_lease(lease))
        }
        .boxed()
    }

    fn lease_revoke(&self, lease: LeaseId) -> BoxFuture<'_, Result<(), MetaError>> {
        async move {
            self.check()?;
            let call = |client: &Client| {
                let mut client = client.lease_client();
                async move { client.revoke(lease.0 as i64).await.map(drop) }
            };
            self.calls.idempotent(call).await.map_err(|failure| failure.of_lease(lease))
        }
        .boxed()
    }
}
