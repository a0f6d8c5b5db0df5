//! The shard's side of a flush: planning, completion and rollback. During the flush, its entries stay
//! readable in an immutable (frozen) part of the write cache.

use super::bulk::EndedFile;
use super::cache::{Frozen, ids_of};
use super::{Answer, Readmission, Shard, Status};
use crate::format::ledger_state::LedgerRow;
use crate::injected_bugs::{InjectedBug, active};
use crate::segments::{SegmentRow, SegmentSet};
use geminga_bookie_client::rpc::{AbsenceProof, IdRange, Read, ReadAnswer};
use geminga_common::clock::Mono;
use geminga_common::ids::{EntryId, LedgerId};
use std::sync::Arc;

/// The entries and ledger states to flush. They cover every journal batch (write) with a sequence number
/// below `mark`.
#[derive(Default)]
pub(crate) struct FlushPlan {
    pub(crate) mark: u64,
    /// The journal file (by generation number) and offset for the first write that this flush does not cover.
    /// That write goes elsewhere if the journal moves to a new file first.
    pub(crate) mark_at: Option<(u64, u64)>,
    /// Sequence number of the last durable journal write. A journal that ends earlier has lost data.
    pub(crate) durable: u64,
    pub(crate) dead_below: Option<LedgerId>,
    /// Each changed ledger with its state and the entries to flush, sorted by ledger id.
    pub(crate) ledgers: Vec<(LedgerId, LedgerRow, Option<Frozen>)>,
    /// Generations of the journal files that are not needed once the flush is committed.
    pub(crate) spent: Vec<u64>,
    pub(crate) bulk_files: Vec<EndedFile>,
}

impl FlushPlan {
    /// The ids of the bulk files to delete, because they are not among the flush's segments.
    pub(crate) fn spent_bulk_files(&self, segments: &[SegmentRow]) -> Vec<u64> {
        self.bulk_files
            .iter()
            .map(|file| file.id)
            .filter(|id| segments.iter().all(|it| it.id != *id))
            .collect()
    }
}

/// If earlier starts of the bookie left more journal files than this, a flush is forced. Each start adds a
/// file, so a crash loop would otherwise make every replay longer.
const OLD_FILES_MAX: usize = 4;

impl Shard {
    /// Requests an immediate flush if earlier starts left too many journal files.
    pub(super) fn check_old_files(&mut self) {
        self.too_many_old_files = self.retired.len() > OLD_FILES_MAX;
        if self.too_many_old_files {
            self.dirty_since.get_or_insert(Mono::ZERO);
        }
    }

    /// Leaves the replayed bulk files of earlier starts to the next flush, which deletes them.
    pub(crate) fn adopt_bulk_files(&mut self, ids: &[u64], now: Mono) {
        for &id in ids {
            self.bulk.ended.push(EndedFile { id, written: None });
            self.dirty_since.get_or_insert(now);
        }
    }

    /// When a flush is due at the latest; `None` when there is nothing to flush.
    pub(crate) fn flush_due(&self) -> Option<Mono> {
        let since = self.dirty_since?;
        let half = self.cache_bytes > self.config.write_cache / 2;
        // Small journal writes are padded to a page, and replay has to read that padding. Much padding
        // therefore triggers a flush even if the write cache is nearly empty.
        let padding = self.journal_bytes.saturating_sub(self.cache_bytes as u64);
        if half || self.too_many_old_files || padding > self.config.journal_file_size / 2 {
            Some(Mono::ZERO)
        } else {
            Some(since + self.config.flush_interval)
        }
    }

    /// During a flush, returns the bytes that it writes, the bytes added since it began, and the bytes that can be added
    /// before adds block. Returns `None` if the shard is not accepting adds.
    pub(crate) fn flushing(&self) -> Option<(usize, usize, usize)> {
        let room = self.config.write_cache.saturating_sub(self.frozen_bytes);
        let taken = self.cache_bytes.saturating_sub(self.frozen_bytes);
        (self.status == Status::Serving).then_some((self.copied_bytes, taken, room))
    }

    pub(crate) fn begin_flush(&mut self) -> Option<FlushPlan> {
        if self.flushing || matches!(self.status, Status::Failed | Status::DataLoss) {
            return None;
        }
        self.dirty_since?;
        Some(self.plan(self.next_seq))
    }

    /// Begins a flush: makes all unflushed entries immutable and returns them with their ledgers' state. Once
    /// the flush is committed, journal replay starts at sequence number `mark`.
    pub(crate) fn plan(&mut self, mark: u64) -> FlushPlan {
        self.flushing = true;
        self.dirty_since = None;
        self.too_many_old_files = false;
        self.journal_bytes = 0;
        self.frozen_bytes = self.cache_bytes;
        let mut changed = std::mem::take(&mut self.changed);
        changed.sort_unstable();
        let mut ledgers = Vec::with_capacity(changed.len());
        for id in changed {
            if active(InjectedBug::MarkAheadOfFlush) && id.0 % 2 == self.flushes % 2 {
                self.changed.push(id);
                continue;
            }
            let ledger = self.ledgers.entry(id).or_default();
            ledger.changed = false;
            if ledger.readmission == Some(Readmission::Requested) {
                ledger.readmission = Some(Readmission::Flushing);
            }
            let entries = (!ledger.active.is_empty()).then(|| ledger.active.freeze());
            ledger.frozen.clone_from(&entries);
            let mut row = ledger.row.clone();
            row.flushed = row.flushed.max(entries.as_ref().and_then(|e| e.last()).map(|e| e.id));
            ledgers.push((id, row, entries));
        }
        // Only journal files whose writes this flush covers entirely may be recycled. The manifest still
        // lists the others, and expects to find them.
        let spent =
            self.retired.iter().filter(|(_, last)| *last < mark).map(|(file, _)| file.generation).collect();
        let mark_at = self.current.as_ref().filter(|_| mark == self.next_seq);
        let mark_at = mark_at.map(|current| (current.generation, self.used));
        let bulk_files = self.bulk.end();
        let in_place: u64 =
            bulk_files.iter().filter_map(|it| it.written.as_ref()).map(|(_, used)| used).sum();
        self.copied_bytes = self.frozen_bytes.saturating_sub(in_place as usize);
        FlushPlan {
            mark,
            mark_at,
            durable: self.durable,
            dead_below: self.dead_below,
            ledgers,
            spent,
            bulk_files,
        }
    }

    /// Completes a flush that the manifest has committed: installs the new `segments`, frees the flushed
    /// entries from the write cache, and releases journal files for reuse. Drop `plan` only after releasing
    /// the shard lock, because freeing its entries takes milliseconds.
    pub(crate) fn end_flush(&mut self, plan: &FlushPlan, segments: Arc<SegmentSet>) {
        self.segments = segments;
        self.flushing = false;
        self.flushes += 1;
        self.covered_due |= plan.dead_below > self.dead_below_durable;
        self.dead_below_durable = plan.dead_below;
        for &(id, ref row, _) in &plan.ledgers {
            self.covered_due |= Some(id) <= plan.dead_below;
            let ledger = self.ledgers.entry(id).or_default();
            if row.tombstone && !ledger.deleted {
                ledger.deleted = true;
                self.deleted.push(id);
            }
            if ledger.readmission == Some(Readmission::Flushing) {
                ledger.readmission = Some(Readmission::Flushed);
                self.readmissions.push(id);
            }
            ledger.frozen = None;
            ledger.row.flushed = ledger.row.flushed.max(row.flushed);
        }
        self.cache_bytes = self.cache_bytes.saturating_sub(std::mem::take(&mut self.frozen_bytes));
        if self.status == Status::DiskFull {
            self.status = Status::Serving;
        }
        let durable = self.durable;
        let done = self
            .retired
            .extract_if(.., |(file, last)| plan.spent.contains(&file.generation) && *last <= durable);
        self.free.extend(done.map(|(file, _)| file));
    }

    /// Rolls back a flush that hit a full disk. Its entries return to the active cache for a later retry.
    pub(crate) fn undo_flush(&mut self, plan: FlushPlan, now: Mono) {
        self.flushing = false;
        self.status = Status::DiskFull;
        self.frozen_bytes = 0;
        // Request another flush even if no ledger changed. Without it, the shard would never leave
        // `DiskFull`.
        self.dirty_since.get_or_insert(now);
        self.bulk.ended.extend(plan.bulk_files);
        for (id, _, entries) in plan.ledgers {
            self.touch(id, now);
            let ledger = self.ledgers.entry(id).or_default();
            ledger.frozen = None;
            let newer = ledger.active.freeze();
            let older = entries.iter().flat_map(|e| e.iter());
            older.chain(newer.iter()).cloned().for_each(|entry| ledger.active.insert(entry));
        }
    }

    /// Stops accepting adds because the disk is too full for a new journal file. Keeps requesting that file,
    /// which a blocked add would normally do.
    pub(crate) fn disk_full(&mut self) {
        self.starved = true;
        self.file_refused = true;
        if self.status == Status::Serving {
            self.status = Status::DiskFull;
        }
    }

    /// Whether a flush or a journal file creation hit a full disk and must be retried. The two are tracked
    /// separately, because one can succeed while the other still fails.
    pub(crate) fn waits_for_space(&self) -> bool {
        self.status == Status::DiskFull || (self.status == Status::Serving && self.file_refused)
    }

    pub(crate) fn fail_flush(&mut self) -> Vec<Answer> {
        self.flushing = false;
        self.fail()
    }

    /// Whether the shard has neither lost data nor failed, so that it may answer that an entry does not
    /// exist.
    pub(crate) fn intact(&self) -> bool {
        matches!(self.status, Status::Serving | Status::DiskFull)
    }

    /// Reads from the write cache. Returns `None` if the segments must be searched.
    pub(crate) fn read_cached(&self, read: &Read) -> Option<ReadAnswer> {
        let absent = || self.intact().then(|| ReadAnswer::NotFound(AbsenceProof::from_intact_index()));
        let Some(ledger) = self.ledgers.get(&read.ledger) else { return absent() };
        if !ledger.visible(read.first) {
            return absent();
        }
        let mut out = Vec::new();
        let mut bytes = 0;
        let mut id = read.first;
        while let Some(entry) = ledger.get(id).filter(|_| id <= read.last && ledger.visible(id)) {
            bytes += entry.payload.len();
            if bytes > read.bytes_max && !out.is_empty() {
                break;
            }
            out.push(entry.clone());
            id = id.next();
        }
        if !out.is_empty() {
            return Some(ReadAnswer::Found(out));
        }
        if Some(read.first) > ledger.row.flushed { absent() } else { None }
    }

    /// Returns the ranges of a ledger's entry ids in the write cache, starting at `from`.
    pub(crate) fn cached_ids(&self, id: LedgerId, from: EntryId) -> Vec<IdRange> {
        let mut out = Vec::new();
        if let Some(ledger) = self.ledgers.get(&id) {
            ledger.active.ids(from.0, &mut out);
            ledger.frozen.iter().for_each(|f| ids_of(f, from.0, &mut out));
        }
        out
    }
}
