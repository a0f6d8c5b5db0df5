//! Detects directories that belong to another store or are configured in the wrong order. Read-only.
//!
//! No data is missing in these cases, but starting would record a loss in every directory, including the
//! other store's. The same mistake is often made on several bookies at once.

use super::{OpenError, ShardPaths, shard_paths};
use crate::Config;
use crate::format::identity::{Format, Identity};
use crate::store::files::{names, read_file};
use geminga_common::disk::Disk;
use std::io;
use std::path::{Path, PathBuf};

/// Fails unless the directories belong to the store with this `FORMAT` and are in the original order.
pub(crate) fn check_directories(disk: &dyn Disk, config: &Config, format: &Format) -> Result<(), OpenError> {
    let store = format.store;
    let has_more_shards = !config.keeps_shards && format.shards.count() > config.shards;
    if has_more_shards || (format.data_dirs, format.journal_dirs) != config.directory_counts() {
        return Err(OpenError::layout(format));
    }
    // With an older `FORMAT`, the ledgers of added shards would be reported as absent.
    let beyond = ShardPaths::new(config, &format.shards, format.shards.count());
    if has_started(disk, &beyond)?
        && identity(disk, &beyond.data_dir)?.is_some_and(|found| found.store == store)
    {
        return Err(OpenError::OldFormat(beyond.data_dir));
    }
    let own = |dir: &Path| match identity(disk, dir)? {
        Some(found) if found.store != store => {
            Err(OpenError::OtherStore { dir: dir.to_owned(), first: config.data_dir.clone() })
        }
        found => Ok(found.map(|found| found.shard)),
    };
    let misplaced = |found: &Path, belongs: &Path| {
        Err(OpenError::Misplaced { found: found.to_owned(), belongs: belongs.to_owned() })
    };
    for place in shard_paths(config, &format.shards) {
        let dirs = [&place.data_dir, &place.journal_dir];
        for dir in dirs {
            if own(dir)? == Some(place.shard) {
                continue;
            }
            // This directory lacks the shard's `IDENTITY`, so look for it in the other directories. They are
            // searched only in this case, because stray files do not matter to a complete store.
            for other in with_shards(disk, further(config).chain([config.data_dir.clone()]))? {
                if own(&other)? == Some(place.shard) && !dirs.contains(&&other) {
                    return misplaced(&other, dir);
                }
            }
        }
        // Both directories of a shard have the same identity, so detect a swap by the manifest's location.
        if holds(disk, &place.journal_dir, "manifest.redb")?
            && !holds(disk, &place.data_dir, "manifest.redb")?
        {
            return misplaced(&place.journal_dir, &place.data_dir);
        }
    }
    Ok(())
}

/// Refuses to format a new store if any of the other directories, or the parent, belongs to an existing
/// store.
pub(super) fn check_blank(disk: &dyn Disk, config: &Config) -> Result<(), OpenError> {
    for found in further(config).chain(config.data_dir.parent().map(Path::to_owned)) {
        if holds(disk, &found, "FORMAT")? {
            return Err(OpenError::Misplaced { found, belongs: config.data_dir.clone() });
        }
    }
    for dir in with_shards(disk, further(config))? {
        if identity(disk, &dir)?.is_some() {
            return Err(OpenError::Format);
        }
    }
    Ok(())
}

/// Where a misplaced first data directory could be: each other configured directory, and its subdirectory
/// with the first one's name. The first data directory is one level below its volume's root.
fn further(config: &Config) -> impl Iterator<Item = PathBuf> {
    let first = config.data_dir.file_name().unwrap_or_default();
    config.directories().skip(1).flat_map(move |dir| [dir.clone(), dir.join(first)])
}

/// Reads the `IDENTITY` file in `dir`. Ignores that of a store that never started, which is left over from an
/// interrupted creation.
fn identity(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Identity>> {
    let bytes = read_file(disk, &dir.join("IDENTITY"))?;
    Ok(bytes.and_then(|bytes| Identity::decode(&bytes)).filter(|identity| identity.boot > 0))
}

/// Whether a shard has journal files or segments.
pub(super) fn has_started(disk: &dyn Disk, place: &ShardPaths) -> io::Result<bool> {
    let mut files = names(disk, &place.journal_dir)?;
    files.extend(names(disk, &place.data_dir.join("segments"))?);
    Ok(files.iter().any(|name| name.ends_with(".jnl") || name.ends_with(".seg")))
}

fn holds(disk: &dyn Disk, dir: &Path, name: &str) -> io::Result<bool> {
    Ok(names(disk, dir)?.iter().any(|found| found == name))
}

/// Returns the given directories and their `shard-<n>` subdirectories.
fn with_shards(disk: &dyn Disk, roots: impl Iterator<Item = PathBuf>) -> io::Result<Vec<PathBuf>> {
    let is_shard = |name: &String| name.strip_prefix("shard-").is_some_and(|n| n.parse::<u16>().is_ok());
    let mut dirs = Vec::new();
    for root in roots {
        dirs.extend(names(disk, &root)?.into_iter().filter(is_shard).map(|name| root.join(name)));
        dirs.push(root);
    }
    Ok(dirs)
}
