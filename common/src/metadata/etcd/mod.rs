//! The metadata store of a cluster: etcd, 3.4 and above.
//!
//! | file | what it holds |
//! |---|---|
//! | `config` | where etcd is and how to log in |
//! | `member` | the connection to one member, and its login |
//! | `failover` | which member receives the calls |
//! | `call` | one call: its timeout, and when it may be repeated |
//! | `failure` | what an error of etcd means for the caller |
//! | `quota` | writes while etcd is full |
//! | `compaction` | compacting old history |
//! | `txn` | transactions in etcd's terms |
//! | `watch` | a watch that outlives connections and compactions |
//! | `local` | a real etcd for tests; `differential` holds the store in memory against it |
//!
//! Owner: a thread of its own, on whose runtime connections and watches live, so that an executor busy with messages neither
//! delays them nor lets a lease run out. Handles are cheap.
//!
//! Invariants:
//! - Reads are linearizable: they go through the leader, conditions of a transaction that writes nothing included.
//! - A transaction is sent again only when the first attempt certainly never left this process. Everything else that has no
//!   answer is [`MetaError::Unknown`]: a second attempt would answer for itself and hide what became of the first.
//! - A page of a listing holds as many records as asked for unless the prefix ends, and one call shows one revision.
//! - A watch begins at the revision of a linearizable read; after a gap it says [`super::WatchEvent::Resync`].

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
mod quota;
#[cfg(test)]
mod tests;
mod txn;
mod watch;

pub use config::{Config, Tls};

use super::{LeaseId, MetaError, MetadataStore, Record, Revision, Txn, TxnOutcome, WatchStream};
use crate::tasks::{OnFailure, TaskGroup};
use call::Calls;
use etcd_client::{Client, GetOptions, KeyValue};
use failover::Members;
use failure::Failure;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quota::Quota;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Records asked for at once; halved when they are too large for one answer.
const PAGE: usize = 512;
/// Attempts at one listing: enough to halve a page down to one record, and to begin again after compactions.
const LIST_ATTEMPTS: usize = 24;

/// Why there is no store.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The configuration cannot be used.
    #[error("etcd cannot be used as configured: {0}")]
    Config(String),
    /// Nobody answered in time.
    #[error("etcd at {endpoints} does not answer: {error}")]
    NoAnswer {
        /// Whom was asked.
        endpoints: String,
        /// The last failure.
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

/// A handle to the store.
pub struct EtcdStore {
    calls: Calls,
    quota: Quota,
    tasks: TaskGroup,
    runtime: tokio::runtime::Handle,
    stop: CancellationToken,
    /// Keys of `ValueBelow` conditions that had no value when last looked at; only a hint.
    absent_bounds: Mutex<HashSet<String>>,
}

impl std::fmt::Debug for EtcdStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EtcdStore").finish_non_exhaustive()
    }
}

impl EtcdStore {
    /// Connects; waits for an answer for as long as the configuration says. The thread ends when `tasks` is told to stop.
    ///
    /// # Errors
    /// A configuration that cannot be used, or nobody answers.
    pub async fn connect(config: Config, tasks: &TaskGroup) -> Result<Self, ConnectError> {
        let (send, started) = tokio::sync::oneshot::channel();
        let stop = tasks.token();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| ConnectError::Config(format!("no runtime: {error}")))?;
        let (handle, until) = (runtime.handle().clone(), stop.clone());
        tasks.thread("etcd-client", OnFailure::StopProcess, move || {
            runtime.block_on(async move {
                // Connections belong to the runtime on which they are made.
                let connected = Members::connect(&config).await.map(Arc::new);
                let members = connected.as_ref().ok().cloned();
                if let (Ok(()), Some(members)) = (send.send(connected), members) {
                    until.run_until_cancelled(members.monitor()).await;
                }
            });
        });
        let stopped = |_| ConnectError::Config("shutting down".to_owned());
        let members = started.await.map_err(stopped)??;
        Ok(Self {
            calls: Calls { members },
            quota: Quota::default(),
            tasks: tasks.clone(),
            runtime: handle,
            stop,
            absent_bounds: Mutex::default(),
        })
    }

    /// Forgets history below the newest revision, as an operator's auto-compaction does.
    ///
    /// # Errors
    /// As any call.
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
            // Already compacted that far.
            Err(Failure::TooFar) => Ok(()),
            outcome => outcome,
        }
    }

    /// The client of the member that receives the calls.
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

    /// The newest revision.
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
        self.calls.read(call).await?.kvs().first().map(record).transpose()
    }

    /// A listing at one revision. Pages shrink while they are too large for an answer; a compaction of the revision begins anew.
    async fn list_from(&self, prefix: &str, start: Vec<u8>, limit: usize) -> Result<Vec<Record>, MetaError> {
        let mut page = PAGE;
        for _ in 0..LIST_ATTEMPTS {
            match self.pages(prefix, &start, limit, page).await {
                Ok(records) => return Ok(records),
                Err(Failure::TooFar) => page = (page / 2).max(1),
                Err(failure) => return Err(failure.of_read()),
            }
        }
        Err(MetaError::Unavailable(format!("the records below {prefix} are too large to be listed")))
    }

    async fn pages(
        &self,
        prefix: &str,
        start: &[u8],
        limit: usize,
        page: usize,
    ) -> Result<Vec<Record>, Failure> {
        let end = end_of(prefix);
        let mut records: Vec<Record> = Vec::new();
        let (mut from, mut revision) = (start.to_vec(), 0);
        loop {
            let wanted = page.min(limit - records.len());
            let options =
                GetOptions::new().with_range(end.clone()).with_limit(wanted as i64).with_revision(revision);
            let call = |client: &Client| {
                let (mut kv, from, options) = (client.kv_client(), from.clone(), options.clone());
                async move { kv.get(from, Some(options)).await }
            };
            let mut answer = self.calls.idempotent(call).await?;
            // A header holds the newest revision, not the one that was read. Only for the first page are they the same.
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

/// The key right behind `key`.
fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// First key beyond a prefix; etcd's sign for all keys when there is none.
fn end_of(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    match end.last_mut() {
        // Text holds no byte 0xff.
        Some(last) => *last += 1,
        None => end.push(0),
    }
    end
}

fn record(kv: &KeyValue) -> Result<Record, MetaError> {
    let key = kv.key_str().map_err(|_| MetaError::Invalid("etcd holds a key that is not text"))?;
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
        async move {
            self.check()?;
            let start = match after_key {
                Some(key) if key >= prefix => after(key.as_bytes()),
                _ if prefix.is_empty() => vec![0],
                _ => prefix.as_bytes().to_vec(),
            };
            if limit == 0 || (!prefix.is_empty() && start >= end_of(prefix)) {
                return Ok(Vec::new());
            }
            self.list_from(prefix, start, limit).await
        }
        .boxed()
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
            let (told, stream) = super::watches::Watch::new(prefix);
            let run = watch::run(self.calls.clone(), told, from, self.stop.clone());
            // On the store's own thread, whatever thread asks.
            let _here = self.runtime.enter();
            self.tasks.spawn(format!("watch {prefix}"), OnFailure::StopProcess, run);
            Ok(stream)
        }
        .boxed()
    }

    fn lease_grant(&self, ttl: Duration) -> BoxFuture<'_, Result<LeaseId, MetaError>> {
        async move {
            self.check()?;
            // Whole seconds, never less than asked for.
            let seconds = ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0);
            let call = |client: &Client| {
                let mut lease = client.lease_client();
                async move { lease.grant(seconds as i64, None).await }
            };
            // A lease that was granted unheard runs out by itself.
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
