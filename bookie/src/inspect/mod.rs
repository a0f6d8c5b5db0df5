//! Offline inspection: lists the content of a store and verifies its checksums. Modifies nothing. Unreadable
//! data is reported as a finding and does not end the inspection.
//!
//! The store must be stopped, because a file that is being written may look torn. Its locks are held during
//! the inspection.

mod journal;
mod manifest;
mod segments;
#[cfg(test)]
mod tests;

use crate::format::identity::{Format, FormatError, Identity};
use crate::manifest::Content;
use crate::segments::HandleCache;
use crate::shard_map::ShardMap;
use crate::store::{OpenError, ShardPaths, accepted_losses, check_directories, read_file, shard_paths};
use geminga_common::disk::Disk;
use geminga_common::error::{Code, Coded};
use geminga_common::ids::{BookieId, LedgerId};
use std::any::Any;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// What to show of a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part {
    /// Show a line or two per file, and the problems found.
    Summary,
    /// Every journal write (batch) with its records.
    Journal,
    /// Every segment with its ranges of entry ids.
    Segments,
    /// Every row of the manifest.
    Manifest,
    /// Everything about one ledger, from all files.
    Ledger(LedgerId),
}

impl Part {
    /// Whether the user's selection (`self`) includes the details of `ledger` from files of the kind `file`.
    fn shows(self, ledger: LedgerId, file: Part) -> bool {
        self == file || self == Part::Ledger(ledger)
    }
}

/// The directories of a store, as in its configuration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Dirs {
    /// The first data directory, which holds `FORMAT`.
    pub data: PathBuf,
    /// Additional data directories.
    pub more_data: Vec<PathBuf>,
    /// Separate journal directories.
    pub journals: Vec<PathBuf>,
}

/// Descriptions of the problems found. An incomplete last journal write, as a crash leaves it, is not a
/// problem.
pub type Findings = Vec<String>;

struct Report<'a> {
    disk: &'a dyn Disk,
    held: Arc<HandleCache>,
    part: Part,
    out: &'a mut dyn Write,
    findings: Findings,
}

/// Why a store could not be inspected.
#[derive(Debug, thiserror::Error)]
pub enum InspectError {
    /// A running process has the store open.
    #[error(
        "a running process uses the store in {0}; stop it first, or inspect a copy (snapshot) of \
         the directory"
    )]
    InUse(String),
    /// The store has this format version, which is newer than this build supports.
    #[error("the store has format version {0}, newer than this program; use the version that wrote it")]
    Newer(u32),
    /// The directory holds no store.
    #[error(
        "no store in {0}: FORMAT is missing; the store of a standalone or a bookie is in DATA-DIR/bookie"
    )]
    NoStore(String),
    /// The directories are from different stores or in the wrong order, so all data would appear lost.
    #[error(transparent)]
    Directories(OpenError),
    /// Reading the disk or writing the report failed.
    #[error("{0}; nothing was changed. Check the owner, the permissions and the disk")]
    Io(#[from] io::Error),
}

impl Coded for InspectError {
    fn code(&self) -> Code {
        match self {
            Self::InUse(_) => Code::DATA_DIRECTORY_LOCKED,
            Self::Newer(_) => Code::FORMAT_TOO_NEW,
            Self::Directories(error) => error.code(),
            Self::NoStore(_) | Self::Io(_) => Code::DATA_DIRECTORY_UNUSABLE,
        }
    }
}

/// Takes the store's existing locks, which detects a running process and blocks a new one. A lock file on a
/// read-only snapshot cannot be opened for writing and is ignored.
fn lock(disk: &dyn Disk, config: &crate::Config) -> Result<Vec<Box<dyn Any + Send + Sync>>, InspectError> {
    let mut held = Vec::new();
    for dir in config.directories() {
        // Do not create a lock file: inspection is read-only.
        if !disk.list(dir)?.iter().any(|name| name == "LOCK") {
            continue;
        }
        match disk.lock(&dir.join("LOCK")) {
            Ok(lock) => held.push(lock),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                return Err(InspectError::InUse(dir.display().to_string()));
            }
            // The lock file belongs to another OS user, whose process may hold the lock, so refuse to
            // inspect.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                let lock = dir.join("LOCK");
                let why =
                    format!("cannot open {} to check whether the store is in use: {error}", lock.display());
                return Err(io::Error::new(error.kind(), why).into());
            }
            Err(_) => {}
        }
    }
    Ok(held)
}

/// Writes a description of the store to `out` and verifies every checksum.
///
/// # Errors
/// See [`InspectError`]. Corruption is a finding, not an error.
pub fn inspect(
    disk: &Arc<dyn Disk>,
    dirs: &Dirs,
    part: Part,
    out: &mut dyn Write,
) -> Result<Findings, InspectError> {
    let config = store_in(dirs);
    let held = HandleCache::new(disk.clone(), &config);
    let disk = &**disk;
    let _locks = lock(disk, &config)?;
    let format = match read_file(disk, &dirs.data.join("FORMAT"))?.map(|bytes| Format::decode(&bytes)) {
        Some(Ok(format)) => Some(format),
        Some(Err(FormatError::Corrupt)) => None,
        Some(Err(FormatError::Newer(version))) => return Err(InspectError::Newer(version)),
        None => return Err(InspectError::NoStore(dirs.data.display().to_string())),
    };
    let mut report = Report { disk, held, part, out, findings: Vec::new() };
    let id = match &format {
        Some(f) => {
            match check_directories(disk, &config, f) {
                // Ignore a disk error here: the inspection below reports unreadable files as problems.
                Ok(()) | Err(OpenError::Disk(_)) => {}
                Err(error) => return Err(InspectError::Directories(error)),
            }
            writeln!(
                report.out,
                "store {:016x} of cluster {}, {} shards",
                f.store,
                f.cluster,
                f.shards.count()
            )?;
            f.store
        }
        None => {
            report.findings.push("FORMAT is corrupt".to_owned());
            first_identity(disk, dirs).map_or(0, |identity| identity.store)
        }
    };
    let map = format.map_or(ShardMap::new(1), |format| format.shards);
    for place in shard_paths(&config, &map) {
        let other = |ledger: LedgerId| map.shard_of(ledger) != usize::from(place.shard);
        if !matches!(part, Part::Ledger(ledger) if other(ledger)) {
            report.place(&place, id)?;
        }
    }
    writeln!(report.out, "{} findings", report.findings.len())?;
    for finding in &report.findings {
        writeln!(report.out, "! {finding}")?;
    }
    Ok(report.findings)
}

fn store_in(dirs: &Dirs) -> crate::Config {
    let first = crate::Config::new(BookieId::new("inspected").expect("a name"), dirs.data.clone(), "");
    crate::Config {
        more_data_dirs: dirs.more_data.clone(),
        journal_dirs: dirs.journals.clone(),
        keeps_shards: true,
        ..first
    }
}

fn first_identity(disk: &dyn Disk, dirs: &Dirs) -> Option<Identity> {
    let bytes = read_file(disk, &dirs.data.join("IDENTITY")).ok()??;
    Identity::decode(&bytes)
}

impl Report<'_> {
    fn place(&mut self, place: &ShardPaths, id: u64) -> io::Result<()> {
        writeln!(self.out, "shard {} in {}", place.shard, place.data_dir.display())?;
        for dir in [&place.data_dir, &place.journal_dir] {
            self.identity(dir, place, id)?;
        }
        self.losses(place, id)?;
        let content = self.manifest(place)?;
        self.journal(place, id, &content)?;
        self.segments(place, &content)
    }

    /// Lists the data losses that an operator has accepted. They do not count as problems.
    fn losses(&mut self, place: &ShardPaths, id: u64) -> io::Result<()> {
        for loss in accepted_losses(self.disk, std::slice::from_ref(place), id)? {
            let incarnation = loss.incarnation;
            let at = loss.at_ms;
            writeln!(self.out, "  data loss of incarnation {incarnation}, accepted at {at} ms")?;
            for (first, last) in &loss.ledgers {
                match last.0 {
                    u64::MAX => writeln!(self.out, "    of any ledger from {first} on")?,
                    _ => writeln!(self.out, "    of ledgers {first} to {last}")?,
                }
            }
            for line in &loss.lines {
                writeln!(self.out, "    {line}")?;
            }
        }
        Ok(())
    }

    fn identity(&mut self, dir: &Path, place: &ShardPaths, id: u64) -> io::Result<()> {
        let path = dir.join("IDENTITY");
        let found = read_file(self.disk, &path).ok().flatten().and_then(|bytes| Identity::decode(&bytes));
        match found {
            Some(i) if (i.store, i.shard) == (id, place.shard) => {
                let state = if i.data_loss { "lost data" } else { "sound" };
                let incarnation = i.incarnation;
                let boot = i.boot;
                writeln!(self.out, "  {}: incarnation {incarnation}, start {boot}, {state}", path.display())?;
                if i.data_loss {
                    self.findings
                        .push(format!("{}: the store is marked as having lost data", path.display()));
                }
            }
            Some(_) => self.findings.push(format!("{} belongs to another store or shard", path.display())),
            None => self.findings.push(format!("{} is missing or corrupt", path.display())),
        }
        Ok(())
    }
}

/// Whether a ledger has a committed tombstone.
fn gone(content: &Content, ledger: LedgerId) -> bool {
    let at = content.ledgers.binary_search_by_key(&ledger, |(id, _)| *id);
    at.is_ok_and(|at| content.ledgers[at].1.tombstone)
}
