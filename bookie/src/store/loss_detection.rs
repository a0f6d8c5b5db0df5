//! Detects lost files when a store opens, before anything is modified, so that restoring the file fully
//! repairs the store.
//!
//! The manifest lists every segment and every needed journal file with its length. A file that is missing or
//! shorter is lost. Unlike a corrupt file, it may still exist elsewhere.

#[cfg(test)]
mod tests;

use super::files::read_file;
use super::open::ShardPaths;
use crate::format::accepted_losses::EVERY_LEDGER;
use crate::format::identity::Identity;
use crate::journal::{self, JournalScan};
use crate::manifest::Content;
use crate::segments::{FileProblem, Segment};
use geminga_common::disk::Disk;
use geminga_common::ids::LedgerId;
use std::fmt::{self, Display};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// Maximum number of lost files named in one error message.
const LISTED_MAX: usize = 4;

/// A missing, truncated or corrupt file or directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lost {
    /// The path of the missing or damaged file or directory.
    pub path: PathBuf,
    /// The problem and its consequence, worded to follow the path in a sentence.
    pub what: String,
    /// Inclusive ranges of the ledgers that may be affected.
    pub ledgers: Vec<(LedgerId, LedgerId)>,
}

impl Lost {
    /// Describes a lost file or directory that may have held data of any ledger.
    #[must_use]
    pub fn of_all(path: PathBuf, what: impl Into<String>) -> Self {
        Self { path, what: what.into(), ledgers: vec![EVERY_LEDGER] }
    }

    /// Formats the loss for the operator: the file's path, followed by what is wrong with it.
    #[must_use]
    pub fn line(&self) -> String {
        format!("{} {}", self.path.display(), self.what)
    }
}

/// A non-empty list of losses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Losses(pub Vec<Lost>);

impl Display for Losses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, lost) in self.0.iter().take(LISTED_MAX).enumerate() {
            let between = if number == 0 { "" } else { "; " };
            write!(f, "{between}{} {}", lost.path.display(), lost.what)?;
        }
        match self.0.len().saturating_sub(LISTED_MAX) {
            0 => Ok(()),
            more => write!(f, "; and {more} more"),
        }
    }
}

/// Finds missing directories of a formatted store.
pub(super) fn directories(disk: &dyn Disk, shard_paths: &[ShardPaths]) -> io::Result<Vec<Lost>> {
    let mut lost = Vec::new();
    for place in shard_paths {
        for (path, held) in [
            (place.data_dir.join("segments"), "the stored entries"),
            (place.journal_dir.clone(), "the most recently acknowledged entries"),
        ] {
            match disk.list(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    lost.push(Lost::of_all(path, format!("is missing: it held {held}")));
                }
                other => drop(other?),
            }
        }
    }
    Ok(lost)
}

/// Explains why a shard is flagged as having lost data: one of its two `IDENTITY` files is unreadable, or
/// they record the loss.
pub(super) fn identity(disk: &dyn Disk, place: &ShardPaths) -> io::Result<Lost> {
    for dir in [&place.data_dir, &place.journal_dir] {
        let path = dir.join("IDENTITY");
        if read_file(disk, &path)?.and_then(|bytes| Identity::decode(&bytes)).is_none() {
            let what =
                "is missing or corrupt, so the other files in its directory cannot be verified as current";
            return Ok(Lost::of_all(path, what));
        }
    }
    let what = "records a data loss at an earlier start, or is older than the copy in the journal directory";
    Ok(Lost::of_all(place.data_dir.join("IDENTITY"), what))
}

/// Describes the loss of `LOSSES`, the file that lists the data losses that an operator has accepted.
pub(super) fn record(place: &ShardPaths) -> Lost {
    let what = "is missing or corrupt, as is the copy in the journal directory: it lists the accepted losses";
    Lost::of_all(place.data_dir.join("LOSSES"), what)
}

pub(super) fn manifest(place: &ShardPaths, what: &str) -> Lost {
    let means = "it lists the segments and the deleted ledgers";
    Lost::of_all(place.data_dir.join("manifest.redb"), format!("{what}: {means}"))
}

/// Finds segments that are missing, cannot be opened or have the wrong length.
pub(super) fn segments(all: &[Arc<Segment>]) -> Vec<Lost> {
    let lost = |segment: &Arc<Segment>| {
        let low = segment.row.ledgers.start();
        let high = segment.row.ledgers.end();
        let held = format!("it held entries of ledgers {low} to {high}");
        let what = match segment.file_problem()? {
            FileProblem::Missing => format!("is missing: {held}"),
            FileProblem::Unreadable(kind) => format!("cannot be opened ({kind}): {held}"),
            FileProblem::Length(len) => format!("has {len} bytes instead of {}: {held}", segment.row.len),
        };
        Some(Lost { path: segment.path().to_owned(), what, ledgers: vec![(*low, *high)] })
    };
    all.iter().filter_map(lost).collect()
}

/// Finds lost journal files and writes. `start` is the boot count of the store's previous start; the
/// manifest's list of journal files is used only if it is from that start. `known` is false if the manifest
/// is lost, and with it the position at which replay must start.
pub(super) fn journal(
    place: &ShardPaths,
    content: &Content,
    known: bool,
    scanned: &JournalScan,
    start: u64,
) -> Vec<Lost> {
    let listed = if content.files_of == start { &content.journal[..] } else { &[] };
    let missing =
        listed.iter().filter(|row| !scanned.has(row)).map(|row| journal::path(&place.journal_dir, row.made));
    let bulk = content.bulk_files.iter().filter(|id| !scanned.has_bulk_file(**id));
    let lost: Vec<Lost> = missing
        .chain(bulk.map(|id| journal::bulk_path(place, *id)))
        .map(|path| {
            let what = "is missing or truncated: it may have held recently acknowledged entries";
            Lost::of_all(path, what)
        })
        .collect();
    if lost.is_empty() && known && scanned.damaged() {
        if let Some((path, at)) = scanned.unreadable() {
            let what = format!("cannot be read at offset {at}: it may hold recently acknowledged entries");
            return vec![Lost::of_all(path.to_owned(), what)];
        }
        if let Some((path, at, seq)) = scanned.damaged_batch() {
            let what = format!(
                "has a checksum mismatch at offset {at}, in synced journal write {seq}: the corrupt \
                 entries of that write are lost"
            );
            return vec![Lost::of_all(path.to_owned(), what)];
        }
        let what =
            format!("has lost synced journal write {}: a file is missing or corrupt", scanned.stopped());
        return vec![Lost::of_all(place.journal_dir.clone(), what)];
    }
    lost
}

/// Describes the loss of a whole journal: it was created, but none of its files exists.
pub(super) fn no_journal(place: &ShardPaths) -> Lost {
    let what = "has no journal file, although one was created: recently acknowledged entries are lost";
    Lost::of_all(place.journal_dir.clone(), what)
}
