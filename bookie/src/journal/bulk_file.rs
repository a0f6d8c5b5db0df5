//! Bulk files, with which large entries are written only once.
//!
//! A bulk file starts as a journal file in the segment directory, and takes the batches that hold large adds. They
//! share their sequence numbers with all other batches, so the rules for torn writes and data loss are the same.
//! A flush appends a footer that points to the entries, and commits the file as a segment.
//!
//! Bulk files are optional at every step. Without one that has space, batches go to the journal. A flush copies
//! whatever is not in a bulk file of this start, and a file of an earlier start is replayed and then deleted.

#[cfg(test)]
mod tests;

use crate::format::journal::{self as format, BATCH_HEADER, Owner, Record};
use crate::format::segment::{Block, Footer, Layout, Run};
use crate::segments::SegmentRow;
use crate::shard::{Batch, FlushPlan};
use geminga_common::disk::{ALIGN, AlignedBuf, Disk, DiskFile, OpenMode};
use geminga_common::ids::{EntryId, LedgerId};
use parking_lot::{Mutex, RwLock};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Where the record of an entry is in its file.
#[derive(Clone, Copy)]
struct Placed {
    ledger: LedgerId,
    id: EntryId,
    crc: u32,
    offset: u64,
    len: u64,
}

/// A bulk file that is not yet a segment.
pub(crate) struct BulkFile {
    /// Its id as a segment.
    pub(crate) id: u64,
    pub(crate) generation: u64,
    pub(crate) capacity: u64,
    pub(crate) file: Arc<dyn DiskFile>,
    path: PathBuf,
    /// The entries whose writes have succeeded.
    placed: Mutex<Vec<Placed>>,
    /// Shared by the running writes, so that a flush can wait for them.
    writing: RwLock<()>,
}

impl BulkFile {
    /// Creates the file durably. It is not zero-filled, because that would be the second write.
    pub(crate) fn create(
        disk: &dyn Disk,
        path: &Path,
        id: u64,
        owner: Owner,
        generation: u64,
        capacity: u64,
    ) -> io::Result<Self> {
        let new = disk.open(path, OpenMode::CreateDirect)?;
        new.allocate(capacity)?;
        let mut page = AlignedBuf::zeroed(ALIGN);
        page.as_mut_slice()[..36].copy_from_slice(&format::encode_header(owner, generation));
        page.as_mut_slice()[format::BULK_CAPACITY].copy_from_slice(&capacity.to_le_bytes());
        new.write_all_at(page.as_slice(), 0)?;
        new.sync_data()?;
        disk.sync_dir(path.parent().unwrap_or(path))?;
        let file = disk.open(path, OpenMode::JournalDirect)?;
        let path = path.to_owned();
        Ok(Self {
            id,
            generation,
            capacity,
            file,
            path,
            placed: Mutex::default(),
            writing: RwLock::default(),
        })
    }

    /// Runs `write`, which writes `batch` to this file, and remembers where its entries are.
    pub(crate) fn track(&self, batch: &Batch, write: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let _writing = self.writing.read();
        write()?;
        let mut placed = self.placed.lock();
        let mut offset = batch.offset + BATCH_HEADER as u64;
        for record in &batch.records {
            let len = record.len() as u64;
            if let Record::Add { ledger, entry } = record {
                placed.push(Placed { ledger: *ledger, id: entry.id, crc: entry.crc, offset, len });
            }
            offset += len;
        }
        Ok(())
    }

    /// Waits for the running writes, and builds a footer of those entries of `plan` that are durable in this file.
    pub(crate) fn footer(&self, plan: &FlushPlan, block_bytes: usize) -> Footer {
        drop(self.writing.write());
        let mut placed = self.placed.lock().clone();
        placed.retain(|it| {
            let at = plan.ledgers.binary_search_by_key(&it.ledger, |(ledger, ..)| *ledger).ok();
            let entry = at.and_then(|at| plan.ledgers[at].2.as_ref()?.get(it.id));
            entry.is_some_and(|entry| entry.crc == it.crc)
        });
        placed.sort_by_key(|it| (it.ledger, it.id));
        placed.dedup_by_key(|it| (it.ledger, it.id));
        let mut footer = Footer { layout: Layout::Bulk, ..Footer::default() };
        for run in placed.chunk_by(|a, b| a.ledger == b.ledger && a.id.next() == b.id) {
            footer.runs.push(Run { ledger: run[0].ledger, first: run[0].id.0, count: run.len() as u64 });
            let start = footer.blocks.len();
            for Placed { ledger, id, offset, len, .. } in run.iter().copied() {
                match footer.blocks[start..].last_mut() {
                    Some(block) if block.offset + block.len == offset && block.len < block_bytes as u64 => {
                        block.len += len;
                    }
                    _ => footer.blocks.push(Block { offset, len, ledger, first: id.0 }),
                }
            }
        }
        footer
    }

    /// Durably ends the file with `footer`, after `used` bytes of batches. Returns `None` for an empty footer.
    /// Until the manifest lists the row, the file still replays as a journal file.
    pub(crate) fn finish(
        &self,
        disk: &dyn Disk,
        footer: &Footer,
        used: u64,
    ) -> io::Result<Option<SegmentRow>> {
        let (Some(low), Some(high)) = (footer.runs.first(), footer.runs.last()) else { return Ok(None) };
        let bytes = footer.encode(self.id);
        let file = disk.open(&self.path, OpenMode::ReadWrite)?;
        let len = used + bytes.len() as u64;
        file.write_all_at(&bytes, used)?;
        // A short file without a footer counts as truncated, so the footer must be durable first.
        file.sync_data()?;
        file.set_len(len)?;
        file.sync_data()?;
        Ok(Some(SegmentRow {
            id: self.id,
            len,
            footer: bytes.len() as u64,
            ledgers: low.ledger..=high.ledger,
            live: footer.blocks.iter().map(|block| block.len).sum(),
            punch_due: false,
            small: false,
        }))
    }
}
