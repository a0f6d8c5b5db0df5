//! The database's tables, the encoding of values, and the evaluation of transactions.
//!
//! A [`Draft`] holds the in-memory effects of a commit (revision, watch events, leases), so that they are
//! applied only once the commit is known to have happened.
//!
//! A stored value is `mod_revision: u64 big-endian | version: u8 = 1 | value`. The table `leased` lists the
//! keys that are attached to a lease.

use super::super::lease::Leases;
use super::super::{LeaseId, MetaError, Op, Record, Revision, Txn, TxnOutcome, WatchEvent};
use super::{FORMAT_VERSION, OpenError, refused};
use bytes::Bytes;
use redb::{Database, ReadableDatabase as _, ReadableTable, TableDefinition, WriteTransaction};
use std::ops::Bound;
use std::sync::Arc;

pub(super) const RECORDS: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("records");
const LEASED: TableDefinition<'_, &str, ()> = TableDefinition::new("leased");
pub(super) const STORE: TableDefinition<'_, &str, u64> = TableDefinition::new("store");
const REVISION: &str = "revision";
pub(super) const FORMAT: &str = "format";
const VALUE_VERSION: u8 = 1;
const VALUE_HEADER_BYTES: usize = 9;

pub(super) enum OpenFailure {
    Database(redb::Error),
    FormatTooNew(u64),
}

impl OpenFailure {
    pub(super) fn into_open_error(self) -> OpenError {
        match self {
            OpenFailure::Database(error) => refused(error),
            OpenFailure::FormatTooNew(found) => OpenError::FormatTooNew(found),
        }
    }
}

impl<E: Into<redb::Error>> From<E> for OpenFailure {
    fn from(error: E) -> Self {
        OpenFailure::Database(error.into())
    }
}

/// Begins a write transaction with two-phase commit, which syncs the data first and the commit marker second.
/// Otherwise recovery could not distinguish an interrupted commit from a completed one that was corrupted
/// later, and would silently roll the latter back.
pub(super) fn begin(database: &Database) -> Result<WriteTransaction, redb::Error> {
    let mut txn = database.begin_write()?;
    txn.set_durability(redb::Durability::Immediate)?;
    txn.set_two_phase_commit(true);
    Ok(txn)
}

/// Creates missing tables and deletes the leased keys of the previous process, in at most one commit.
pub(super) fn prepare(database: &Database) -> Result<Revision, OpenFailure> {
    let txn = begin(database)?;
    let mut changed = false;
    let mut revision;
    {
        let mut store = txn.open_table(STORE)?;
        let format = store.get(FORMAT)?.map(|v| v.value());
        revision = store.get(REVISION)?.map_or(0, |v| v.value());
        match format {
            Some(FORMAT_VERSION) => {}
            Some(newer) => return Err(OpenFailure::FormatTooNew(newer)),
            None => {
                store.insert(FORMAT, FORMAT_VERSION)?;
                changed = true;
            }
        }
        let mut leased = txn.open_table(LEASED)?;
        let mut records = txn.open_table(RECORDS)?;
        let mut left = Vec::new();
        for entry in leased.iter()? {
            left.push(entry?.0.value().to_owned());
        }
        for key in &left {
            records.remove(key.as_str())?;
            leased.remove(key.as_str())?;
        }
        if !left.is_empty() {
            revision += 1;
            store.insert(REVISION, revision)?;
            changed = true;
        }
    }
    if changed {
        txn.commit()?
    } else {
        txn.abort()?
    }
    Ok(Revision(revision))
}

/// Reads the store's revision from a database whose tables exist. Unlike [`prepare`] it does not delete
/// leased keys, because this process still holds their leases.
pub(super) fn revision(database: &Database) -> Result<Revision, OpenFailure> {
    let store = database.begin_read()?.open_table(STORE)?;
    match store.get(FORMAT)?.map(|v| v.value()) {
        Some(FORMAT_VERSION) => Ok(Revision(store.get(REVISION)?.map_or(0, |v| v.value()))),
        other => Err(OpenFailure::FormatTooNew(other.unwrap_or_default())),
    }
}

/// Rewrites the current revision, to test whether the disk accepts a commit.
pub(super) fn try_commit(database: &Database, revision: Revision) -> Result<(), redb::Error> {
    let txn = begin(database)?;
    txn.open_table(STORE)?.insert(REVISION, revision.0)?;
    Ok(txn.commit()?)
}

fn encode(revision: Revision, value: &[u8]) -> Vec<u8> {
    let mut stored = Vec::with_capacity(VALUE_HEADER_BYTES + value.len());
    stored.extend_from_slice(&revision.0.to_be_bytes());
    stored.push(VALUE_VERSION);
    stored.extend_from_slice(value);
    stored
}

fn decode(stored: &[u8]) -> Result<(Revision, &[u8]), redb::Error> {
    match stored.split_first_chunk::<8>() {
        Some((revision, [VALUE_VERSION, value @ ..])) => Ok((Revision(u64::from_be_bytes(*revision)), value)),
        _ => Err(redb::Error::Corrupted("metadata value has an invalid header".to_owned())),
    }
}

/// The in-memory effects of a batch of requests that is not yet committed.
pub(super) struct Draft {
    /// The store's revision after the batch.
    pub(super) revision: Revision,
    /// The watch events of the batch: one list for each transaction that changed something.
    pub(super) changes: Vec<Vec<WatchEvent>>,
    /// The lease table after the batch.
    pub(super) leases: Arc<Leases>,
}

/// The open tables of the redb write transaction that a batch of requests runs in.
pub(super) struct Tables<'t> {
    records: redb::Table<'t, &'static str, &'static [u8]>,
    leased: redb::Table<'t, &'static str, ()>,
}

impl<'t> Tables<'t> {
    pub(super) fn open(txn: &'t WriteTransaction) -> Result<Self, redb::Error> {
        Ok(Self { records: txn.open_table(RECORDS)?, leased: txn.open_table(LEASED)? })
    }

    /// Runs one metadata transaction and adds its effects to `draft`. The outer error is a database failure;
    /// the inner one is returned to the caller.
    pub(super) fn run(
        &mut self,
        txn: Txn,
        draft: &mut Draft,
    ) -> Result<Result<TxnOutcome, MetaError>, redb::Error> {
        for compare in &txn.compares {
            let stored = self.records.get(compare.key())?;
            let current = stored.as_ref().map(|stored| decode(stored.value())).transpose()?;
            if !compare.holds(current) {
                return Ok(Ok(TxnOutcome::CompareFailed));
            }
        }
        for lease in txn.leases() {
            if let Err(gone) = draft.leases.check(lease) {
                return Ok(Err(gone));
            }
        }
        let revision = Revision(draft.revision.0 + 1);
        let mut changes = Vec::with_capacity(txn.ops.len());
        for op in txn.ops {
            match op {
                Op::Put { key, value, lease } => {
                    draft.attach(&key, lease);
                    match lease {
                        Some(_) => drop(self.leased.insert(key.as_str(), ())?),
                        None => drop(self.leased.remove(key.as_str())?),
                    }
                    self.records.insert(key.as_str(), &encode(revision, &value)[..])?;
                    changes.push(WatchEvent::Put(Record { key, value, mod_revision: revision }));
                }
                Op::Delete { key } => {
                    draft.attach(&key, None);
                    self.leased.remove(key.as_str())?;
                    if self.records.remove(key.as_str())?.is_some() {
                        changes.push(WatchEvent::Deleted(key, revision));
                    }
                }
            }
        }
        draft.add(revision, changes);
        Ok(Ok(TxnOutcome::Committed(draft.revision)))
    }

    /// Revokes a lease and deletes its keys. Errors are as in [`Tables::run`].
    pub(super) fn revoke(
        &mut self,
        lease: LeaseId,
        draft: &mut Draft,
    ) -> Result<Result<(), MetaError>, redb::Error> {
        if let Err(gone) = draft.leases.check(lease) {
            return Ok(Err(gone));
        }
        let keys = Arc::make_mut(&mut draft.leases).revoke(lease).expect("checked above");
        let revision = Revision(draft.revision.0 + 1);
        let mut changes = Vec::with_capacity(keys.len());
        for key in keys {
            self.leased.remove(key.as_str())?;
            if self.records.remove(key.as_str())?.is_some() {
                changes.push(WatchEvent::Deleted(key, revision));
            }
        }
        draft.add(revision, changes);
        Ok(Ok(()))
    }
}

impl Draft {
    /// Attaches `key` to `lease`, or to none, in this batch's lease table. The shared table is copied only if
    /// it changes, which is rare.
    fn attach(&mut self, key: &str, lease: Option<LeaseId>) {
        if lease.is_some() || self.leases.is_attached(key) {
            Arc::make_mut(&mut self.leases).attach(key, lease);
        }
    }

    /// Writes the store's new revision into `txn`, if the batch of requests changed anything.
    pub(super) fn seal(&self, txn: &WriteTransaction) -> Result<(), redb::Error> {
        if !self.changes.is_empty() {
            txn.open_table(STORE)?.insert(REVISION, self.revision.0)?;
        }
        Ok(())
    }

    fn add(&mut self, revision: Revision, changes: Vec<WatchEvent>) {
        if !changes.is_empty() {
            self.revision = revision;
            self.changes.push(changes);
        }
    }
}

pub(super) fn get(
    records: &impl ReadableTable<&'static str, &'static [u8]>,
    key: &str,
) -> Result<Option<Record>, redb::Error> {
    let Some(stored) = records.get(key)? else { return Ok(None) };
    record(key, stored.value()).map(Some)
}

fn record(key: &str, stored: &[u8]) -> Result<Record, redb::Error> {
    let (mod_revision, value) = decode(stored)?;
    Ok(Record { key: key.to_owned(), value: Bytes::copy_from_slice(value), mod_revision })
}

pub(super) fn list(
    records: &impl ReadableTable<&'static str, &'static [u8]>,
    prefix: &str,
    after: Option<&str>,
    limit: usize,
    values: bool,
) -> Result<Vec<Record>, redb::Error> {
    let from = match after {
        Some(after) if after >= prefix => Bound::Excluded(after),
        _ => Bound::Included(prefix),
    };
    let mut found = Vec::new();
    for entry in records.range::<&str>((from, Bound::Unbounded))? {
        let (key, stored) = entry?;
        if found.len() >= limit || !key.value().starts_with(prefix) {
            break;
        }
        let (mod_revision, value) = decode(stored.value())?;
        let value = if values { Bytes::copy_from_slice(value) } else { Bytes::new() };
        found.push(Record { key: key.value().to_owned(), value, mod_revision });
    }
    Ok(found)
}
