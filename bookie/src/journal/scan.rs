//! Reads journal files through a sliding window, without modifying them.
//!
//! Startup time and memory depend on the data to replay, not on the size of the journal. The *mark* is the
//! first batch (journal write) that is not yet flushed to segments.
//! - Sequence numbers ascend within and across files. A file is skipped if a later file starts at or below
//!   the mark, because all its records are in segments. Bulk files are a series of their own, and never skipped.
//! - The file that contains the mark is read from the mark's offset. Records below the mark are not kept.
//! - A scan ends when no batch starts within the *reach* (the size of the largest possible batch). It thus
//!   finds the batch after a corrupt one, but does not read the unwritten rest of the file.
//!
//! An unreadable page is treated as zeros, so that the pages around it are still read. It is also reported,
//! because it may have held a batch.

use super::{PAGE, bulk_path, owner};
use crate::format::journal::{self as format, Found, Record};
use crate::format::segment::{TRAILER, footer_len};
use crate::store::ShardPaths;
use bytes::Bytes;
use geminga_common::disk::{AlignedBuf, Disk, DiskFile, OpenMode, unreadable};
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// Bytes per read of a journal file.
const PIECE: usize = 512 << 10;

/// Entries are not salvaged from a corrupt journal write whose header claims more bytes than this, because
/// that length must be wrong.
const SALVAGED_MAX: usize = 256 << 20;

/// A valid batch (the records of one journal write) and its position.
pub(crate) struct ScannedBatch {
    pub(crate) found: Found,
    /// Index in `Survey::files` of the journal file that holds this batch.
    pub(crate) file: usize,
    /// The encoded records of this journal write; empty if they are already flushed to segments.
    pub(crate) records: Bytes,
    pub(super) end: u64,
}

/// The part of a journal to read.
#[derive(Clone, Copy)]
pub(crate) struct Range {
    /// Sequence number of the first batch that has not been flushed to segments.
    pub(crate) mark: u64,
    /// The journal file (by generation number) and offset at which the first unflushed write was to go, if
    /// known. Everything before it in that file is already flushed.
    pub(crate) mark_at: Option<(u64, u64)>,
    /// Stop reading a journal file if no write starts within this many bytes after the last valid one. `None`
    /// reads to the end.
    pub(crate) reach: Option<u64>,
}

impl Range {
    /// A range that reads every journal file from start to end, without skipping the writes already flushed.
    pub(crate) fn whole(mark: u64) -> Self {
        Self { mark, mark_at: None, reach: None }
    }
}

/// A journal file found on disk.
pub(crate) struct SurveyedFile {
    pub(crate) name: String,
    pub(crate) path: PathBuf,
    /// The segment id of a bulk file.
    pub(crate) bulk: Option<u64>,
    pub(crate) len: u64,
    /// The generation number in the file's header, which changes when the file is reused. `None` if the
    /// header is corrupt or belongs to another journal.
    pub(crate) generation: Option<u64>,
    /// Whether the file holds only zeros, which means that its creation was interrupted.
    pub(crate) blank: bool,
    /// Whether it is a bulk file that has lost its end.
    pub(crate) is_truncated: bool,
    /// Upper bound of the sequence numbers of the journal writes that the scan skipped in this file; 0 if it
    /// skipped none.
    pub(super) highest: u64,
}

/// A journal write (batch) that has a plausible header but fails verification, because it is torn or corrupt.
pub(crate) struct InvalidBatch {
    /// The sequence number in the header of the invalid journal write.
    pub(crate) seq: u64,
    /// Index in `Survey::files` of the journal file that holds the invalid write.
    pub(crate) file: usize,
    /// Byte offset of the invalid write in its journal file.
    pub(crate) at: u64,
    /// The length in bytes that the invalid write's header claims, including padding.
    pub(crate) len: u64,
    /// The entries salvaged from the invalid journal write. Empty if it is already flushed to segments.
    pub(super) adds: Vec<Record>,
}

/// The result of scanning a journal directory: its files, their valid and invalid writes, and unreadable
/// pages.
#[derive(Default)]
pub(crate) struct Survey {
    pub(crate) files: Vec<SurveyedFile>,
    pub(crate) batches: Vec<ScannedBatch>,
    pub(crate) invalid: Vec<InvalidBatch>,
    /// Index in `files` and offset of each unreadable page that may have held a journal write.
    pub(crate) unreadable: Vec<(usize, u64)>,
}

/// Scans all files of a journal, and those of the bulk files with these ids that exist.
pub(crate) fn survey(
    disk: &dyn Disk,
    place: &ShardPaths,
    store: u64,
    bulk_files: &[u64],
    range: Range,
) -> io::Result<Survey> {
    let mark = range.mark;
    let mut survey = Survey::default();
    let mut opened = Vec::new();
    let journals = disk.list(&place.journal_dir)?.into_iter().filter(|name| name.ends_with(".jnl"));
    let journals = journals.map(|name| (place.journal_dir.join(name), None));
    for (path, bulk) in journals.chain(bulk_files.iter().map(|id| (bulk_path(place, *id), Some(*id)))) {
        let mut file = match Window::open(disk, &path) {
            Err(error) if bulk.is_some() && error.kind() == io::ErrorKind::NotFound => continue,
            other => other?,
        };
        let generation = format::decode_header(file.at(0, PAGE)?, owner(place, store));
        let blank = generation.is_none() && file.blank()?;
        let is_truncated = bulk.is_some() && generation.is_some() && is_truncated(disk, &path, &mut file)?;
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        survey.files.push(SurveyedFile {
            name,
            path,
            bulk,
            len: file.len as u64,
            generation,
            blank,
            is_truncated,
            highest: 0,
        });
        let first = match generation.filter(|_| bulk.is_none()) {
            Some(generation) => batch(&mut file, PAGE, store, generation)?.ok().map(|found| found.head.seq),
            None => None,
        };
        opened.push((file, generation, first));
    }
    let firsts: Vec<(u64, u64)> =
        opened.iter().filter_map(|(_, generation, first)| generation.zip(*first)).collect();
    for (number, (file, generation, _)) in opened.iter_mut().enumerate() {
        let Some(generation) = *generation else { continue };
        let next = firsts.iter().filter(|(later, first)| *later > generation && *first <= mark).min();
        match next.filter(|_| survey.files[number].bulk.is_none()) {
            Some((_, first)) => survey.files[number].highest = first.saturating_sub(1),
            None => scan(file, number, generation, store, range, &mut survey)?,
        }
    }
    Ok(survey)
}

/// A bulk file keeps its allocated size until a flush has ended it with a footer.
fn is_truncated(disk: &dyn Disk, path: &std::path::Path, file: &mut Window) -> io::Result<bool> {
    let capacity = file.at(0, PAGE)?.get(format::BULK_CAPACITY).and_then(|it| it.try_into().ok());
    if capacity.is_some_and(|it| file.len as u64 >= u64::from_le_bytes(it)) {
        return Ok(false);
    }
    // The footer ends within a page, and the window shows only whole pages.
    let whole = disk.open(path, OpenMode::Read)?;
    let mut trailer = [0; TRAILER];
    match whole.read_exact_at(&mut trailer, whole.len()?.saturating_sub(TRAILER as u64)) {
        Err(error) if unreadable(&error) => Ok(true),
        read => read.map(|()| footer_len(&trailer).is_none()),
    }
}

fn scan(
    file: &mut Window,
    number: usize,
    generation: u64,
    store: u64,
    range: Range,
    out: &mut Survey,
) -> io::Result<()> {
    let mut at = PAGE;
    if let Some(from) = begins_at(file, generation, range) {
        // Read the file's first batch even when skipping ahead: after a restart, it records where replay
        // stopped.
        if let Ok(first) = batch(file, at, store, generation)? {
            let first = take(file, at, first, number, range.mark)?;
            out.batches.extend(Some(first).filter(|first| !first.records.is_empty()));
        }
        out.files[number].highest = range.mark.saturating_sub(1);
        at = from;
    }
    let reach = range.reach.map_or(usize::MAX, |reach| usize::try_from(reach).unwrap_or(usize::MAX));
    let mut until = at.saturating_add(reach);
    // An unreadable page below this offset may have held acknowledged data; one above it cannot. Writes are
    // acknowledged in order, so none was acknowledged after a readable page on which no write starts.
    let mut may_hold = at + PAGE;
    while at < file.len && at <= until {
        match batch(file, at, store, generation)? {
            Ok(found) => {
                let scanned = take(file, at, found, number, range.mark)?;
                at = scanned.end as usize;
                until = until.max(at.saturating_add(reach));
                may_hold = at + PAGE;
                out.batches.push(scanned);
            }
            Err(claimed) => {
                if at < may_hold && file.bad.contains(&at) {
                    out.unreadable.push((number, at as u64));
                }
                if let Some((seq, len)) = claimed {
                    may_hold = may_hold.max(at.saturating_add(len + PAGE));
                    let known = seq >= range.mark && len <= SALVAGED_MAX;
                    let bytes = if known { Bytes::copy_from_slice(file.at(at, len)?) } else { Bytes::new() };
                    let adds = format::intact_adds(&bytes);
                    out.invalid.push(InvalidBatch {
                        seq,
                        file: number,
                        at: at as u64,
                        len: len as u64,
                        adds,
                    });
                }
                at += PAGE;
            }
        }
    }
    Ok(())
}

/// Returns the offset at which replay starts, if it is known and in this file, after the first batch.
fn begins_at(file: &Window, generation: u64, range: Range) -> Option<usize> {
    let (of, at) = range.mark_at?;
    let at = usize::try_from(at).ok()?;
    (of == generation && at > PAGE && at <= file.len && at.is_multiple_of(PAGE)).then_some(at)
}

/// Reads the valid journal write at offset `at`, keeping its records only if replay needs them.
fn take(file: &mut Window, at: usize, found: Found, number: usize, mark: u64) -> io::Result<ScannedBatch> {
    let total = format::batch_len(found.records_len);
    let records = &file.at(at, total)?[format::BATCH_HEADER..][..found.records_len];
    let kept = found.head.seq >= mark || format::starts_with_replay_stop(records);
    let records = if kept { Bytes::copy_from_slice(records) } else { Bytes::new() };
    Ok(ScannedBatch { found, file: number, records, end: (at + total) as u64 })
}

/// Returns the journal write (batch) at offset `at` if it is valid. Otherwise the inner `Err` holds the
/// sequence number and length from its header, if it has one.
fn batch(
    file: &mut Window,
    at: usize,
    store: u64,
    generation: u64,
) -> io::Result<Result<Found, Option<(u64, usize)>>> {
    let claimed = format::claimed(file.at(at, PAGE)?, generation);
    let Some((_, total)) = claimed else { return Ok(Err(None)) };
    Ok(format::decode_batch(file.at(at, total)?, store, generation).ok_or(claimed))
}

/// A sliding read buffer over a journal file. It is as large as the requested range, and at least [`PIECE`]
/// bytes.
struct Window {
    file: Arc<dyn DiskFile>,
    /// File length in bytes, rounded down to whole pages.
    len: usize,
    buf: AlignedBuf,
    start: usize,
    filled: usize,
    /// Byte offsets of the pages of this journal file that could not be read.
    bad: BTreeSet<usize>,
}

impl Window {
    fn open(disk: &dyn Disk, path: &std::path::Path) -> io::Result<Self> {
        let file = disk.open(path, OpenMode::ReadDirect)?;
        let len = file.len()? as usize / PAGE * PAGE;
        Ok(Self { file, len, buf: AlignedBuf::zeroed(0), start: 0, filled: 0, bad: BTreeSet::new() })
    }

    /// Returns `wanted` bytes from the page-aligned offset `at`, or fewer at the end of the file.
    fn at(&mut self, at: usize, wanted: usize) -> io::Result<&[u8]> {
        let wanted = wanted.min(self.len.saturating_sub(at));
        if at < self.start || at + wanted > self.start + self.filled {
            let filled = wanted.max(PIECE).min(self.len.saturating_sub(at));
            if self.buf.len() < filled {
                self.buf = AlignedBuf::zeroed(filled);
            }
            for (number, piece) in self.buf.as_mut_slice()[..filled].chunks_mut(PIECE).enumerate() {
                read(&*self.file, piece, at + number * PIECE, &mut self.bad)?;
            }
            self.start = at;
            self.filled = filled;
        }
        Ok(&self.buf.as_slice()[at - self.start..][..wanted])
    }

    /// Whether the file is all zeros. A file with an unreadable page is not blank.
    fn blank(&mut self) -> io::Result<bool> {
        for at in (0..self.len).step_by(PIECE) {
            if self.at(at, PIECE)?.iter().any(|byte| *byte != 0) {
                return Ok(false);
            }
        }
        Ok(self.bad.is_empty())
    }
}

/// Fills `piece` from offset `at` of a journal file. After a media error, retries page by page and adds the
/// offsets of unreadable pages to `bad`.
fn read(file: &dyn DiskFile, piece: &mut [u8], at: usize, bad: &mut BTreeSet<usize>) -> io::Result<()> {
    match file.read_exact_at(piece, at as u64) {
        Err(error) if unreadable(&error) => {}
        other => return other,
    }
    for (at, page) in (at..).step_by(PAGE).zip(piece.chunks_mut(PAGE)) {
        match file.read_exact_at(page, at as u64) {
            Err(error) if unreadable(&error) => {
                // Zero the unreadable page, because the failed read may have filled part of it.
                page.fill(0);
                bad.insert(at);
            }
            other => other?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::journal::{BatchHead, Record};
    use geminga_common::disk::sim::SimDisk;
    use geminga_common::ids::LedgerId;

    const STORE: u64 = 0x5107;

    fn place() -> ShardPaths {
        ShardPaths {
            data_dir: "/d".into(),
            journal_dir: "/d/journal".into(),
            shard: 0,
            map: crate::shard_map::ShardMap::new(1),
        }
    }

    /// Builds journal files on a simulated disk, with one write per pair of sequence number and optional stop
    /// position. A write holds a `ReplayStopped` record if it has a stop position, and otherwise a delete
    /// record.
    fn journal(files: &[&[(u64, Option<u64>)]]) -> SimDisk {
        let disk = SimDisk::new();
        disk.create_dir_all(&place().journal_dir).expect("directory");
        for (number, batches) in files.iter().enumerate() {
            let generation = number as u64 + 1;
            let mut bytes = AlignedBuf::zeroed(PAGE * 64);
            bytes.as_mut_slice()[..36]
                .copy_from_slice(&format::encode_header(owner(&place(), STORE), generation));
            let mut at = PAGE;
            for (seq, stopped) in *batches {
                let record = match stopped {
                    Some(seq) => Record::ReplayStopped { seq: *seq },
                    None => Record::Delete { ledger: LedgerId(*seq) },
                };
                let head = BatchHead { generation, seq: *seq, durable: 0 };
                let out = &mut bytes.as_mut_slice()[at..];
                at += format::encode_batch(out, STORE, head, std::slice::from_ref(&record), record.len());
            }
            let path = place().journal_dir.join(format!("{generation:016x}.jnl"));
            let file = disk.open(&path, OpenMode::CreateNew).expect("file");
            file.write_all_at(bytes.as_slice(), 0).expect("write");
        }
        disk
    }

    /// Scans the journal. Returns each valid write's sequence number with whether its records were kept, and
    /// for each file the upper bound of the sequence numbers that were skipped.
    fn found(disk: &SimDisk, mark: u64) -> (Vec<(u64, bool)>, Vec<u64>) {
        found_in(disk, Range::whole(mark))
    }

    fn found_in(disk: &SimDisk, range: Range) -> (Vec<(u64, bool)>, Vec<u64>) {
        let survey = survey(disk, &place(), STORE, &[], range).expect("survey");
        let batches = survey.batches.iter().map(|b| (b.found.head.seq, !b.records.is_empty())).collect();
        (batches, survey.files.iter().map(|file| file.highest).collect())
    }

    #[test]
    fn a_file_whose_successor_begins_at_or_below_the_mark_is_not_read() {
        let disk = journal(&[&[(1, None), (2, None)], &[(3, None), (4, None)], &[(5, None)]]);
        assert_eq!(found(&disk, 0).0, [(1, true), (2, true), (3, true), (4, true), (5, true)]);
        assert_eq!(
            found(&disk, 2).0,
            [(1, false), (2, true), (3, true), (4, true), (5, true)],
            "2 is wanted"
        );
        assert_eq!(found(&disk, 3), (vec![(3, true), (4, true), (5, true)], vec![2, 0, 0]));
        assert_eq!(found(&disk, 9), (vec![(5, false)], vec![2, 4, 0]), "the last is read whatever the mark");
    }

    #[test]
    fn a_successor_without_a_valid_batch_does_not_allow_skipping() {
        let disk = journal(&[&[(1, None), (2, None)], &[(3, None)], &[]]);
        assert_eq!(found(&disk, 9), (vec![(3, false)], vec![2, 0, 0]));
        disk.flip(&place().journal_dir.join("0000000000000002.jnl"), PAGE as u64 + 30, 1);
        assert_eq!(found(&disk, 9), (vec![(1, false), (2, false)], vec![0, 0, 0]));
    }

    #[test]
    fn a_corrupt_batch_is_reported() {
        let disk = journal(&[&[(1, None), (2, None)]]);
        let told = || {
            let survey = survey(&disk, &place(), STORE, &[], Range::whole(0)).expect("survey");
            survey.invalid.iter().map(|u| (u.seq, u.file, u.at, u.len)).collect::<Vec<_>>()
        };
        assert_eq!(told(), []);
        disk.flip(&place().journal_dir.join("0000000000000001.jnl"), 2 * PAGE as u64 + 44, 1);
        assert_eq!(told(), [(2, 0, 2 * PAGE as u64, PAGE as u64)]);
    }

    /// Corrupts the magic of the batch at `page` in the first file.
    fn spoil(disk: &SimDisk, page: usize) {
        disk.flip(&place().journal_dir.join("0000000000000001.jnl"), (page * PAGE) as u64, 1);
    }

    #[test]
    fn an_unreadable_page_is_reported_and_the_rest_is_read() {
        let disk = journal(&[&[(1, None), (2, None), (3, None)], &[(4, None)]]);
        let look = || super::super::look(&disk, &place(), STORE, &[], Range::whole(1), 0).expect("look");
        assert!(!look().damaged());
        let path = |generation| place().journal_dir.join(format!("{generation:016x}.jnl"));
        disk.make_unreadable(&path(1), 9 * PAGE as u64);
        assert!(!look().damaged(), "later batches are in the next file");
        disk.make_unreadable(&path(2), 3 * PAGE as u64);
        assert!(!look().damaged(), "nothing was written there");
        disk.make_unreadable(&path(1), 2 * PAGE as u64);
        assert_eq!(look().chain.keys().copied().collect::<Vec<_>>(), [1, 3, 4]);
        assert_eq!(look().unreadable(), Some((&*path(1), 2 * PAGE as u64)));
        assert!(look().damaged());
    }

    #[test]
    fn a_file_is_read_as_far_as_a_damaged_batch_may_reach() {
        let disk = journal(&[&[(1, None), (2, None), (3, None), (4, None), (5, None)]]);
        let reach = Range { mark: 0, mark_at: None, reach: Some(PAGE as u64) };
        let all = vec![(1, true), (2, true), (3, true), (4, true), (5, true)];
        assert_eq!(found_in(&disk, reach).0, all);
        spoil(&disk, 3);
        assert_eq!(found_in(&disk, reach).0, [(1, true), (2, true), (4, true), (5, true)], "one in a row");
        spoil(&disk, 4);
        assert_eq!(found_in(&disk, reach).0, [(1, true), (2, true)], "two in a row are longer");
        assert_eq!(found(&disk, 0).0, [(1, true), (2, true), (5, true)]);
    }

    #[test]
    fn a_corrupt_journal_is_read_in_full() {
        let disk = journal(&[&[(1, None), (2, None), (3, None), (4, None), (5, None)]]);
        let range = Range { mark: 2, mark_at: Some((1, 2 * PAGE as u64)), reach: Some(PAGE as u64) };
        let look = |durable| super::super::look(&disk, &place(), STORE, &[], range, durable).expect("look");
        let found = |scanned: &super::super::JournalScan| scanned.chain.keys().copied().collect::<Vec<_>>();
        assert_eq!((found(&look(0)), look(0).damaged()), (vec![2, 3, 4, 5], false));
        spoil(&disk, 3);
        spoil(&disk, 4);
        assert_eq!(
            (found(&look(2)), look(2).damaged()),
            (vec![2], false),
            "no evidence of later durable batches"
        );
        assert_eq!(
            (found(&look(5)), look(5).damaged()),
            (vec![1, 2, 5], true),
            "the manifest has the evidence"
        );
    }

    #[test]
    fn batches_before_the_mark_are_skipped() {
        let disk = journal(&[&[(1, None)], &[(2, Some(2)), (3, None), (4, None), (5, None)]]);
        let at = |generation, page: usize| Range {
            mark: 4,
            mark_at: Some((generation, (page * PAGE) as u64)),
            reach: None,
        };
        let (batches, highest) = found_in(&disk, at(2, 3));
        assert_eq!(batches, [(2, true), (4, true), (5, true)], "where a replay stopped is kept");
        assert_eq!(highest, [1, 3]);
        let (batches, highest) = found_in(&disk, at(2, 5));
        assert_eq!((batches, highest), (vec![(2, true)], vec![1, 3]), "the mark is the end");
        for elsewhere in [at(3, 3), at(2, 1), at(2, 1 << 20), Range { mark_at: Some((2, 5)), ..at(2, 3) }] {
            assert_eq!(found_in(&disk, elsewhere).0, [(2, true), (3, false), (4, true), (5, true)]);
        }
    }

    #[test]
    fn where_a_replay_stopped_is_kept_below_the_mark() {
        let disk = journal(&[&[(1, None), (2, Some(1)), (3, None)]]);
        assert_eq!(found(&disk, 3).0, [(1, false), (2, true), (3, true)]);
    }
}
