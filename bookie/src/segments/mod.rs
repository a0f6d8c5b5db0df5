//! Segment files: written once by a flush or merge, read in large sequential chunks, and removed when all
//! their ledgers are deleted.
//!
//! The [`SegmentSet`] is immutable and replaced as a whole. A reader keeps the set it started with, so it can
//! still read a removed file. Files and footers are loaded on demand and kept in the [`HandleCache`].
//!
//! Invariant: a corrupt footer or block is reported as `Corrupt`, never as an absent entry.

mod cache;
mod handle_cache;
mod rebuild;
mod salvage;
mod set;
mod sparse;
mod write;

use crate::format::segment::{self as format, Block, Footer, Run, TRAILER};
use crate::shard::cache::range;
pub(crate) use ReadFailure::{Corrupt, Transient};
use bytes::Bytes;
pub(crate) use cache::BlockCache;
use geminga_bookie_client::entry::Entry;
use geminga_bookie_client::rpc::IdRange;
use geminga_common::disk::exhausted;
use geminga_common::error::Code;
use geminga_common::ids::{EntryId, LedgerId};
pub(crate) use handle_cache::HandleCache;
use handle_cache::{File, Slot, weight};
use parking_lot::Mutex;
pub(crate) use rebuild::rebuild;
use roaring::RoaringBitmap;
pub(crate) use salvage::{expected, ids_of};
pub(crate) use set::{Lookup, SegmentSet};
use std::collections::BTreeSet;
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
pub(crate) use write::{CHUNK_MAX, CHUNK_MIN, FULL_SPEED, Pause, Writer, finish, flush};

/// Maximum size of a read that spans several blocks, in bytes.
const READ: u64 = 1 << 20;
/// A read spans gaps of up to this many bytes between blocks, such as the padding in a bulk file.
const GAP_MAX: u64 = 16 << 10;

/// A segment's row in the manifest.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SegmentRow {
    pub(crate) id: u64,
    pub(crate) len: u64,
    pub(crate) footer: u64,
    pub(crate) ledgers: RangeInclusive<LedgerId>,
    /// Bytes of the blocks that hold entries of undeleted ledgers, as last counted.
    pub(crate) live: u64,
    /// The segment has deleted data that is still to be freed by punching holes.
    pub(crate) punch_due: bool,
    /// The segment holds small runs (few bytes per ledger), so it should be merged with others.
    pub(crate) small: bool,
}

/// Why a read from a segment failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReadFailure {
    /// Checksum mismatch or I/O error.
    Corrupt,
    /// The process is out of file descriptors or memory. This says nothing about the stored data.
    Transient,
}

impl From<io::Error> for ReadFailure {
    fn from(error: io::Error) -> Self {
        if exhausted(&error) { Self::Transient } else { Self::Corrupt }
    }
}

/// How a segment file differs from its manifest row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FileProblem {
    Missing,
    Unreadable(io::ErrorKind),
    /// The segment file has this length in bytes, which differs from the length in the manifest.
    Length(u64),
}

pub(crate) struct Segment {
    pub(crate) row: SegmentRow,
    path: PathBuf,
    handles: Arc<HandleCache>,
    file: Arc<Slot<File>>,
    /// Keeps the file open for remaining readers after it is unlinked.
    kept_open: OnceLock<File>,
    file_problem: Option<FileProblem>,
    footer: Arc<Slot<Footer>>,
    /// The footer is corrupt.
    footer_bad: AtomicBool,
    /// The ledgers in the segment, as offsets from the lowest; set when the footer is first read. `None` if
    /// an offset exceeds 32 bits.
    ledgers: OnceLock<Option<RoaringBitmap>>,
    /// Offsets of corrupt blocks. `has_bad` allows a lock-free check.
    bad: Mutex<BTreeSet<u64>>,
    has_bad: AtomicBool,
    /// Offsets of corrupt blocks whose loss was accepted. Their entries count as absent.
    dropped: Mutex<BTreeSet<u64>>,
    has_dropped: AtomicBool,
    /// Offsets of corrupt blocks that readers have already logged.
    logged: Mutex<BTreeSet<u64>>,
    /// Offsets of blocks that failed a read and await verification.
    suspects: Mutex<BTreeSet<u64>>,
    /// Bytes of the blocks that hold entries of undeleted ledgers. `row.live` keeps the value from when the
    /// segment was opened.
    pub(crate) live: AtomicU64,
    pub(crate) punch_due: AtomicBool,
    /// The file offset up to which deleted data has been freed by punching holes.
    pub(crate) punched_to: AtomicU64,
    /// Set when a merge found corruption in this segment, which excludes it from later merges.
    pub(crate) unmergeable: AtomicBool,
    /// A rewrite would free too little, and no block has been deleted since that was found.
    pub(crate) reclaim_checked: AtomicBool,
}

pub(crate) fn path(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("{id:016x}.seg"))
}

/// The path of a deleted segment file while it is truncated in steps.
pub(crate) fn deleted_path(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("{id:016x}.gone"))
}

/// Parses the segment id from the name of a `.gone` file.
pub(crate) fn deleted_id(name: &str) -> Option<u64> {
    name.strip_suffix(".gone").and_then(|id| u64::from_str_radix(id, 16).ok())
}

/// Parses the segment id from the name of a `.seg` file.
pub(crate) fn id_of(name: &str) -> Option<u64> {
    name.strip_suffix(".seg").and_then(|id| u64::from_str_radix(id, 16).ok())
}

impl Segment {
    /// Opens a segment. A missing file or a wrong length marks it corrupt immediately. The footer is verified
    /// on first use.
    pub(crate) fn open(handles: &Arc<HandleCache>, dir: &Path, row: SegmentRow) -> Self {
        let path = path(dir, row.id);
        let (file, file_problem) = handles.open(&path, row.len);
        let mut segment = Self::of(handles.clone(), path, row);
        if let Some(file) = file {
            handles.files.put(&segment.file, file, 1);
        }
        if file_problem.is_some() {
            segment.file_problem = file_problem;
            segment.footer_bad = AtomicBool::new(true);
            segment.unmergeable = AtomicBool::new(true);
        }
        segment
    }

    /// Returns the open file. With `lock_free`, a cache miss opens the file without caching it.
    fn file(&self, lock_free: bool) -> Result<File, ReadFailure> {
        if let Some(file) = self.kept_open.get() {
            return Ok(file.clone());
        }
        if let Some(file) = self.file.get() {
            return Ok(File::clone(&file));
        }
        if self.file_problem == Some(FileProblem::Missing) {
            return Err(Corrupt);
        }
        let file = match self.handles.reopen(&self.path, lock_free) {
            Ok(file) => file,
            // The segment may have just been deleted. Deletion leaves an open handle in `kept_open`, so use
            // that.
            Err(error) => return self.kept_open.get().cloned().ok_or_else(|| error.into()),
        };
        Ok(if lock_free { file } else { File::clone(&self.handles.files.put(&self.file, file, 1)) })
    }

    #[cfg(test)]
    pub(crate) fn is_open(&self) -> bool {
        !self.file.is_empty()
    }

    /// Keeps the file open for remaining readers. Call this before unlinking it.
    pub(crate) fn keep_open(&self) {
        if let Ok(file) = self.file(false) {
            self.kept_open.get_or_init(|| file);
        }
    }

    /// How the segment file differed from its manifest row when first opened (for example, missing), if at
    /// all.
    pub(crate) fn file_problem(&self) -> Option<FileProblem> {
        self.file_problem
    }

    fn of(handles: Arc<HandleCache>, path: PathBuf, row: SegmentRow) -> Self {
        Self {
            path,
            live: AtomicU64::new(row.live),
            punch_due: AtomicBool::new(row.punch_due),
            row,
            handles,
            file: Arc::default(),
            kept_open: OnceLock::new(),
            file_problem: None,
            footer: Arc::default(),
            footer_bad: AtomicBool::new(false),
            ledgers: OnceLock::new(),
            bad: Mutex::default(),
            has_bad: AtomicBool::new(false),
            dropped: Mutex::default(),
            has_dropped: AtomicBool::new(false),
            logged: Mutex::default(),
            suspects: Mutex::default(),
            punched_to: AtomicU64::new(0),
            reclaim_checked: AtomicBool::new(false),
            unmergeable: AtomicBool::new(false),
        }
    }

    /// Returns this segment's row for the manifest, updated with its current in-memory state.
    pub(crate) fn row(&self) -> SegmentRow {
        let live = self.live.load(Ordering::Relaxed);
        let punch_due = self.punch_due.load(Ordering::Relaxed);
        SegmentRow { live, punch_due, ..self.row.clone() }
    }

    /// Marks a block as corrupt, so that its entries read as `Unknown`. Returns false if it was already
    /// marked.
    pub(crate) fn mark_bad(&self, offset: u64) -> bool {
        let fresh = self.bad.lock().insert(offset);
        self.has_bad.store(true, Ordering::Release);
        self.unmergeable.store(true, Ordering::Relaxed);
        fresh
    }

    pub(crate) fn is_bad(&self, offset: u64) -> bool {
        self.has_bad.load(Ordering::Acquire) && self.bad.lock().contains(&offset)
    }

    /// Makes the entries of the corrupt block at `offset` count as absent, once their loss is accepted. The
    /// block's bytes stay in the file, so the segment is never merged.
    pub(crate) fn drop_corrupt(&self, offset: u64) {
        self.bad.lock().remove(&offset);
        self.suspects.lock().remove(&offset);
        self.dropped.lock().insert(offset);
        self.has_dropped.store(true, Ordering::Release);
        self.unmergeable.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_dropped(&self, offset: u64) -> bool {
        self.has_dropped.load(Ordering::Acquire) && self.dropped.lock().contains(&offset)
    }

    /// Whether the block at `offset` may be read: it is neither marked corrupt nor given up as an accepted
    /// loss.
    pub(crate) fn counts(&self, offset: u64) -> bool {
        !self.is_bad(offset) && !self.is_dropped(offset)
    }

    /// The path of the file.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Records that a read of a block failed, and logs it once. The failure may be transient, so the block is
    /// only queued for verification, not yet marked corrupt.
    fn report_corrupt(&self, offset: u64, ledger: LedgerId, first: EntryId) {
        self.suspect(offset);
        if self.logged.lock().insert(offset) {
            let file = self.path.display();
            tracing::warn!(
                code = %Code::DATA_LOSS, %file, offset, %ledger, entry = %first,
                "corrupt block: its entries are unreadable here until they are repaired or the file is \
                 restored"
            );
        }
    }

    /// Queues a block for verification, unless it is already marked corrupt.
    pub(crate) fn suspect(&self, offset: u64) {
        if !self.is_bad(offset) {
            self.suspects.lock().insert(offset);
        }
    }

    pub(crate) fn suspects(&self) -> BTreeSet<u64> {
        self.suspects.lock().clone()
    }

    /// Removes these blocks from the set that awaits verification (`suspects`). Mark the corrupt ones first,
    /// so that a corrupt block is always in `suspects` or in `bad`.
    pub(crate) fn clear_suspects(&self, offsets: &BTreeSet<u64>) {
        self.suspects.lock().retain(|offset| !offsets.contains(offset));
    }

    pub(crate) fn has_suspects(&self) -> bool {
        !self.suspects.lock().is_empty()
    }

    /// Number of corrupt blocks.
    pub(crate) fn bad_blocks(&self) -> usize {
        self.bad.lock().len()
    }

    /// Describes where this file holds unreadable or suspect entries of a ledger.
    pub(crate) fn damage_of(&self, ledger: LedgerId) -> Option<String> {
        if !self.row.ledgers.contains(&ledger) {
            return None;
        }
        let file = self.path.display();
        match self.file_problem {
            Some(FileProblem::Missing) => return Some(format!("{file} is missing")),
            Some(_) => return Some(format!("{file} has the wrong length or cannot be opened")),
            None if self.footer_is_bad() => return Some(format!("the footer of {file} is corrupt")),
            None => {}
        }
        // Do not read the footer from disk just to describe corruption. If it is not cached, return `None`.
        let footer = self.footer.get()?;
        // Read `suspects` (blocks awaiting verification) before `bad` (confirmed corrupt). A block enters
        // `bad` before it leaves `suspects`, so this order misses none.
        let report_corrupt: Vec<u64> =
            [&self.suspects, &self.bad].iter().flat_map(|known| known.lock().clone()).collect();
        let block = (0..footer.blocks.len()).find(|at| {
            report_corrupt.contains(&footer.blocks[*at].offset)
                && expected(&footer, *at).iter().any(|(owner, _)| *owner == ledger)
        })?;
        let ids = expected(&footer, block).into_iter().find(|(owner, _)| *owner == ledger)?.1;
        let first = ids.first;
        let last = ids.last;
        let offset = footer.blocks[block].offset;
        Some(format!("{file} is corrupt at offset {offset}, in entries {ledger}:{first} to {ledger}:{last}"))
    }

    /// Reads a block and verifies its checksum and those of its entries.
    pub(crate) fn verified(&self, block: &Block) -> Result<Vec<(LedgerId, Entry)>, ReadFailure> {
        if self.counts(block.offset) { self.verify_in(&self.file(false)?, block) } else { Err(Corrupt) }
    }

    /// Reads a block and verifies its checksums without taking a lock, even if the block is marked corrupt or
    /// its loss was accepted.
    pub(crate) fn verify_lock_free(&self, block: &Block) -> Result<Vec<(LedgerId, Entry)>, ReadFailure> {
        self.verify_in(&self.file(true)?, block)
    }

    fn verify_in(&self, file: &File, block: &Block) -> Result<Vec<(LedgerId, Entry)>, ReadFailure> {
        let body = self.row.len - self.row.footer;
        if block.offset.checked_add(block.len).is_none_or(|end| end > body) {
            return Err(Corrupt);
        }
        let mut bytes = vec![0; block.len as usize];
        file.read_exact_at(&mut bytes, block.offset)?;
        let entries = format::open_listed(&Bytes::from(bytes), self.row.id, block).ok_or(Corrupt)?;
        let sound = |item: Option<(LedgerId, Entry)>| {
            item.filter(|(ledger, entry)| entry.verify(*ledger)).ok_or(Corrupt)
        };
        entries.map(sound).collect()
    }

    /// Returns a ledger's entry id ranges in corrupt blocks, and those in blocks whose loss was accepted.
    fn marked_ranges(&self, ledger: LedgerId, footer: &Footer) -> (Vec<IdRange>, Vec<IdRange>) {
        let within = |offsets: &BTreeSet<u64>| {
            let blocks = (0..footer.blocks.len()).filter(|at| offsets.contains(&footer.blocks[*at].offset));
            blocks.filter_map(|at| ids_within(footer, at, ledger)).collect()
        };
        let bad = if self.has_bad.load(Ordering::Acquire) { within(&self.bad.lock()) } else { Vec::new() };
        let gone =
            if self.has_dropped.load(Ordering::Acquire) { within(&self.dropped.lock()) } else { Vec::new() };
        (bad, gone)
    }

    pub(crate) fn footer(&self) -> Result<Arc<Footer>, ReadFailure> {
        if let Some(footer) = self.footer.get() {
            return Ok(footer);
        }
        if self.footer_is_bad() {
            return Err(Corrupt);
        }
        // An I/O error may be transient, so read twice before declaring corruption, as for blocks.
        let retry = |why| if why == Corrupt { self.load() } else { Err(why) };
        let footer = self.load().or_else(retry).inspect_err(|unread| {
            if *unread == Corrupt && !self.footer_bad.swap(true, Ordering::AcqRel) {
                tracing::warn!(
                    code = %Code::DATA_LOSS,
                    file = %self.path.display(),
                    "corrupt segment footer: the segment is unreadable"
                );
            }
        })?;
        self.keep_ledgers(&footer);
        let weight = weight(&footer);
        Ok(self.handles.footers.put(&self.footer, footer, weight))
    }

    /// Whether the footer is known to be corrupt.
    pub(crate) fn footer_is_bad(&self) -> bool {
        self.footer_bad.load(Ordering::Acquire)
    }

    fn load(&self) -> Result<Footer, ReadFailure> {
        let file = self.file(false)?;
        let len = usize::try_from(self.row.footer).map_err(|_| Corrupt)?;
        // Validate the footer length from the manifest before allocating.
        let start = self.row.len.checked_sub(self.row.footer).ok_or(Corrupt)?;
        if file.len()? != self.row.len || len < TRAILER {
            return Err(Corrupt);
        }
        let mut bytes = vec![0; len];
        file.read_exact_at(&mut bytes, start)?;
        Footer::decode(&bytes, self.row.id).ok_or(Corrupt)
    }

    fn keep_ledgers(&self, footer: &Footer) {
        self.ledgers.get_or_init(|| {
            let first = self.row.ledgers.start().0;
            let place = |run: &Run| u32::try_from(run.ledger.0.checked_sub(first)?).ok();
            footer.runs.iter().map(place).collect()
        });
    }

    /// Whether the segment may hold entries of a ledger. Does not load the footer.
    pub(crate) fn may_have(&self, ledger: LedgerId) -> bool {
        let within = self.row.ledgers.contains(&ledger);
        let place = u32::try_from(ledger.0.saturating_sub(self.row.ledgers.start().0)).ok();
        match (self.ledgers.get(), place) {
            (Some(Some(known)), Some(place)) if within => known.contains(place),
            _ => within,
        }
    }

    fn run(&self, ledger: LedgerId, id: EntryId) -> Result<Option<Run>, ReadFailure> {
        if !self.may_have(ledger) {
            return Ok(None);
        }
        let footer = self.footer()?;
        let run = footer.run_of(ledger, id);
        let blocks = &footer.blocks;
        if run.is_some() && self.has_dropped.load(Ordering::Acquire) {
            let at = blocks.partition_point(|b| (b.ledger, b.first) <= (ledger, id.0));
            return Ok(
                run.filter(|_| at.checked_sub(1).is_some_and(|at| !self.is_dropped(blocks[at].offset)))
            );
        }
        Ok(run)
    }

    /// Whether any block of this segment is marked corrupt or was given up as an accepted loss.
    fn is_marked(&self) -> bool {
        self.has_bad.load(Ordering::Acquire) || self.has_dropped.load(Ordering::Acquire)
    }

    /// Reads a range of entries of a ledger, all of which this segment must hold. With `lock_free`,
    /// the caller has checked that the segment has no known corrupt blocks, and failures are not recorded.
    fn read(
        &self,
        blocks: &[Block],
        ledger: LedgerId,
        ids: RangeInclusive<EntryId>,
        bytes_max: usize,
        lock_free: bool,
        cache: &BlockCache,
    ) -> Result<Vec<Entry>, ReadFailure> {
        let (first, last) = ids.into_inner();
        let report_corrupt = |offset| {
            if !lock_free {
                self.report_corrupt(offset, ledger, first);
            }
        };
        let at = blocks.partition_point(|b| (b.ledger, b.first) <= (ledger, first.0));
        let mut at = at.checked_sub(1).ok_or(Corrupt)?;
        let mut out = Vec::new();
        let mut bytes = 0;
        while at < blocks.len() {
            let mut end = blocks[at..].partition_point(|b| (b.ledger, b.first) <= (ledger, last.0)) + at;
            if !lock_free && self.has_dropped.load(Ordering::Acquire) {
                // Stop before a block whose loss was accepted: its entries count as absent.
                let gone = (at..end.max(at + 1)).find(|at| self.is_dropped(blocks[*at].offset));
                end = gone.unwrap_or(end);
                if gone == Some(at) {
                    break;
                }
            }
            let piece =
                self.fetch(&blocks[at..end.max(at + 1)], bytes_max - bytes.min(bytes_max), lock_free, cache);
            let piece = match piece {
                Ok(piece) => piece,
                Err(why) => {
                    if why == Corrupt {
                        report_corrupt(blocks[at].offset);
                    }
                    return if out.is_empty() { Err(why) } else { Ok(out) };
                }
            };
            for (number, block) in piece.iter().enumerate() {
                let place = &blocks[at + number];
                let opened = format::open_listed(block, self.row.id, place);
                let Some(mut entries) = opened.filter(|_| lock_free || !self.is_bad(place.offset)) else {
                    report_corrupt(place.offset);
                    return if out.is_empty() { Err(Corrupt) } else { Ok(out) };
                };
                entries.skip_to((ledger, first));
                for item in entries {
                    let (owner, entry) = item.ok_or(Corrupt)?;
                    if (owner, entry.id) < (ledger, first) {
                        continue;
                    }
                    let full = bytes + entry.payload.len() > bytes_max && !out.is_empty();
                    if full || (owner, entry.id) > (ledger, last) {
                        cache.put((self.row.id, place.offset), block);
                        return if out.is_empty() { Err(Corrupt) } else { Ok(out) };
                    }
                    bytes += entry.payload.len();
                    out.push(entry);
                }
            }
            at += piece.len();
            if out.last().is_some_and(|entry| entry.id >= last) {
                break;
            }
        }
        if out.is_empty() { Err(Corrupt) } else { Ok(out) }
    }

    /// Fetches one or more leading blocks of `blocks` in one read.
    fn fetch(
        &self,
        blocks: &[Block],
        bytes_max: usize,
        lock_free: bool,
        cache: &BlockCache,
    ) -> Result<Vec<Bytes>, ReadFailure> {
        if let Some(block) = cache.get((self.row.id, blocks[0].offset)) {
            return Ok(vec![block]);
        }
        let (count, len) = self.adjacent(blocks, bytes_max)?;
        let mut bytes = vec![0; len];
        self.file(lock_free)?.read_exact_at(&mut bytes, blocks[0].offset)?;
        Ok(cut(&bytes.into(), &blocks[..count]).collect())
    }

    /// How many of the first blocks one disk read can cover, and the length of that read.
    fn adjacent(&self, blocks: &[Block], bytes_max: usize) -> Result<(usize, usize), ReadFailure> {
        let start = blocks[0].offset;
        let mut len = blocks[0].len;
        let mut count = 1;
        let limit = READ.min(bytes_max as u64);
        while let Some(next) = blocks.get(count)
            && let Some(gap) =
                next.offset.checked_sub(start.saturating_add(len)).filter(|gap| *gap <= GAP_MAX)
            && len.saturating_add(gap).saturating_add(next.len) <= limit
        {
            len += gap + next.len;
            count += 1;
        }
        let body = self.row.len - self.row.footer;
        if start.checked_add(len).is_none_or(|end| end > body) {
            return Err(Corrupt);
        }
        Ok((count, len as usize))
    }
}

/// Splits the bytes that were read at the first block's offset.
fn cut(bytes: &Bytes, blocks: &[Block]) -> impl Iterator<Item = Bytes> {
    blocks.iter().map(|block| {
        let start = (block.offset - blocks[0].offset) as usize;
        bytes.slice(start..start + block.len as usize)
    })
}

/// The id range of a ledger that a block may hold.
fn ids_within(footer: &Footer, at: usize, ledger: LedgerId) -> Option<IdRange> {
    let block = &footer.blocks[at];
    let end = footer.blocks.get(at + 1).map_or((LedgerId(u64::MAX), 0), |next| (next.ledger, next.first));
    if ledger < block.ledger || end.0 < ledger {
        return None;
    }
    let first = if block.ledger == ledger { block.first } else { 0 };
    let last = if end.0 == ledger { end.1.checked_sub(1)? } else { u64::MAX - 1 };
    (first <= last).then(|| range(first, last))
}
