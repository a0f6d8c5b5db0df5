//! Directories that are mixed up: another store's among them, or the store's own in another order.
//!
//! What is missing is a loss, which a store writes down and others repair. These are not: all is there, and a start would write a loss
//! into every directory, the other store's too. The same mistake is usually made on several bookies at once. Nothing here changes the disk.

use super::{OpenError, places};
use crate::Config;
use crate::format::identity::{Format, Identity};
use crate::store::files::{names, read_file};
use geminga_common::disk::Disk;
use std::io;
use std::path::{Path, PathBuf};

/// Refuses directories that are not those of the store with this `FORMAT`, in their order.
pub(crate) fn check_directories(disk: &dyn Disk, config: &Config, format: &Format) -> Result<(), OpenError> {
    let Format { shards, data_dirs, journal_dirs, store, .. } = *format;
    if (shards, data_dirs, journal_dirs) != config.layout() {
        return Err(OpenError::Layout { shards, data_dirs, journal_dirs });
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
    for place in places(config) {
        let dirs = [&place.data_dir, &place.journal_dir];
        for dir in dirs {
            if own(dir)? == Some(place.shard) {
                continue;
            }
            // Looked at only now: what else lies around does not matter to a store that has all it needs.
            for other in with_shards(disk, further(config).chain([config.data_dir.clone()]))? {
                if own(&other)? == Some(place.shard) && !dirs.contains(&&other) {
                    return misplaced(&other, dir);
                }
            }
        }
        // The two directories of a shard have the same identity.
        if holds(disk, &place.journal_dir, "manifest.redb")?
            && !holds(disk, &place.data_dir, "manifest.redb")?
        {
            return misplaced(&place.journal_dir, &place.data_dir);
        }
    }
    Ok(())
}

/// Refuses to make a new store where the first directory of one was given as something else, or beside further ones that were in use.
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

/// All directories but the first, and where a first one would lie in each: that is kept one level below its volume.
fn further(config: &Config) -> impl Iterator<Item = PathBuf> {
    let first = config.data_dir.file_name().unwrap_or_default();
    config.directories().skip(1).flat_map(move |dir| [dir.clone(), dir.join(first)])
}

/// Not that of a store which never started: it holds nothing, and a formatting that was cut short leaves such.
fn identity(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Identity>> {
    let bytes = read_file(disk, &dir.join("IDENTITY"))?;
    Ok(bytes.and_then(|bytes| Identity::decode(&bytes)).filter(|identity| identity.boot > 0))
}

fn holds(disk: &dyn Disk, dir: &Path, name: &str) -> io::Result<bool> {
    Ok(names(disk, dir)?.iter().any(|found| found == name))
}

/// Wherever a shard of any store may lie in these directories.
fn with_shards(disk: &dyn Disk, roots: impl Iterator<Item = PathBuf>) -> io::Result<Vec<PathBuf>> {
    let is_shard = |name: &String| name.strip_prefix("shard-").is_some_and(|n| n.parse::<u16>().is_ok());
    let mut dirs = Vec::new();
    for root in roots {
        dirs.extend(names(disk, &root)?.into_iter().filter(is_shard).map(|name| root.join(name)));
        dirs.push(root);
    }
    Ok(dirs)
}
