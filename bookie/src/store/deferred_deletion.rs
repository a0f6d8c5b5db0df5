//! Deferred deletion of segment files.
//!
//! Removing a gigabyte at once can stall the journal for 100 to 200 ms on a file system mounted with
//! `discard`. A dropped segment is therefore renamed to `<id>.gone` and truncated in steps, once no reader
//! uses it. When the disk is nearly full, files are removed immediately.

#[cfg(test)]
mod tests;

use super::Store;
use crate::DiskSpace;
use crate::segments::{self, Segment};
use crate::shard::Status;
use geminga_common::disk::{ALIGN, OpenMode};
use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A deleted segment's file, renamed to `<id>.gone`, that is truncated in steps and then removed.
pub(super) struct PendingDeletion {
    path: PathBuf,
    /// The file's remaining length in bytes, or `None` before it is first truncated.
    len: Option<u64>,
    /// The deleted segment, kept to see whether any reader still uses its file.
    read: Option<Arc<Segment>>,
}

impl PendingDeletion {
    fn is_read(&self) -> bool {
        self.read.as_ref().is_some_and(|segment| Arc::strong_count(segment) > 1)
    }

    /// Keeps the file open for remaining readers before it is unlinked.
    fn keep_open(&self) {
        self.read.iter().filter(|_| self.is_read()).for_each(|segment| segment.keep_open());
    }
}

impl Store {
    /// Resumes a deletion that a restart interrupted.
    pub(super) fn resume_deletion(&self, name: &str) {
        let path = self.segment_dir.join(name);
        self.pending_deletions.lock().push_back(PendingDeletion { path, len: None, read: None });
    }

    /// Renames the files of segments that the manifest has dropped, or removes them if the disk is nearly
    /// full. `segments` includes those that may still have readers.
    pub(super) fn start_deletion(&self, ids: &[u64], segments: &[Arc<Segment>]) -> io::Result<()> {
        let short = self.is_low_on_space();
        for id in ids {
            let path = self.segment_path(*id);
            let gone = segments::deleted_path(&self.segment_dir, *id);
            let read = segments.iter().find(|segment| segment.row.id == *id);
            let drop_now = || {
                read.into_iter().for_each(|segment| segment.keep_open());
                self.drop_file(&path)
            };
            if short {
                drop_now()?;
                continue;
            }
            match self.disk.rename(&path, &gone) {
                Ok(()) => {
                    self.pending_deletions.lock().push_back(PendingDeletion {
                        path: gone,
                        len: None,
                        read: read.cloned(),
                    });
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                // The disk is too full even for a rename.
                Err(error) if error.kind() == io::ErrorKind::StorageFull => drop_now()?,
                Err(error) => return Err(error),
            }
        }
        if !ids.is_empty() {
            self.disk.sync_dir(&self.segment_dir)?;
            self.unlinked.lock().extend(ids);
        }
        Ok(())
    }

    /// Truncates deleted segment files by up to `most` steps of `step` bytes. Returns whether any are left.
    pub(crate) fn shrink_some(&self, most: u32, step: u64) -> io::Result<bool> {
        let short = self.is_low_on_space();
        let mut files = std::mem::take(&mut *self.pending_deletions.lock());
        let result = self.shrink_each(&mut files, most, step, short);
        // Requeue the remaining files even after an error.
        let mut pending_deletions = self.pending_deletions.lock();
        pending_deletions.extend(files);
        result.map(|()| !pending_deletions.is_empty())
    }

    fn shrink_each(
        &self,
        files: &mut VecDeque<PendingDeletion>,
        most: u32,
        step: u64,
        short: bool,
    ) -> io::Result<()> {
        let mut left = most;
        let mut at = 0;
        while let Some(file) = files.get_mut(at) {
            if !short && (left == 0 || file.is_read()) {
                at += 1;
                continue;
            }
            left = left.saturating_sub(1);
            if self.shrink(file, step, short)? {
                files.remove(at);
            }
        }
        Ok(())
    }

    /// Whether the disk is so full that files should be removed immediately.
    pub(crate) fn is_low_on_space(&self) -> bool {
        let shard = self.shard.lock();
        shard.room > DiskSpace::Open || shard.status == Status::DiskFull
    }

    /// Truncates or removes a file. Returns whether it was removed.
    fn shrink(&self, file: &mut PendingDeletion, step: u64, at_once: bool) -> io::Result<bool> {
        if !at_once && let Some(len) = self.shorter(file, step) {
            file.len = Some(len);
            return Ok(false);
        }
        file.keep_open();
        self.drop_file(&file.path)?;
        Ok(true)
    }

    /// Truncates by `step` and returns the new length. Returns `None` if at most one step remains or
    /// truncation fails.
    fn shorter(&self, file: &PendingDeletion, step: u64) -> Option<u64> {
        let open = self.disk.open(&file.path, OpenMode::ReadWrite).ok()?;
        let len = file.len.map_or_else(|| open.len(), Ok).ok()?;
        // A cut within a page would make the file system read and rewrite that page.
        let rest = len.next_multiple_of(ALIGN as u64).checked_sub(step).filter(|rest| *rest > 0)?;
        open.set_len(rest).ok().map(|()| rest)
    }

    /// Removes a file, if it is there.
    pub(super) fn drop_file(&self, path: &Path) -> io::Result<()> {
        match self.disk.remove(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Err(_) => {}
            Ok(()) => drop(self.counts.removed_segments.fetch_add(1, Ordering::Relaxed)),
        }
        Ok(())
    }
}
