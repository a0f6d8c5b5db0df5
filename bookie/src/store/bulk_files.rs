//! Creates a shard's [bulk files](crate::journal::bulk_file), and turns them into segments.

use super::{Store, is_full, read_file, replace_file};
use crate::format::identity::{BULK_VERSION, Format};
use crate::format::segment::Footer;
use crate::journal;
use crate::journal::bulk_file::BulkFile;
use crate::manifest::Change;
use crate::segments::SegmentRow;
use crate::shard::{Answer, FlushPlan};
use geminga_common::disk::{ALIGN, exhausted};
use geminga_common::error::Code;
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Store {
    /// Lets the shard use bulk files, if its settings agree. Older releases cannot open a store that has had one.
    pub(crate) fn allow_bulk_files(&self) {
        // A journal on a device of its own is there to spare adds the latency of the segments' device.
        self.shard.lock().bulk.is_allowed = self.config.bulk_files && self.config.journal_dirs.is_empty();
    }

    /// Creates a spare bulk file if one is needed. Returns the responses of a shard that has failed.
    pub(crate) fn prepare_bulk_file(&self) -> Vec<Answer> {
        if !self.shard.lock().needs_bulk_file() {
            return Vec::new();
        }
        let created = self.create_bulk_file();
        let mut shard = self.shard.lock();
        match created {
            Ok(file) => shard.bulk.spare = Some(Arc::new(file)),
            Err(error) if is_full(&error) || exhausted(&error) => shard.bulk.is_refused = true,
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                tracing::info!("the file system cannot preallocate files: large entries are written twice");
                shard.bulk.is_allowed = false;
            }
            Err(error) => {
                tracing::error!(code = %Code::DISK_FAILED, %error, "cannot create a bulk file; stopping");
                return shard.fail();
            }
        }
        Vec::new()
    }

    fn create_bulk_file(&self) -> io::Result<BulkFile> {
        // A flush starts when the write cache is half full. The rest is for padding, and for a late start.
        let capacity = (self.config.write_cache / 4 * 3).next_multiple_of(ALIGN).max(4 * ALIGN) as u64;
        if !self.can_spare(capacity) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.raise_format()?;
        let id = self.segment_ids.take();
        let generation = self.next_generation.fetch_add(1, Ordering::Relaxed);
        let owner = journal::owner(&self.place, self.id);
        let file = BulkFile::create(&*self.disk, &self.segment_path(id), id, owner, generation, capacity)
            .inspect_err(|error| self.discard_after(error, id))?;
        // List the file before its first use, so that it is replayed and its loss is detected.
        let listed =
            Change { bulk_files: vec![id], segment_ids: self.segment_ids.with(id), ..Change::default() };
        self.change(&listed).inspect_err(|error| {
            if is_full(error) {
                self.discard(id);
            }
        })?;
        self.segment_ids.done(id);
        Ok(file)
    }

    fn raise_format(&self) -> io::Result<()> {
        // All shards share one `FORMAT`.
        static REPLACING: Mutex<()> = Mutex::new(());
        let _exclusive = REPLACING.lock();
        let dir = &self.config.data_dir;
        let format =
            read_file(&*self.disk, &dir.join("FORMAT"))?.and_then(|bytes| Format::decode(&bytes).ok());
        let format = format.ok_or_else(|| io::Error::other("the file FORMAT is missing or corrupt"))?;
        if format.version < BULK_VERSION {
            return replace_file(
                &*self.disk,
                dir,
                "FORMAT",
                &Format { version: BULK_VERSION, ..format }.encode(),
            );
        }
        // An earlier attempt may have ended before the new name was durable.
        self.disk.sync_dir(dir)
    }

    /// Writes the footers of a flush's bulk files. Returns those that hold entries, as segments.
    pub(super) fn finish_bulk_files(&self, plan: &FlushPlan) -> io::Result<(Vec<SegmentRow>, Vec<Footer>)> {
        let mut finished = (Vec::new(), Vec::new());
        for (file, used) in plan.bulk_files.iter().filter_map(|ended| ended.written.as_ref()) {
            let footer = file.footer(plan, self.config.block_bytes);
            finished.extend(file.finish(&*self.disk, &footer, *used)?.map(|row| (row, footer)));
        }
        Ok(finished)
    }
}
