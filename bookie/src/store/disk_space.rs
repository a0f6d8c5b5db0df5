//! Monitors disk usage and manages the ballast.
//!
//! `BALLAST` is a preallocated file that is never read. It is truncated when a flush, a journal file or a
//! manifest transaction hits a full disk, so that deletions can still be committed and carried out. It is
//! allocated again once twice its size is free.

use super::{ShardPaths, Store};
use crate::disk_usage::DiskSpace;
use geminga_common::disk::{Disk, DiskFile, OpenMode};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Truncates the ballast files (reserved disk space) of a closed store. Returns whether that freed any space.
pub(super) fn cut_ballast(disk: &dyn Disk, shard_paths: &[ShardPaths]) -> bool {
    let cut = |place: &ShardPaths| -> io::Result<u64> {
        let file = disk.open(&place.data_dir.join("BALLAST"), OpenMode::ReadWrite)?;
        let len = file.len()?;
        file.set_len(0)?;
        file.sync_data()?;
        Ok(len)
    };
    shard_paths.iter().filter(|place| cut(place).is_ok_and(|len| len > 0)).count() > 0
}

#[derive(Default)]
pub(crate) struct Ballast {
    file: Option<Arc<dyn DiskFile>>,
    held: bool,
    /// The file system does not support preallocation.
    unsupported: bool,
}

impl Store {
    /// Allocates the ballast (a file that reserves disk space) if possible. It need not be durable, because
    /// each start allocates it again.
    pub(super) fn hold_ballast(&self) -> io::Result<()> {
        let mut ballast = self.ballast.lock();
        if self.config.ballast == 0 || ballast.held || ballast.unsupported {
            return Ok(());
        }
        let file = match &ballast.file {
            Some(file) => file.clone(),
            None => self.open_ballast()?,
        };
        match file.allocate(self.config.ballast) {
            Ok(()) => ballast.held = true,
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                tracing::warn!(
                    "the file system cannot preallocate the ballast (reserved disk space): a full disk may block deletions"
                );
                ballast.unsupported = true;
            }
            Err(error) if super::is_full(&error) => {
                // The disk is too full for the whole ballast file (reserved disk space), so free the part
                // that was allocated.
                file.set_len(0)?;
            }
            Err(error) => return Err(error),
        }
        ballast.file = Some(file);
        Ok(())
    }

    fn open_ballast(&self) -> io::Result<Arc<dyn DiskFile>> {
        let path = self.place.data_dir.join("BALLAST");
        match self.disk.open(&path, OpenMode::ReadWrite) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.disk.open(&path, OpenMode::CreateNew)
            }
            other => other,
        }
    }

    /// Opens the ballast file (reserved disk space) left by the previous start.
    pub(super) fn adopt_ballast(&self) {
        let mut ballast = self.ballast.lock();
        if let Ok(file) = self.disk.open(&self.place.data_dir.join("BALLAST"), OpenMode::ReadWrite) {
            ballast.held = file.len().is_ok_and(|len| len > 0);
            ballast.file = Some(file);
        }
    }

    /// Releases the reserved disk space by truncating the ballast file. Returns whether that freed any space.
    pub(super) fn release_ballast(&self) -> bool {
        let mut ballast = self.ballast.lock();
        let held = std::mem::take(&mut ballast.held);
        let cut = |file: &Arc<dyn DiskFile>| file.set_len(0).and_then(|()| file.sync_data()).is_ok();
        let freed = held && ballast.file.as_ref().is_some_and(cut);
        if freed {
            tracing::warn!(dir = %self.place.data_dir.display(), "the disk is full: releasing the ballast (reserved disk space)");
        }
        freed
    }

    /// A counter that increases whenever disk space is freed.
    pub(crate) fn freed(&self) -> u64 {
        let count = |word: &AtomicU64| word.load(Ordering::Relaxed);
        count(&self.counts.punched_bytes) + count(&self.counts.removed_segments)
    }

    /// Updates the disk usage level and restores the ballast (reserved disk space) if there is space. Returns
    /// whether the level changed.
    pub(crate) fn check_disk_space(&self) -> bool {
        let Ok(space) = self.disk.space(&self.place.data_dir) else { return false };
        if space.available >= self.config.ballast.saturating_mul(2)
            && let Err(error) = self.hold_ballast()
        {
            tracing::warn!(%error, "cannot allocate the ballast (reserved disk space)");
        }
        let mut shard = self.shard.lock();
        let room = self.config.watermarks.next(shard.room, space);
        let changed = shard.set_room(room);
        drop(shard);
        if changed && room > DiskSpace::Open {
            tracing::warn!(
                ?room,
                free = space.available,
                total = space.total,
                "disk is filling up: new ledgers avoid this bookie, and writes may be rejected; free space"
            );
        } else if changed {
            tracing::info!(free = space.available, "disk usage is back below all thresholds");
        }
        changed
    }
}
