//! Maps shards to directories, and identifies a store without opening it. Read-only.
//!
//! Shard n uses data directory n modulo their number, and likewise for journal directories. In a store that was
//! created with one shard, that shard uses the directories themselves. All others use `shard-<n>` subdirectories.

use crate::Config;
use crate::format::identity::{Format, Identity};
use crate::shard_map::ShardMap;
use crate::store::accept_loss;
use crate::store::files::{names, read_file};
use geminga_common::disk::Disk;
use geminga_common::ids::Incarnation;
use std::io;
use std::path::{Path, PathBuf};

/// The directories and number of a shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ShardPaths {
    pub(crate) data_dir: PathBuf,
    pub(crate) journal_dir: PathBuf,
    pub(crate) shard: u16,
    pub(crate) map: ShardMap,
}

impl ShardPaths {
    pub(super) fn new(config: &Config, map: &ShardMap, shard: u16) -> Self {
        let data: Vec<&PathBuf> = std::iter::once(&config.data_dir).chain(&config.more_data_dirs).collect();
        let within = |dir: &Path| match (map.initial, shard) {
            (1, 0) => dir.to_owned(),
            _ => dir.join(format!("shard-{shard}")),
        };
        let data_dir = within(data[usize::from(shard) % data.len()]);
        let journal_dir = match &config.journal_dirs[..] {
            [] => data_dir.join("journal"),
            dirs => within(&dirs[usize::from(shard) % dirs.len()]),
        };
        Self { data_dir, journal_dir, shard, map: map.clone() }
    }
}

/// Returns the paths of all shards.
pub(crate) fn shard_paths(config: &Config, map: &ShardMap) -> Vec<ShardPaths> {
    (0..map.count()).map(|shard| ShardPaths::new(config, map, shard)).collect()
}

/// Reads `FORMAT`. Returns `None` if it is missing, corrupt or too new.
pub(super) fn stored_format(disk: &dyn Disk, data_dir: &Path) -> io::Result<Option<Format>> {
    Ok(read_file(disk, &data_dir.join("FORMAT"))?.and_then(|bytes| Format::decode(&bytes).ok()))
}

/// The number of shards of the store in `data_dir`, or `None` if there is no readable one.
#[must_use]
pub fn stored_shards(disk: &dyn Disk, data_dir: &Path) -> Option<u16> {
    Some(stored_format(disk, data_dir).ok()??.shards.count())
}

/// Whether a shard has left data in `dir`.
fn has_data(disk: &dyn Disk, dir: &Path) -> io::Result<bool> {
    for dir in [dir, &dir.join("segments"), &dir.join("journal")] {
        if names(disk, dir)?.iter().any(|name| is_data(name)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a file is a manifest, a segment or a journal. An interrupted creation of a store leaves none of those.
pub(super) fn is_data(name: &str) -> bool {
    name == "manifest.redb" || name.ends_with(".seg") || name.ends_with(".jnl")
}

/// The shards of the existing store, or of a new one. Without `FORMAT`, other files still show where the first shard is.
pub(crate) fn shard_map(config: &Config, disk: &dyn Disk) -> io::Result<ShardMap> {
    if let Some(format) = stored_format(disk, &config.data_dir)? {
        return Ok(format.shards);
    }
    Ok(ShardMap::new(if has_data(disk, &config.data_dir)? {
        1
    } else if has_data(disk, &config.data_dir.join("shard-0"))? {
        config.shards.max(2)
    } else {
        config.shards
    }))
}

/// The identity found in a store's directories.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StoreIdentity {
    /// No store, or one whose formatting was never finished.
    Nothing,
    /// A store with a readable identity.
    Store {
        /// The incarnation in the store's `IDENTITY` file.
        incarnation: Incarnation,
        /// The number of times the store has started.
        boot: u64,
        /// Former incarnations, whose losses were accepted.
        former: Vec<Incarnation>,
    },
    /// A store exists, but its `IDENTITY` files are missing or unreadable. Opening it reports the details.
    Damaged,
}

/// Identifies the store in the configured directories, without locking or modifying it.
///
/// # Errors
/// Disk errors. A missing directory is not an error.
pub fn identify_store(config: &Config, disk: &dyn Disk) -> io::Result<StoreIdentity> {
    let shard_paths = shard_paths(config, &shard_map(config, disk)?);
    let mut there = names(disk, &config.data_dir)?.iter().any(|name| name == "FORMAT");
    for place in &shard_paths {
        there |= names(disk, &place.data_dir)?.iter().any(|name| name == "manifest.redb");
    }
    if !there {
        return Ok(StoreIdentity::Nothing);
    }
    // Prefer the data directory's identity: it is written first, so it is the newer one.
    for dir in [&shard_paths[0].data_dir, &shard_paths[0].journal_dir] {
        let bytes = read_file(disk, &dir.join("IDENTITY"))?;
        let identity = bytes.and_then(|bytes| Identity::decode(&bytes));
        if let Some(Identity { store, incarnation, boot, .. }) = identity {
            let accepted = accept_loss::read(disk, &shard_paths, store)?;
            let former = accepted.iter().map(|loss| loss.incarnation).filter(|was| *was != incarnation);
            return Ok(StoreIdentity::Store { incarnation, boot, former: former.collect() });
        }
    }
    Ok(StoreIdentity::Damaged)
}
