//! A shard's [bulk files](crate::journal::bulk_file): which one takes the next batch, and when another is worth creating.

use crate::journal::bulk_file::BulkFile;
use geminga_common::disk::ALIGN;
use std::sync::Arc;

/// A bulk file that takes no more batches. The next flush commits it as a segment, or deletes it.
#[derive(Clone)]
pub(crate) struct EndedFile {
    pub(crate) id: u64,
    /// The file and the bytes in use; `None` if an earlier start wrote it.
    pub(crate) written: Option<(Arc<BulkFile>, u64)>,
}

#[derive(Default)]
pub(crate) struct BulkFiles {
    /// The cluster level permits bulk files, and the file system supports them.
    pub(crate) is_allowed: bool,
    /// The disk was too full for a file. The next flush clears this.
    pub(crate) is_refused: bool,
    pub(crate) spare: Option<Arc<BulkFile>>,
    pub(crate) ended: Vec<EndedFile>,
    /// The file that takes batches, and its bytes in use.
    current: Option<(Arc<BulkFile>, u64)>,
    /// The bytes of large adds since the last flush began, and in the period before that.
    demand: [usize; 2],
}

impl BulkFiles {
    pub(super) fn count_large_add(&mut self, bytes: usize) {
        self.demand[0] += bytes;
    }

    /// Whether to create a spare file, which takes at least `demand_min` bytes of large adds between two flushes.
    pub(super) fn needs_spare(&self, demand_min: usize) -> bool {
        self.is_allowed
            && !self.is_refused
            && self.spare.is_none()
            && self.demand.iter().any(|it| *it >= demand_min)
    }

    /// The bytes that the next batch may have.
    pub(super) fn space(&self) -> usize {
        let spare = self.spare.as_ref().map_or(0, |file| file.capacity - ALIGN as u64);
        self.current.as_ref().map_or(spare, |(file, used)| file.capacity - used) as usize
    }

    /// Returns the file and offset for a batch that fits into [`Self::space`].
    pub(super) fn reserve(&mut self, len: u64) -> Option<(Arc<BulkFile>, u64)> {
        if self.current.is_none() {
            self.current = Some((self.spare.take()?, ALIGN as u64));
        }
        let (file, used) = self.current.as_mut()?;
        *used += len;
        Some((file.clone(), *used - len))
    }

    /// Ends the current file at the start of a flush, and returns all files that the flush must deal with.
    pub(super) fn end(&mut self) -> Vec<EndedFile> {
        self.demand = [0, self.demand[0]];
        self.is_refused = false;
        self.ended.extend(
            self.current.take().map(|written| EndedFile { id: written.0.id, written: Some(written) }),
        );
        std::mem::take(&mut self.ended)
    }
}
