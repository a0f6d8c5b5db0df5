//! The storage of one shard: its journal, manifest and segments. It has no threads; the `engine` module's
//! threads or a crash test call its operations, such as flush and merge.
//!
//! Lock order: `maintenance` (serialises collection, hole punching, merging and scrubbing), the manifest, the
//! shard. The shard lock is held only for admission and bookkeeping, never across disk I/O.

mod accept_loss;
mod bulk_files;
mod corruption;
mod deferred_deletion;
mod disk_space;
mod files;
mod garbage_collection;
mod loss_detection;
mod merge;
mod new_incarnation;
mod open;
mod scrub;
mod segment_ids;
#[cfg(test)]
mod tests;

use crate::Config;
use crate::format::accepted_losses::AcceptedLoss;
use crate::format::journal::{batch_len, encode_with_gaps, pieces};
use crate::injected_bugs::{InjectedBug, active};
use crate::journal;
use crate::manifest::{Change, JournalRow, Manifest, ManifestError};
use crate::segments::{self, BlockCache, HandleCache, Pause, Segment, SegmentRow};
#[cfg(any(test, feature = "test-util"))]
use crate::shard::{Admitted, Op};
use crate::shard::{Answer, Batch, FlushPlan, JournalFile, Shard};
pub use accept_loss::{Accepted, LossFindings, LossView};
pub(crate) use accept_loss::{accept, read as accepted_losses, view};
pub use corruption::Progress;
use disk_space::Ballast;
pub(crate) use files::{read_file, replace_file};
use geminga_common::clock::Clock;
use geminga_common::disk::{AlignedBuf, Disk, IoBuffer, exhausted};
use geminga_common::error::Code;
use geminga_common::ids::{Incarnation, LedgerId};
pub use loss_detection::{Losses, Lost};
pub(crate) use new_incarnation::promote;
pub use open::{OpenError, StoreIdentity, identify_store, stored_shards};
pub(crate) use open::{ShardPaths, check_directories, open_all, shard_paths};
use parking_lot::Mutex;
pub(crate) use scrub::STEP;
use scrub::Scrub;
use segment_ids::SegmentIds;
use std::any::Any;
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

pub(crate) type Locks = Arc<Vec<Box<dyn Any + Send + Sync>>>;

pub(crate) struct Store {
    pub(crate) config: Arc<Config>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) incarnation: Incarnation,
    /// Accepted losses of the whole store, oldest first.
    pub(crate) accepted: Arc<[AcceptedLoss]>,
    pub(crate) shard: Mutex<Shard>,
    pub(crate) blocks: BlockCache,
    pub(crate) counts: Counts,
    place: ShardPaths,
    id: u64,
    boot: u64,
    /// The sequence number at which the journal resumes if its current files are discarded.
    resume_at: u64,
    manifest: Mutex<Option<Manifest>>,
    next_generation: AtomicU64,
    segment_ids: SegmentIds,
    held: Arc<HandleCache>,
    /// Number of segments that were small enough to be merged at the last check.
    mergeable: AtomicUsize,
    ending: AtomicBool,
    segment_dir: PathBuf,
    ballast: Mutex<Ballast>,
    maintenance: Mutex<()>,
    /// Segments whose files were renamed or removed, but which the manifest's `forgotten` table still lists.
    unlinked: Mutex<Vec<u64>>,
    pending_deletions: Mutex<VecDeque<deferred_deletion::PendingDeletion>>,
    scrub: Mutex<Scrub>,
    _locks: Locks,
}

/// Counters since the store started.
#[derive(Default, Debug)]
pub(crate) struct Counts {
    pub(crate) journal_writes: AtomicU64,
    pub(crate) journal_bytes: AtomicU64,
    pub(crate) punched_bytes: AtomicU64,
    pub(crate) merged_segments: AtomicU64,
    pub(crate) removed_segments: AtomicU64,
    pub(crate) scrubbed_bytes: AtomicU64,
    pub(crate) scrub_passes: AtomicU64,
}

/// The outcome of a flush.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Flushed {
    Nothing,
    Done,
    DiskFull,
    Failed,
}

fn is_full(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::StorageFull
}

impl Store {
    /// The boot count, which is the same in all shards.
    pub(crate) fn boot(&self) -> u64 {
        self.boot
    }

    /// The number of the store's shard that holds a ledger.
    pub(crate) fn shard_of(&self, ledger: LedgerId) -> usize {
        self.place.map.shard_of(ledger)
    }

    /// Prepares a journal file. A new file is cut short if adds are waiting, because they could time out
    /// before a large file is zero-filled.
    fn prepare(&self, recycled: Option<JournalFile>, most: u64, pause: Pause<'_>) -> io::Result<JournalFile> {
        let least = self.config.journal_file_size_first.saturating_mul(4);
        let size = journal::Size {
            most,
            pause,
            enough: &|filled| filled >= least && self.shard.lock().is_starved(),
        };
        let generation = self.next_generation.fetch_add(1, Ordering::Relaxed);
        journal::prepare(&*self.disk, &self.place, self.id, generation, recycled, size)
    }

    #[cfg(any(test, feature = "test-util"))]
    pub(crate) fn admit(&self, op: Op) -> Admitted {
        self.shard.lock().admit(op, self.clock.mono())
    }

    /// Encodes a batch of records and writes it to the journal. It is durable when this returns. `buf`
    /// is used if the batch fits into it.
    pub(crate) fn write(&self, batch: &Batch, buf: &mut AlignedBuf) -> io::Result<()> {
        let total = batch_len(batch.records_len);
        let mut large = (buf.len() < total).then(|| IoBuffer::for_overwrite(total));
        let bytes = &mut large.as_deref_mut().unwrap_or(buf.as_mut_slice())[..total];
        let mut gaps = Vec::new();
        let wanted = batch.bulk.as_ref().map(|_| &mut gaps);
        encode_with_gaps(bytes, self.id, batch.head, &batch.records, batch.records_len, wanted);
        let write = || match &batch.bulk {
            Some(bulk) => {
                bulk.track(batch, || batch.file.write_pieces_at(&pieces(bytes, &gaps), batch.offset))
            }
            None => batch.file.write_all_at(bytes, batch.offset),
        };
        // A failed journal write is fatal. It is retried only when a test injects the bug `SyncRetried`.
        let written =
            write().or_else(|error| if active(InjectedBug::SyncRetried) { write() } else { Err(error) });
        self.counts.journal_writes.fetch_add(1, Ordering::Relaxed);
        self.counts.journal_bytes.fetch_add(total as u64, Ordering::Relaxed);
        written
    }

    /// Prepares a spare journal file if one is needed. Returns whether it did.
    pub(crate) fn prepare_once(&self, pause: Pause<'_>) -> (bool, Vec<Answer>) {
        let Some(recycled) = self.shard.lock().wants_file() else { return (false, Vec::new()) };
        let size = self.config.journal_file_size;
        let made = match self.prepare(recycled.clone(), size, pause) {
            Err(error) if self.frees_resources(&error) => self.prepare(recycled, size, pause),
            other => other,
        };
        match made.and_then(|file| self.list_file(file)) {
            Ok(file) => {
                self.shard.lock().add_spare(file);
                (true, Vec::new())
            }
            Err(error) if is_full(&error) => {
                tracing::error!(code = %Code::DISK_FULL, %error, "disk full: cannot create a journal file");
                self.shard.lock().disk_full();
                (false, Vec::new())
            }
            Err(error) => {
                tracing::error!(code = %Code::DISK_FAILED, %error, "cannot create a journal file; stopping");
                (false, self.shard.lock().fail())
            }
        }
    }

    /// Lists a journal file in the manifest before its first use, so that its loss can be detected.
    fn list_file(&self, file: JournalFile) -> io::Result<JournalFile> {
        let listed = self.change(&Change { journal: vec![JournalRow::from(&file)], ..Change::default() });
        if listed.as_ref().is_err_and(is_full) {
            // A journal file that the manifest does not list must not be used, so remove it to free its
            // space.
            let _best_effort = self.disk.remove(&journal::path(&self.place.journal_dir, file.made));
        }
        listed.map(|()| file)
    }

    /// Tries to free the resource that `error` lacked (disk space or file descriptors). Returns whether to
    /// retry.
    fn frees_resources(&self, error: &io::Error) -> bool {
        (is_full(error) && self.release_ballast()) || (exhausted(error) && self.held.close_files())
    }

    /// Flushes the write cache. `pause` is called between written chunks.
    pub(crate) fn flush_once(&self, pause: Pause<'_>) -> (Flushed, Vec<Answer>) {
        let Some(plan) = self.shard.lock().begin_flush() else { return (Flushed::Nothing, Vec::new()) };
        let result = match self.flush(&plan, pause) {
            Err(error) if self.frees_resources(&error) => self.flush(&plan, pause),
            other => other,
        };
        match result {
            Ok(rows) => self.end_flush(&plan, rows),
            Err(error) if is_full(&error) => {
                tracing::error!(code = %Code::DISK_FULL, %error, "disk full: cannot flush the write cache");
                self.shard.lock().undo_flush(plan, self.clock.mono());
                (Flushed::DiskFull, Vec::new())
            }
            Err(error) => {
                tracing::error!(code = %Code::DISK_FAILED, %error, "flush failed: the store stops");
                (Flushed::Failed, self.shard.lock().fail_flush())
            }
        }
    }

    /// Installs the segments of a committed flush, and starts deleting the bulk files that it did not keep.
    fn end_flush(&self, plan: &FlushPlan, rows: Vec<SegmentRow>) -> (Flushed, Vec<Answer>) {
        let spent = plan.spent_bulk_files(&rows);
        let segments = self.open_segments(rows);
        {
            let mut shard = self.shard.lock();
            let mut set = (*shard.segments).clone();
            set.all.extend(segments);
            shard.end_flush(plan, Arc::new(set));
        }
        match self.start_deletion(&spent, &[]) {
            Err(error) if !is_full(&error) && !exhausted(&error) => {
                tracing::error!(code = %Code::DISK_FAILED, %error, "cannot delete a bulk file: the store stops");
                (Flushed::Failed, self.shard.lock().fail())
            }
            // The next start removes the files that are left.
            _ => (Flushed::Done, Vec::new()),
        }
    }

    fn flush(&self, plan: &FlushPlan, pause: Pause<'_>) -> io::Result<Vec<SegmentRow>> {
        let (mut rows, footers) = self.finish_bulk_files(plan)?;
        let id = self.segment_ids.take();
        let copied = segments::flush(&*self.disk, &self.segment_dir, id, plan, &footers, &self.config, pause);
        rows.extend(copied.inspect_err(|error| self.discard_after(error, id))?);
        let ids = self.segment_ids.with(id);
        let commit = |manifest: &Manifest| manifest.commit(plan, &rows, ids, self.boot);
        self.transact(commit).inspect_err(|error| {
            if is_full(error) {
                self.discard(id);
            }
        })?;
        self.segment_ids.done(id);
        Ok(rows)
    }

    fn open_segments(&self, rows: Vec<SegmentRow>) -> Vec<Arc<Segment>> {
        let open = |row| Arc::new(Segment::open(&self.held, &self.segment_dir, row));
        rows.into_iter().map(open).collect()
    }

    /// Removes uncommitted segment files. If that fails, the next start removes them.
    fn discard(&self, id: u64) {
        let gone = |id| match self.disk.remove(&segments::path(&self.segment_dir, id)) {
            Err(error) => error.kind() == io::ErrorKind::NotFound,
            Ok(()) => true,
        };
        if gone(id) & gone(id + 1) {
            self.segment_ids.done(id);
        }
    }

    /// Removes the uncommitted segment files of a flush or merge that failed with `error`. If the error is
    /// that a file already existed, that file was not written by this attempt and is kept.
    fn discard_after(&self, error: &io::Error, id: u64) {
        if error.kind() != io::ErrorKind::AlreadyExists {
            self.discard(id);
        }
    }

    fn change(&self, change: &Change) -> io::Result<()> {
        self.transact(|manifest| manifest.change(change))
    }

    /// Runs a manifest transaction. redb rejects all writes after an error, so on a full disk the manifest is
    /// reopened, which also shows whether the transaction was committed. If not, the ballast (reserved disk
    /// space) is released and the transaction is retried.
    fn transact(&self, body: impl Fn(&Manifest) -> io::Result<()>) -> io::Result<()> {
        let mut slot = self.manifest.lock();
        let mut room = false;
        loop {
            let manifest = slot.as_ref().ok_or_else(|| io::Error::other("the manifest is not open"))?;
            let error = match body(manifest) {
                Err(error) if is_full(&error) => error,
                other => return other,
            };
            let history = manifest.history();
            let before = room;
            *slot = None;
            let path = self.place.data_dir.join("manifest.redb");
            let reopen = || Manifest::reopen(&*self.disk, &path, &history);
            let (manifest, is_in) = match reopen() {
                Err(ManifestError::Io(again)) if is_full(&again) && self.release_ballast() => {
                    room = true;
                    reopen()
                }
                other => other,
            }
            .map_err(|_| io::Error::other("cannot reopen the manifest"))?;
            *slot = Some(manifest);
            if is_in {
                return Ok(());
            }
            // Retry the transaction only if the ballast (reserved disk space) was released while the manifest
            // was reopened, or can be released now.
            if room == before && !self.release_ballast() {
                return Err(error);
            }
        }
    }

    /// The file of a segment.
    fn segment_path(&self, id: u64) -> PathBuf {
        segments::path(&self.segment_dir, id)
    }

    /// Whether the shard's state allows background maintenance to change its segments and manifest.
    pub(crate) fn may_maintain(&self) -> bool {
        self.shard.lock().intact()
    }

    /// Advances the start of journal replay past unflushed data. Only for the injected bug `MarkShared`.
    #[cfg(any(test, feature = "test-util"))]
    pub(crate) fn adopt_mark(&self) {
        let shard = self.shard.lock();
        let mark = shard.resume_at() - 1;
        let durable = shard.durable();
        let dead_below = shard.dead_below_durable;
        drop(shard);
        let plan = FlushPlan { mark, durable, dead_below, ..FlushPlan::default() };
        let ids = self.segment_ids.at_rest();
        if let Some(manifest) = self.manifest.lock().as_ref() {
            let _defect = manifest.commit(&plan, &[], ids, self.boot);
        }
    }
}
