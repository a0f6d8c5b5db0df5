//! The metadata store of a standalone server: a redb database with group commit.
//!
//! One thread owns the database. Handles send requests over a bounded queue, so async workers never touch the
//! disk. Requests that arrive during a commit form the next batch. Its transactions are evaluated in order,
//! each seeing the previous ones, and are all answered after one durable commit. Reads use the same thread
//! and wait for at most one commit, which is acceptable because no hot path reads metadata.
//!
//! Invariants:
//! - `Committed` is returned, and watches are notified, only after the commit is durable. Reads see only
//!   durable commits.
//! - Leases exist only in memory. Their keys are listed in a separate table and are deleted when a process
//!   first opens the store, but not when it reopens it.
//! - An idle store writes nothing.
//!
//! After a disk error (full disk, I/O error) redb rejects all calls. The store then closes the database and
//! keeps trying to reopen it; `outage.rs` has the state machine. During an outage:
//! - A transaction whose commit failed returns `Unknown`. One that failed before its commit, or arrived
//!   during the outage, returns `Unavailable` and wrote nothing. No transaction is retried.
//! - Everything written since the last successful sync is rewritten and synced before the database is
//!   reopened (`RedbFile::reopen`), so later reads match the disk.
//! - A batch commits atomically and advances the revision, so the reopened database's revision shows whether
//!   the uncertain commit happened. Any other revision means that the file was replaced or lost acknowledged
//!   data, and the store refuses to use it.
//! - If the commit happened, its lease table is adopted and every watch gets `Resync`. Otherwise nothing has
//!   changed.
//! - Leases can still be renewed, because that needs no disk. They cannot expire, because their keys cannot
//!   be deleted. Overdue leases expire before the first request after the outage.
//! - The caller keeps holding the directory lock.

use super::{
    LeaseId, ListedKey, MetaError, MetaFuture, MetadataStore, Record, Txn, TxnOutcome, WatchStream,
    without_values,
};
use crate::clock::Clock;
use crate::disk::Disk;
use crate::error::{Code, Coded};
use crate::tasks::{OnFailure, TaskGroup};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

#[cfg(test)]
mod failing_tests;
mod file;
mod outage;
mod tables;
#[cfg(test)]
mod tests;
mod worker;

const FORMAT_VERSION: u64 = 1;

/// The most requests that can wait for the thread that owns the database.
const QUEUE: usize = 1024;
/// Maximum number of requests per commit.
const BATCH: usize = 256;
/// redb's page cache in bytes.
const CACHE_BYTES: usize = 64 << 20;

/// Why a store cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The disk failed.
    #[error("the metadata store's disk failed: {0}")]
    Disk(io::Error),
    /// The file is corrupt or is not a redb database.
    #[error("the metadata store is corrupt: {0}")]
    Database(redb::Error),
    /// A newer Geminga release wrote the file, in the format with this number. The file was left unchanged.
    #[error("the metadata store has format {0}, but this build reads up to {FORMAT_VERSION}; upgrade it")]
    FormatTooNew(u64),
}

impl Coded for OpenError {
    fn code(&self) -> Code {
        match self {
            Self::Disk(error) if error.kind() == std::io::ErrorKind::StorageFull => Code::DISK_FULL,
            Self::Disk(error) if error.kind() == std::io::ErrorKind::ReadOnlyFilesystem => {
                Code::READ_ONLY_DISK
            }
            Self::Disk(_) => Code::DATA_DIRECTORY_UNUSABLE,
            Self::Database(_) => Code::DATA_LOSS,
            Self::FormatTooNew(_) => Code::FORMAT_TOO_NEW,
        }
    }
}

impl From<io::Error> for OpenError {
    fn from(error: io::Error) -> Self {
        // redb reports a truncated file or a wrong magic number with these error kinds.
        let damage = matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof);
        if damage { Self::Database(redb::Error::Io(error)) } else { Self::Disk(error) }
    }
}

fn refused(error: impl Into<redb::Error>) -> OpenError {
    match error.into() {
        redb::Error::Io(error) => error.into(),
        other => OpenError::Database(other),
    }
}

type Answer<T> = oneshot::Sender<Result<T, MetaError>>;

enum Request {
    Get(String, Answer<Option<Record>>),
    List { prefix: String, after: Option<String>, limit: usize, values: bool, answer: Answer<Vec<Record>> },
    Txn(Txn, Answer<TxnOutcome>),
    Watch(String, Answer<WatchStream>),
    Grant(Duration, Answer<LeaseId>),
    KeepAlive(LeaseId, Answer<()>),
    Revoke(LeaseId, Answer<()>),
}

/// The `MetadataStore` of a standalone server: a handle to the thread that owns the redb database. The thread
/// stops with its `TaskGroup`, or when the last handle is dropped.
#[derive(Debug)]
pub struct RedbStore {
    requests: mpsc::Sender<Request>,
}

impl RedbStore {
    /// Opens the store in the file `path` and starts its thread in `tasks`. The directory must exist and stay
    /// locked by the caller. Blocks on disk I/O.
    ///
    /// # Errors
    /// If the disk fails, the file is corrupt, or its format is too new.
    pub fn open(
        disk: Arc<dyn Disk>,
        path: &Path,
        clock: Arc<dyn Clock>,
        tasks: &TaskGroup,
    ) -> Result<Self, OpenError> {
        let (file, database, revision) = file::File::open(disk, path)?;
        let (requests, queue) = mpsc::channel(QUEUE);
        let worker = worker::Worker::new(file, database, revision, clock);
        let stop = tasks.token();
        let timers = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        tasks.thread("metadata-store", OnFailure::StopProcess, move || {
            timers.block_on(worker.run(queue, stop))
        });
        Ok(Self { requests })
    }

    async fn ask<T>(&self, request: impl FnOnce(Answer<T>) -> Request) -> Result<T, MetaError> {
        let stopped = || MetaError::Unavailable("shutting down".to_owned());
        let (answer, answered) = oneshot::channel();
        self.requests.send(request(answer)).await.map_err(|_| stopped())?;
        // The database thread answers every request that it dequeues, so a request without an answer was
        // never run.
        answered.await.unwrap_or_else(|_| Err(stopped()))
    }
}

impl MetadataStore for RedbStore {
    fn get<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<Record>, MetaError>> {
        self.ask(|answer| Request::Get(key.to_owned(), answer)).boxed()
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Result<Vec<Record>, MetaError>> {
        let prefix = prefix.to_owned();
        let after = after.map(ToOwned::to_owned);
        self.ask(move |answer| Request::List { prefix, after, limit, values: true, answer }).boxed()
    }

    fn list_keys<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> MetaFuture<'a, Vec<ListedKey>> {
        let prefix = prefix.to_owned();
        let after = after.map(ToOwned::to_owned);
        without_values(
            self.ask(move |answer| Request::List { prefix, after, limit, values: false, answer }).boxed(),
        )
    }

    fn txn(&self, txn: Txn) -> BoxFuture<'_, Result<TxnOutcome, MetaError>> {
        async move {
            txn.check()?;
            self.ask(|answer| Request::Txn(txn, answer)).await
        }
        .boxed()
    }

    fn watch<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<WatchStream, MetaError>> {
        self.ask(|answer| Request::Watch(prefix.to_owned(), answer)).boxed()
    }

    fn lease_grant(&self, ttl: Duration) -> BoxFuture<'_, Result<LeaseId, MetaError>> {
        self.ask(move |answer| Request::Grant(ttl, answer)).boxed()
    }

    fn lease_keep_alive(&self, lease: LeaseId) -> BoxFuture<'_, Result<(), MetaError>> {
        self.ask(move |answer| Request::KeepAlive(lease, answer)).boxed()
    }

    fn lease_revoke(&self, lease: LeaseId) -> BoxFuture<'_, Result<(), MetaError>> {
        self.ask(move |answer| Request::Revoke(lease, answer)).boxed()
    }
}
