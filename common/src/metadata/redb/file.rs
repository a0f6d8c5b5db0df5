//! Opens and reopens the database file, and classifies its errors.
//!
//! The store's caller holds the data directory lock for the store's whole lifetime, so no other process can
//! use the file during an outage. Reopening fails if the file is missing or was replaced; it never creates a
//! new one.

use super::outage::{Reason, Remedy};
use super::tables::{self, OpenFailure};
use super::{CACHE_BYTES, OpenError, refused};
use crate::disk::{Disk, RedbFile, WriteTracker};
use crate::metadata::Revision;
use redb::Database;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Free bytes required before writing to a full disk is retried. This covers the largest transaction: redb
/// rounds a value up to a power of two of pages and also rewrites the surrounding tree.
const FREE_BYTES_MIN: u64 = 4 << 20;

pub(super) struct File {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    doubts: WriteTracker,
}

impl File {
    /// Opens or creates the database, and deletes the leased keys of the previous process.
    pub(super) fn open(disk: Arc<dyn Disk>, path: &Path) -> Result<(Self, Database, Revision), OpenError> {
        let backend = RedbFile::open(&*disk, path)?;
        let file = Self { disk, path: path.to_owned(), doubts: backend.tracker() };
        let database = open(backend)?;
        let revision = tables::prepare(&database).map_err(OpenFailure::into_open_error)?;
        Ok((file, database, revision))
    }

    /// Reopens the database and checks that it is at one of the `expected` revisions.
    pub(super) fn reopen(
        &self,
        expected: impl Iterator<Item = Revision>,
    ) -> Result<(Database, Revision), Reason> {
        let opened = RedbFile::reopen(&*self.disk, &self.path, &self.doubts)
            .map_err(OpenError::from)
            .and_then(open)
            .and_then(|database| {
                let revision = tables::revision(&database).map_err(OpenFailure::into_open_error)?;
                Ok((database, revision))
            });
        let (database, found) = opened.map_err(|error| self.not_opened(&error))?;
        let expected: Vec<Revision> = expected.collect();
        if expected.contains(&found) {
            return Ok((database, found));
        }
        let what = format!(
            "{} was replaced or lost data: it is at revision {found}, expected {}",
            self.path.display(),
            expected.iter().map(ToString::to_string).collect::<Vec<_>>().join(" or "),
        );
        Err(Reason { what, remedy: Remedy::Operator })
    }

    fn not_opened(&self, error: &OpenError) -> Reason {
        let (remedy, error) = match error {
            OpenError::Disk(error) => (remedy(error), error.to_string()),
            damaged => (Remedy::Operator, damaged.to_string()),
        };
        Reason { what: format!("opening {} failed: {error}", self.path.display()), remedy }
    }

    /// Turns a redb error into the cause of an outage: a message and a remedy. `doing` names the failed
    /// operation for the message.
    pub(super) fn reason(&self, doing: &str, error: redb::Error) -> Reason {
        // After the first I/O error redb reports only that there was one, so prefer the recorded error.
        let error = match (self.doubts.take_failure(), error) {
            (Some(first), _) | (None, redb::Error::Io(first)) => Ok(first),
            (None, other) => Err(other),
        };
        let (remedy, error) = match &error {
            Ok(io) => (remedy(io), io.to_string()),
            Err(other) => (Remedy::Disk, other.to_string()),
        };
        Reason { what: format!("{doing} {} failed: {error}", self.path.display()), remedy }
    }

    /// Whether there is enough disk space to retry writing. False only if `reason` is a full disk and there
    /// is still too little free space.
    pub(super) fn has_space(&self, reason: Option<&Reason>) -> bool {
        let full = reason.is_some_and(|reason| reason.remedy == Remedy::FreeSpace);
        let dir = self.path.parent().unwrap_or(Path::new("."));
        !full || self.disk.space(dir).is_ok_and(|space| space.available >= FREE_BYTES_MIN)
    }
}

fn remedy(error: &io::Error) -> Remedy {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Remedy::FreeSpace,
        _ => Remedy::Disk,
    }
}

fn open(backend: RedbFile) -> Result<Database, OpenError> {
    // Verify all checksums now. Otherwise redb would panic on a corrupt page, perhaps days later.
    Database::builder()
        .set_cache_size(CACHE_BYTES)
        .set_check_integrity_on_open(true)
        .create_with_backend(backend)
        .map_err(refused)
}
