//! Gives a store more shards. No data moves: see [`crate::shard_map`].
//!
//! The new shards are created completely, and `FORMAT` lists them last. After a crash before that, they are created again.

use super::misplaced_directories::has_started;
use super::paths::stored_format;
use super::{OpenError, ShardPaths, create_directories, write_identity};
use crate::Config;
use crate::format::identity::{ADDED_SHARDS_VERSION, Identity};
use crate::manifest::{Manifest, ManifestError};
use crate::shard_map::Increase;
use crate::store::Store;
use crate::store::files::replace_file;
use geminga_common::disk::Disk;
use geminga_common::ids::LedgerId;
use std::io;

/// `stores` are a view of all shards so far, which must have lost nothing.
pub(super) fn add(config: &Config, stores: &[Store]) -> Result<(), OpenError> {
    let first = &stores[0];
    let disk = &*first.disk;
    let mut format = stored_format(disk, &config.data_dir)?.ok_or(OpenError::Format)?;
    let before = format.shards.count();
    let above = stores.iter().filter_map(highest_known).max().unwrap_or(LedgerId(0));
    format.version = format.version.max(ADDED_SHARDS_VERSION);
    format.shards.increases.push(Increase { above, shards: config.shards });
    for shard in before..config.shards {
        let place = ShardPaths::new(config, &format.shards, shard);
        if has_started(disk, &place)? {
            return Err(OpenError::OldFormat(place.data_dir));
        }
        create_directories(disk, &place)?;
        create_manifest(disk, &place)?;
        let identity = Identity {
            store: first.id,
            incarnation: first.incarnation,
            boot: stores.iter().map(Store::boot).max().unwrap_or(0),
            data_loss: false,
            journaled: false,
            shard,
        };
        write_identity(disk, &place, &identity)?;
    }
    replace_file(disk, &config.data_dir, "FORMAT", &format.encode())?;
    tracing::info!(from = before, to = config.shards, %above, "added shards, which take the ledgers with higher ids");
    Ok(())
}

/// The highest ledger id for which a shard has entries or state, or has dropped its state.
fn highest_known(store: &Store) -> Option<LedgerId> {
    let shard = store.shard.lock();
    let in_segments = shard.segments.all.iter().map(|segment| *segment.row.ledgers.end());
    shard.ledgers.keys().copied().chain(in_segments).chain(shard.dead_below).max()
}

/// A shard that has a boot count must have a manifest, or it counts as having lost one.
fn create_manifest(disk: &dyn Disk, place: &ShardPaths) -> io::Result<()> {
    let path = place.data_dir.join("manifest.redb");
    match disk.remove(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        removed => removed?,
    }
    disk.sync_dir(&place.data_dir)?;
    match Manifest::open(disk, &path) {
        Ok(_) => disk.sync_dir(&place.data_dir),
        Err(ManifestError::Io(error)) => Err(error),
        Err(ManifestError::Corrupt) => Err(io::Error::other("a new manifest is corrupt")),
    }
}
