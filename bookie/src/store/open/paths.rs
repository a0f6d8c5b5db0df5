//! Maps shards to directories, and identifies a store without opening it. Read-only.
//!
//! Shard n uses data directory n modulo their number, and likewise for journal directories. A single shard
//! uses the directories themselves; several shards use `shard-<n>` subdirectories.

use crate::Config;
use crate::format::identity::Identity;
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
    pub(crate) shards: u16,
}

/// Returns the paths of all shards.
pub(crate) fn shard_paths(config: &Config) -> Vec<ShardPaths> {
    let data: Vec<&PathBuf> = std::iter::once(&config.data_dir).chain(&config.more_data_dirs).collect();
    let within = |dir: &Path, shard: u16| match config.shards {
        1 => dir.to_owned(),
        _ => dir.join(format!("shard-{shard}")),
    };
    let place = |shard: u16| {
        let data_dir = within(data[usize::from(shard) % data.len()], shard);
        let journal_dir = match &config.journal_dirs[..] {
            [] => data_dir.join("journal"),
            dirs => within(&dirs[usize::from(shard) % dirs.len()], shard),
        };
        ShardPaths { data_dir, journal_dir, shard, shards: config.shards }
    };
    (0..config.shards).map(place).collect()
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
    let shard_paths = shard_paths(config);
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
