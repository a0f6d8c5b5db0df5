//! Creates, recycles and replays journal files.
//!
//! A *batch* holds the records of one journal write and has a sequence number. The *mark* is the first batch
//! that is not yet flushed to segments. Replay collects the valid batches of all files, drops those that an
//! earlier replay discarded, and follows the sequence numbers from the manifest's mark to the first gap. If a
//! later batch or the manifest shows that the missing batch was durable, data is lost. Otherwise the gap is a
//! torn tail that was never acknowledged, because acknowledgements follow the contiguous durable prefix. A
//! corrupt batch is never skipped silently. Some batches may be in [bulk files](bulk_file).

use crate::format::journal::{self as format, Owner, Record};
use crate::injected_bugs::{InjectedBug, active};
use crate::manifest::JournalRow;
use crate::segments::{CHUNK_MAX, Pause};
use crate::shard::JournalFile;
use crate::store::ShardPaths;
use geminga_common::disk::{AlignedBuf, Disk, IoBuffer, OpenMode};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

pub(crate) mod bulk_file;
mod scan;

pub(crate) use scan::{InvalidBatch, Range, ScannedBatch, Survey, SurveyedFile, survey};

const PAGE: usize = 4096;

/// How large to make a new journal file, and how fast.
#[derive(Clone, Copy)]
pub(crate) struct Size<'a> {
    /// Maximum size of the new journal file in bytes, a multiple of the page size.
    pub(crate) most: u64,
    /// Called with the bytes written so far, before each chunk of zeros is written to the new journal file.
    /// Returns true to end the file there.
    pub(crate) enough: &'a dyn Fn(u64) -> bool,
    pub(crate) pause: Pause<'a>,
}

/// Prepares a journal file for writing: zero-fills a new file, or rewrites the header of a recycled one.
/// `generation` is a new number that distinguishes the coming writes from the file's old content.
pub(crate) fn prepare(
    disk: &dyn Disk,
    place: &ShardPaths,
    store: u64,
    generation: u64,
    recycled: Option<JournalFile>,
    size: Size<'_>,
) -> io::Result<JournalFile> {
    let mut file = match recycled {
        Some(file) => file,
        None => create(disk, &place.journal_dir, generation, size)?,
    };
    let mut page = AlignedBuf::zeroed(PAGE);
    page.as_mut_slice()[..36].copy_from_slice(&format::encode_header(owner(place, store), generation));
    file.file.write_all_at(page.as_slice(), 0)?;
    file.generation = generation;
    Ok(file)
}

/// The store id and shard that the headers of this shard's journal files must contain.
pub(crate) fn owner(place: &ShardPaths, store: u64) -> Owner {
    Owner { store, shard: place.shard, shards: place.map.initial }
}

/// Path of a journal file. Its name is `made`, the generation number that it had when it was created.
pub(crate) fn path(dir: &Path, made: u64) -> PathBuf {
    dir.join(format!("{made:016x}.jnl"))
}

pub(crate) fn bulk_path(place: &ShardPaths, id: u64) -> PathBuf {
    crate::segments::path(&place.data_dir.join("segments"), id)
}

/// The manifest row of a journal file.
impl From<&JournalFile> for JournalRow {
    fn from(file: &JournalFile) -> Self {
        Self { generation: file.generation, made: file.made, len: file.capacity }
    }
}

fn create(disk: &dyn Disk, dir: &Path, generation: u64, size: Size<'_>) -> io::Result<JournalFile> {
    let path = path(dir, generation);
    let fill = || -> io::Result<u64> {
        let file = disk.open(&path, OpenMode::CreateDirect)?;
        let mut zeros = IoBuffer::for_overwrite(CHUNK_MAX.min(size.most as usize));
        zeros.fill(0);
        let mut at = 0;
        let mut len = 0;
        while at < size.most && !(size.enough)(at) {
            len = (size.pause)(len).next_multiple_of(PAGE).min(zeros.len()).min((size.most - at) as usize);
            file.write_all_at(&zeros[..len], at)?;
            at += len as u64;
        }
        file.sync_data()?;
        disk.sync_dir(dir)?;
        Ok(at)
    };
    let capacity = fill().inspect_err(|_| {
        // Zero-filling failed, so remove the partial journal file to free its space. If that fails too, no
        // harm is done.
        let _best_effort = disk.remove(&path);
    })?;
    let file = disk.open(&path, OpenMode::JournalDirect)?;
    Ok(JournalFile { generation, made: generation, capacity, file })
}

/// The result of reading a journal, before anything is modified.
pub(crate) struct JournalScan {
    found: Vec<SurveyedFile>,
    chain: BTreeMap<u64, ScannedBatch>,
    invalid: Vec<InvalidBatch>,
    /// File index and offset of the first unreadable page that may have held the first missing journal write.
    unreadable: Option<(usize, u64)>,
    replay: Replay,
}

/// The result of reading the journal at startup: the records to apply, and where writing continues.
pub(crate) struct Replay {
    /// The records to replay, in order.
    pub(crate) records: Vec<Record>,
    /// Sequence number of the first missing batch (journal write). Writing continues with this number.
    pub(crate) stopped: u64,
    /// The sequence number for the next journal write if the current files are discarded. It is above that of
    /// every existing write, with a gap in between.
    pub(crate) resume_at: u64,
    /// Whether acknowledged data is missing from the journal.
    pub(crate) damaged: bool,
    /// The journal files, each with the highest sequence number written to it.
    pub(crate) files: Vec<(JournalFile, u64)>,
    /// File index and end offset of the last replayed journal write. Used only by tests that inject
    /// [`InjectedBug::ReplayedFileAppended`].
    pub(crate) end: Option<(usize, u64)>,
}

/// The journal writes (batches) found on disk, by sequence number, and the first number that is missing.
pub(crate) struct Chain {
    batches: BTreeMap<u64, ScannedBatch>,
    /// Sequence number of the first journal write that is missing. Replay stops there.
    pub(crate) stopped: u64,
    /// Sequence number of the last journal write known to have been durable. If replay stops at or before it,
    /// data is lost.
    pub(crate) known: u64,
}

/// Orders the journal writes and finds the first missing sequence number. The search starts at `mark`, the
/// first write that is not yet flushed to segments.
pub(crate) fn follow(mut batches: Vec<ScannedBatch>, mark: u64, durable: u64) -> Chain {
    drop_discarded_batches(&mut batches);
    batches.sort_by_key(|b| b.found.head.generation);
    let batches: BTreeMap<u64, ScannedBatch> = batches.into_iter().map(|b| (b.found.head.seq, b)).collect();
    let known = batches.values().map(|b| b.found.head.durable).max().unwrap_or(0).max(durable);
    let mut stopped = mark;
    while batches.contains_key(&stopped) {
        stopped += 1;
    }
    Chain { batches, stopped, known }
}

/// Reads a shard's journal without modifying it. `durable` is the sequence number of the last journal write
/// that the manifest knows to be durable. If data is missing, the files are reread in full to salvage
/// everything intact.
pub(crate) fn look(
    disk: &dyn Disk,
    place: &ShardPaths,
    store: u64,
    bulk_files: &[u64],
    range: Range,
    durable: u64,
) -> io::Result<JournalScan> {
    let mark = range.mark;
    let scanned = interpret(survey(disk, place, store, bulk_files, range)?, mark, durable);
    if scanned.damaged() && (range.reach.is_some() || range.mark_at.is_some()) {
        return Ok(interpret(survey(disk, place, store, bulk_files, Range::whole(mark))?, mark, durable));
    }
    Ok(scanned)
}

/// Decides which batches to replay and whether data was lost.
fn interpret(survey: Survey, mark: u64, durable: u64) -> JournalScan {
    let Survey { files: found, batches, mut invalid, unreadable } = survey;
    let highest = batches.iter().map(|b| b.found.head.seq).max().unwrap_or(0).max(durable).max(mark);
    let Chain { batches: chain, stopped, known } = follow(batches, mark, durable);
    let headers_valid = found.iter().all(|file| file.generation.is_some() || file.blank);
    let unreadable = unreadable.into_iter().find(|(file, at)| {
        let place = (found[*file].generation, *at);
        // Journal files and bulk files are written side by side, so only those of one kind are in order.
        let is_alike = |batch: &ScannedBatch| found[batch.file].bulk.is_some() == found[*file].bulk.is_some();
        chain
            .range(..stopped)
            .filter(|(_, batch)| is_alike(batch))
            .all(|(_, batch)| (Some(batch.found.head.generation), batch.end) <= place)
    });
    // An unreadable page counts as data loss. A write that a crash interrupted would still be readable, so
    // the page may have held acknowledged entries.
    let damaged = known >= stopped || !headers_valid || unreadable.is_some();
    let resume_at = highest + 2;
    let mut replay =
        Replay { records: Vec::new(), stopped, resume_at, damaged, files: Vec::new(), end: None };
    let skip = active(InjectedBug::BadRecordSkipped);
    if skip || active(InjectedBug::ChecksumTruncates) {
        replay.damaged = false;
    }
    let beyond = replay.damaged || skip;
    // If data is lost, salvage the intact entries of each corrupt journal write and replay them in its place.
    let lost = invalid.iter_mut().filter(|u| replay.damaged && u.seq >= mark && !chain.contains_key(&u.seq));
    let mut intact: BTreeMap<u64, Vec<Record>> = lost.map(|u| (u.seq, std::mem::take(&mut u.adds))).collect();
    for (seq, batch) in chain.range(mark..).filter(|(seq, _)| **seq < stopped || beyond) {
        while let Some(before) = intact.first_entry().filter(|first| first.key() < seq) {
            replay.records.extend(before.remove());
        }
        match format::decode_records(&batch.records, batch.found.count) {
            Some(records) => replay.records.extend(records),
            None => replay.damaged = true,
        }
    }
    replay.records.extend(intact.into_values().flatten());
    if skip && let Some(last) = chain.keys().last() {
        replay.stopped = stopped.max(last + 1);
    }
    JournalScan { found, chain, invalid, unreadable, replay }
}

impl JournalScan {
    /// Whether the journal has lost data: a durable write is missing or unreadable, or a file header is
    /// corrupt.
    pub(crate) fn damaged(&self) -> bool {
        self.replay.damaged
    }

    /// Logs the incomplete writes at the end of the journal, which replay drops. Corruption of durable
    /// batches is reported as a loss instead.
    pub(crate) fn log_torn_tail(&self) {
        if self.damaged() {
            return;
        }
        for tail in self.invalid.iter().filter(|tail| tail.seq >= self.replay.stopped) {
            let file = self.found.get(tail.file).map(|file| file.path.clone());
            tracing::warn!(
                file = %file.unwrap_or_default().display(),
                offset = tail.at,
                bytes = tail.len,
                batch = tail.seq,
                "dropping an invalid write at the end of the journal. After a crash, this is a torn write \
                 that was never acknowledged; otherwise the disk has corrupted it",
            );
        }
    }

    /// File, offset and sequence number of the journal write at which replay stopped, if it was found
    /// corrupt.
    pub(crate) fn damaged_batch(&self) -> Option<(&Path, u64, u64)> {
        let first = self.invalid.iter().find(|batch| batch.seq == self.replay.stopped)?;
        Some((&self.found.get(first.file)?.path, first.at, first.seq))
    }

    /// File and offset of an unreadable page that may have held the journal write at which replay stopped.
    pub(crate) fn unreadable(&self) -> Option<(&Path, u64)> {
        let (file, at) = self.unreadable?;
        Some((&self.found.get(file)?.path, at))
    }

    /// Whether no journal file with a valid header was found.
    pub(crate) fn is_empty(&self) -> bool {
        self.found.iter().all(|file| file.generation.is_none() || file.bulk.is_some())
    }

    /// Sequence number of the first journal write that is missing.
    pub(crate) fn stopped(&self) -> u64 {
        self.replay.stopped
    }

    /// Whether a file listed in the manifest exists with at least its listed length.
    pub(crate) fn has(&self, row: &JournalRow) -> bool {
        self.found.iter().any(|file| file.generation == Some(row.generation) && file.len >= row.len)
    }

    /// Whether a bulk file exists, has a valid header and is not truncated.
    pub(crate) fn has_bulk_file(&self, id: u64) -> bool {
        self.found.iter().any(|file| file.bulk == Some(id) && file.generation.is_some() && !file.is_truncated)
    }

    /// Opens the files for writing and returns the records to replay.
    pub(crate) fn replay(self, disk: &dyn Disk) -> io::Result<Replay> {
        let Self { found, chain, mut replay, .. } = self;
        // Maps each index in `found` (all scanned files) to the index in `replay.files` (the usable ones).
        let mut numbers = BTreeMap::new();
        for (number, file) in found.iter().enumerate() {
            if let Some(taken) = take_over(disk, file)? {
                numbers.insert(number, replay.files.len());
                let batches = chain.values().filter(|b| b.file == number);
                let last = batches.map(|b| b.found.head.seq).max().unwrap_or(0);
                replay.files.push((taken, last.max(file.highest)));
            }
        }
        let last = replay.stopped.checked_sub(1).and_then(|seq| chain.get(&seq));
        replay.end = last.and_then(|b| Some((*numbers.get(&b.file)?, b.end)));
        Ok(replay)
    }
}

/// Opens an existing journal file for reuse. Returns `None` if it has no valid header: an all-zero file is
/// then removed, and a corrupt one is left alone. A bulk file is synced, but not reused.
fn take_over(disk: &dyn Disk, found: &SurveyedFile) -> io::Result<Option<JournalFile>> {
    let path = &found.path;
    let Some(generation) = found.generation else {
        if found.blank && found.bulk.is_none() {
            disk.remove(path)?;
        }
        return Ok(None);
    };
    // Writes of a killed process may still be in the device's cache. Replayed data must be durable.
    disk.open(path, OpenMode::ReadWrite)?.sync_data()?;
    if found.bulk.is_some() {
        return Ok(None);
    }
    let file = disk.open(path, OpenMode::JournalDirect)?;
    // A journal file is named after its first generation number. If someone renamed the file, use the
    // generation in its header.
    let made = found.name.strip_suffix(".jnl").and_then(|name| u64::from_str_radix(name, 16).ok());
    Ok(Some(JournalFile { generation, made: made.unwrap_or(generation), capacity: found.len, file }))
}

/// Drops journal batches that an earlier replay discarded: those written before that replay, with a sequence
/// number at or after the one where it stopped.
fn drop_discarded_batches(batches: &mut Vec<ScannedBatch>) {
    let stops: Vec<(u64, u64)> = batches
        .iter()
        .filter(|b| format::starts_with_replay_stop(&b.records))
        .filter_map(|b| {
            let seq = b.records.get(1..9)?.try_into().ok().map(u64::from_le_bytes)?;
            Some((b.found.head.generation, seq))
        })
        .collect();
    let void = |b: &ScannedBatch| {
        let head = b.found.head;
        stops.iter().any(|(generation, seq)| head.generation < *generation && head.seq >= *seq)
    };
    batches.retain(|b| !void(b));
}
