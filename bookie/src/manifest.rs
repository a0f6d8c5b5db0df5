//! The manifest: the list of segments, the state of each ledger, and the journal batch (write) at which
//! replay starts (the *mark*). It is one redb database, and every change is one transaction.
//!
//! | Table | Key | Value |
//! |---|---|---|
//! | `store` | name | u64; see below |
//! | `segments` | segment id | file length, footer length, lowest and highest ledger, live bytes, flags |
//! | `forgotten` | segment id | none; the segment is deleted, but its file may still exist |
//! | `bad` | segment id, offset | length of a corrupt block |
//! | `let_go` | segment id, offset | length of a corrupt block whose loss was accepted |
//! | `ledgers` | ledger id | ledger state; see `format::row` |
//! | `journal` | generation | generation in the file name, file length; for files that replay may need |
//! | `bulk` | segment id | none; a bulk file that is not yet a segment, and that replay may need |
//!
//! The fields of a segment row are u64. Flags: 1 hole punching is due, 2 small runs. Format version 1 has
//! only the first four fields.
//!
//! | Key in `store` | Meaning |
//! |---|---|
//! | `mark` | first batch to replay |
//! | `mark_file`, `mark_offset` | file generation (0: unknown) and offset where batch `mark` was due |
//! | `durable` | last batch known to be durable |
//! | `reach` | size of the largest batch that the listed journal files can hold (0: unknown) |
//! | `files` | boot count for which the `journal` table is valid |
//! | `boot` | boot count at the last flush |
//! | `segment` | next segment id |
//! | `uncommitted` | unlisted segments from this id on are unfinished output (0: same as `segment`) |
//! | `wm` | dead-id watermark + 1 |
//! | `scrub` | segment at which the scrubber resumes |
//! | `scrub_end` | first segment that the current scrub pass leaves to the next |
//! | `scrub_begun`, `scrub_ended` | when the latest scrub pass began, and when one last ended, in ms since 1970 (0: never) |
//! | `losses` | number of accepted losses that `LOSSES` must hold |
//! | `commits` | transaction count; shows whether a transaction that reported an error was committed |
//!
//! If an earlier version left out the mark's position or the reach, startup only reads more of the journal.

use crate::format::Fields;
use crate::format::ledger_state::LedgerRow;
use crate::injected_bugs::{InjectedBug, active};
use crate::segments::SegmentRow;
use crate::shard::FlushPlan;
use geminga_common::disk::{Disk, RedbFile, WriteTracker};
use geminga_common::ids::{LedgerId, Term};
use redb::{
    Database, ReadableDatabase as _, ReadableTable as _, StorageBackend, TableDefinition, WriteTransaction,
};
use std::cell::Cell;
use std::io;
use std::path::Path;

const STORE: TableDefinition<'_, &str, u64> = TableDefinition::new("store");
const SEGMENTS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("segments");
const FORGOTTEN: TableDefinition<'_, u64, ()> = TableDefinition::new("forgotten");
const BAD: TableDefinition<'_, (u64, u64), u64> = TableDefinition::new("bad");
const DROPPED: TableDefinition<'_, (u64, u64), u64> = TableDefinition::new("let_go");
const LEDGERS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("ledgers");
const JOURNAL: TableDefinition<'_, u64, (u64, u64)> = TableDefinition::new("journal");
const BULK: TableDefinition<'_, u64, ()> = TableDefinition::new("bulk");

/// A counter read from the manifest is corrupt if it is at or above this limit. The limit also rules out
/// overflow.
const WORD_LIMIT: u64 = 1 << 62;

pub(crate) struct Manifest {
    database: Database,
    history: History,
}

/// The state needed to reopen a manifest after a failed transaction.
#[derive(Clone, Default)]
pub(crate) struct History {
    /// Byte ranges of the file that may be in the page cache but not on the disk.
    doubts: WriteTracker,
    /// Number of committed transactions.
    commits: Cell<u64>,
}

/// Segment id allocation state.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct SegmentNumbers {
    /// The next segment id that has not been allocated.
    pub(crate) next: u64,
    /// The lowest segment id whose file may still be unfinished. Startup removes unlisted files from this id
    /// on.
    pub(crate) uncommitted: u64,
}

/// How far the scrubber is. Times are in ms since 1970, and 0 means never.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct ScrubProgress {
    /// The segment that is verified next.
    pub(crate) segment: u64,
    /// The first segment id that the current pass leaves to the next one; 0 between passes.
    pub(crate) end: u64,
    /// When the latest pass began.
    pub(crate) begun_ms: u64,
    /// When a pass last ended.
    pub(crate) ended_ms: u64,
}

#[derive(Default)]
pub(crate) struct Content {
    pub(crate) mark: u64,
    pub(crate) durable: u64,
    /// The journal file (by generation number) and offset at which replay starts, if known.
    pub(crate) mark_at: Option<(u64, u64)>,
    /// Upper bound on the size of one write in the journal files, in bytes.
    pub(crate) reach: Option<u64>,
    pub(crate) segment_ids: SegmentNumbers,
    pub(crate) boot: u64,
    pub(crate) dead_below: Option<LedgerId>,
    pub(crate) scrub: ScrubProgress,
    pub(crate) segments: Vec<SegmentRow>,
    pub(crate) forgotten: Vec<u64>,
    pub(crate) bad: Vec<BadBlock>,
    /// Corrupt segment blocks whose loss an operator has accepted.
    pub(crate) dropped: Vec<BadBlock>,
    pub(crate) ledgers: Vec<(LedgerId, LedgerRow)>,
    /// The boot count (number of starts of the store) during which the journal files in `journal` were
    /// listed. The list is valid only for that start.
    pub(crate) files_of: u64,
    pub(crate) journal: Vec<JournalRow>,
    /// The ids of the bulk files that are not yet segments.
    pub(crate) bulk_files: Vec<u64>,
    /// Number of data losses that an operator has accepted. The `LOSSES` file must list at least as many.
    pub(crate) losses: u64,
    /// Number of committed manifest transactions, excluding those of versions that did not count them.
    pub(crate) commits: u64,
}

/// The manifest's row for a journal file that replay may need. If the file is missing, data may be lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct JournalRow {
    pub(crate) generation: u64,
    /// The file's name: the generation number that it had at creation. Reuse changes only `generation`.
    pub(crate) made: u64,
    pub(crate) len: u64,
}

/// The location of a corrupt block in a segment file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct BadBlock {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
    pub(crate) len: u64,
}

/// The updates of one manifest transaction, for anything other than a flush of the write cache.
#[derive(Default)]
pub(crate) struct Change {
    /// Segment rows to insert or update.
    pub(crate) put: Vec<SegmentRow>,
    /// Segments to delete. Their files may be removed after the commit.
    pub(crate) forget: Vec<u64>,
    /// Deleted segments whose `.seg` files no longer exist.
    pub(crate) removed: Vec<u64>,
    /// Ledgers whose rows are to be removed from the manifest.
    pub(crate) ledgers: Vec<LedgerId>,
    /// A ledger whose tombstone is replaced by this row.
    pub(crate) readmitted: Option<(LedgerId, LedgerRow)>,
    pub(crate) bad: Vec<BadBlock>,
    /// Corrupt blocks whose loss is accepted. They move out of the `bad` table.
    pub(crate) dropped: Vec<BadBlock>,
    pub(crate) segment_ids: SegmentNumbers,
    pub(crate) scrub: Option<ScrubProgress>,
    /// Journal files to add to the manifest's list, before they are first written.
    pub(crate) journal: Vec<JournalRow>,
    /// Bulk files to list, before they are first written.
    pub(crate) bulk_files: Vec<u64>,
    /// If set, `journal` replaces the manifest's whole list of journal files instead of adding to it. The
    /// value is the boot count (number of starts of the store) for which the new list is valid.
    pub(crate) files_of: Option<u64>,
    /// Ids of segments whose files are missing or damaged. Their rows are removed; any remains of the files
    /// are kept.
    pub(crate) lost: Vec<u64>,
    /// If set, the new total of data losses that an operator has accepted.
    pub(crate) losses: Option<u64>,
    /// Set at startup: an upper bound on the size of one write in the journal files, in bytes, or 0 if
    /// unknown.
    pub(crate) reach: Option<u64>,
}

/// Why the manifest did not open.
#[derive(Debug)]
pub(crate) enum ManifestError {
    Io(io::Error),
    Corrupt,
}

pub(crate) fn io_error(error: impl Into<redb::Error>) -> io::Error {
    match error.into() {
        redb::Error::Io(error) => error,
        other => io::Error::other(other),
    }
}

fn open_error(error: impl Into<redb::Error>) -> ManifestError {
    match error.into() {
        // A truncated file counts as corrupt.
        redb::Error::Io(error)
            if !matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) =>
        {
            ManifestError::Io(error)
        }
        _ => ManifestError::Corrupt,
    }
}

impl Manifest {
    pub(crate) fn open(disk: &dyn Disk, path: &Path) -> Result<(Self, Content), ManifestError> {
        Self::on(RedbFile::open(disk, path).map_err(ManifestError::Io)?)
    }

    /// Reopens the closed manifest after a failed transaction, making its visible content durable. Also
    /// returns whether that transaction was committed.
    pub(crate) fn reopen(
        disk: &dyn Disk,
        path: &Path,
        history: &History,
    ) -> Result<(Self, bool), ManifestError> {
        let file = RedbFile::reopen(disk, path, &history.doubts).map_err(ManifestError::Io)?;
        let (manifest, content) = Self::on(file)?;
        Ok((manifest, content.commits > history.commits.get()))
    }

    fn on(file: RedbFile) -> Result<(Self, Content), ManifestError> {
        let doubts = file.tracker();
        let (mut manifest, content) = Self::over(file).map_err(|error| match error {
            // Treat an unreadable page like a corrupt one.
            ManifestError::Io(_) if doubts.unreadable() => ManifestError::Corrupt,
            other => other,
        })?;
        manifest.history.doubts = doubts;
        Ok((manifest, content))
    }

    /// Opens a manifest on any backend: a file, or a copy in memory.
    pub(crate) fn over(backend: impl StorageBackend) -> Result<(Self, Content), ManifestError> {
        // Without the integrity check, redb trusts every page of a cleanly closed file and panics on a
        // corrupt one. Verifying all pages once turns that panic into an error.
        let database = Database::builder()
            .set_cache_size(4 << 20)
            .set_check_integrity_on_open(true)
            .create_with_backend(backend)
            .map_err(open_error)?;
        let content = Self::read(&database).map_err(open_error)?.ok_or(ManifestError::Corrupt)?;
        let history = History { commits: Cell::new(content.commits), ..History::default() };
        Ok((Self { database, history }, content))
    }

    pub(crate) fn history(&self) -> History {
        self.history.clone()
    }

    fn read(database: &Database) -> Result<Option<Content>, redb::Error> {
        let txn = database.begin_read()?;
        let store = match txn.open_table(STORE) {
            Err(redb::TableError::TableDoesNotExist(_)) => {
                return Ok(Some(Content { mark: 1, ..Content::default() }));
            }
            other => other?,
        };
        let word = |key| store.get(key).map(|v| v.map_or(0, |v| v.value()));
        let mut content = Content {
            mark: word("mark")?.max(1),
            durable: word("durable")?,
            mark_at: Some((word("mark_file")?, word("mark_offset")?)).filter(|(file, _)| *file > 0),
            reach: Some(word("reach")?).filter(|reach| *reach > 0),
            segment_ids: SegmentNumbers { next: word("segment")?, uncommitted: word("uncommitted")? },
            boot: word("boot")?,
            dead_below: word("wm")?.checked_sub(1).map(LedgerId),
            scrub: ScrubProgress {
                segment: word("scrub")?,
                end: word("scrub_end")?,
                begun_ms: word("scrub_begun")?,
                ended_ms: word("scrub_ended")?,
            },
            files_of: word("files")?,
            losses: word("losses")?,
            commits: word("commits")?,
            ..Content::default()
        };
        let counters = [content.mark, content.durable, content.segment_ids.next, content.commits];
        if counters.iter().any(|word| *word >= WORD_LIMIT) {
            return Ok(None);
        }
        for item in txn.open_table(SEGMENTS)?.iter()? {
            let (id, row) = item?;
            let Some(row) = decode_segment(id.value(), row.value()) else { return Ok(None) };
            content.segments.push(row);
        }
        for item in txn.open_table(LEDGERS)?.iter()? {
            let (id, row) = item?;
            let Some(row) = LedgerRow::decode(row.value()) else { return Ok(None) };
            content.ledgers.push((LedgerId(id.value()), row));
        }
        content.journal = match txn.open_table(JOURNAL) {
            // A manifest written by an earlier version has no `journal` table.
            Err(redb::TableError::TableDoesNotExist(_)) => Vec::new(),
            table => journal_files(&table?)?,
        };
        content.bulk_files = bulk_files(&txn)?;
        match txn.open_table(FORGOTTEN) {
            // A manifest of format version 1 has neither the `forgotten` nor the `bad` table.
            Err(redb::TableError::TableDoesNotExist(_)) => return Ok(Some(content)),
            table => {
                for item in table?.iter()? {
                    content.forgotten.push(item?.0.value());
                }
            }
        }
        let blocks = |table: redb::ReadOnlyTable<(u64, u64), u64>| -> Result<Vec<BadBlock>, redb::Error> {
            let block = |item: Result<_, redb::StorageError>| {
                let (key, len): (redb::AccessGuard<'_, (u64, u64)>, redb::AccessGuard<'_, u64>) = item?;
                let (segment, offset) = key.value();
                Ok(BadBlock { segment, offset, len: len.value() })
            };
            table.iter()?.map(block).collect()
        };
        content.bad = blocks(txn.open_table(BAD)?)?;
        content.dropped = match txn.open_table(DROPPED) {
            // A manifest written by an earlier version has no table of blocks whose loss was accepted.
            Err(redb::TableError::TableDoesNotExist(_)) => Vec::new(),
            table => blocks(table?)?,
        };
        Ok(Some(content))
    }

    /// Commits a flush of the write cache: its new segments, the ledger states, and the position at which
    /// journal replay now starts. Idempotent.
    pub(crate) fn commit(
        &self,
        plan: &FlushPlan,
        rows: &[SegmentRow],
        segment_ids: SegmentNumbers,
        boot: u64,
    ) -> io::Result<()> {
        self.write(|txn| {
            let mut store = txn.open_table(STORE)?;
            store.insert("mark", plan.mark)?;
            store.insert("durable", plan.durable)?;
            let (file, offset) = plan.mark_at.unwrap_or_default();
            store.insert("mark_file", file)?;
            store.insert("mark_offset", offset)?;
            store.insert("boot", boot)?;
            store.insert("wm", plan.dead_below.map_or(0, |to| to.0 + 1))?;
            drop(store);
            let mut ledgers = txn.open_table(LEDGERS)?;
            for (id, row, _) in &plan.ledgers {
                let mut row = row.clone();
                if active(InjectedBug::FenceLost) {
                    row.term = Term(0);
                }
                ledgers.insert(id.0, row.encode().as_slice())?;
            }
            drop(ledgers);
            let mut journal = txn.open_table(JOURNAL)?;
            for generation in &plan.spent {
                journal.remove(generation)?;
            }
            drop(journal);
            for file in &plan.bulk_files {
                txn.open_table(BULK)?.remove(file.id)?;
            }
            let put = rows.to_vec();
            let forget = plan.spent_bulk_files(rows);
            apply(txn, &Change { put, forget, segment_ids, ..Change::default() })
        })
    }

    /// Applies `change` to the manifest in one durable transaction. Idempotent.
    pub(crate) fn change(&self, change: &Change) -> io::Result<()> {
        self.write(|txn| apply(txn, change))
    }

    fn write(&self, body: impl FnOnce(&WriteTransaction) -> Result<(), redb::Error>) -> io::Result<()> {
        let commits = self.history.commits.get() + 1;
        let run = || -> Result<(), redb::Error> {
            let txn = self.database.begin_write()?;
            body(&txn)?;
            txn.open_table(STORE)?.insert("commits", commits)?;
            txn.commit()?;
            Ok(())
        };
        run().map_err(io_error)?;
        self.history.commits.set(commits);
        Ok(())
    }
}

fn bulk_files(txn: &redb::ReadTransaction) -> Result<Vec<u64>, redb::Error> {
    match txn.open_table(BULK) {
        Err(redb::TableError::TableDoesNotExist(_)) => Ok(Vec::new()),
        table => table?.iter()?.map(|item| Ok(item?.0.value())).collect(),
    }
}

fn journal_files(
    table: &redb::ReadOnlyTable<u64, (u64, u64)>,
) -> Result<Vec<JournalRow>, redb::StorageError> {
    let row = |item: Result<_, redb::StorageError>| {
        let (generation, file): (redb::AccessGuard<'_, u64>, redb::AccessGuard<'_, (u64, u64)>) = item?;
        let (made, len) = file.value();
        Ok(JournalRow { generation: generation.value(), made, len })
    };
    table.iter()?.map(row).collect()
}

fn apply(txn: &WriteTransaction, change: &Change) -> Result<(), redb::Error> {
    let mut store = txn.open_table(STORE)?;
    // Never lower the stored segment id counters: a flush and a merge allocate ids concurrently and may
    // commit in either order.
    for (key, number) in
        [("segment", change.segment_ids.next), ("uncommitted", change.segment_ids.uncommitted)]
    {
        let known = store.get(key)?.map_or(0, |word| word.value());
        store.insert(key, known.max(number))?;
    }
    if let Some(scrub) = change.scrub {
        store.insert("scrub", scrub.segment)?;
        store.insert("scrub_end", scrub.end)?;
        store.insert("scrub_begun", scrub.begun_ms)?;
        store.insert("scrub_ended", scrub.ended_ms)?;
    }
    if let Some(losses) = change.losses {
        store.insert("losses", losses)?;
    }
    if let Some(reach) = change.reach {
        store.insert("reach", reach)?;
    }
    if let Some(start) = change.files_of {
        store.insert("files", start)?;
        txn.delete_table(JOURNAL)?;
    }
    let mut journal = txn.open_table(JOURNAL)?;
    for file in &change.journal {
        journal.insert(file.generation, (file.made, file.len))?;
    }
    for id in &change.bulk_files {
        txn.open_table(BULK)?.insert(id, ())?;
    }
    let mut segments = txn.open_table(SEGMENTS)?;
    let mut forgotten = txn.open_table(FORGOTTEN)?;
    let mut bad = txn.open_table(BAD)?;
    let mut dropped = txn.open_table(DROPPED)?;
    for row in &change.put {
        segments.insert(row.id, encode_segment(row).as_slice())?;
    }
    for block in &change.bad {
        bad.insert((block.segment, block.offset), block.len)?;
    }
    for block in &change.dropped {
        bad.remove((block.segment, block.offset))?;
        dropped.insert((block.segment, block.offset), block.len)?;
    }
    for id in &change.forget {
        segments.remove(id)?;
        forgotten.insert(id, ())?;
    }
    for id in &change.lost {
        segments.remove(id)?;
    }
    for id in change.forget.iter().chain(&change.lost) {
        bad.retain_in((*id, 0)..(*id + 1, 0), |_, _| false)?;
        dropped.retain_in((*id, 0)..(*id + 1, 0), |_, _| false)?;
    }
    for id in &change.removed {
        forgotten.remove(id)?;
    }
    let mut ledgers = txn.open_table(LEDGERS)?;
    if let Some((id, row)) = &change.readmitted {
        ledgers.insert(id.0, row.encode().as_slice())?;
    }
    for id in &change.ledgers {
        ledgers.remove(id.0)?;
    }
    Ok(())
}

pub(crate) fn encode_segment(row: &SegmentRow) -> Vec<u8> {
    let flags = u64::from(row.punch_due) | u64::from(row.small) << 1;
    let low = row.ledgers.start().0;
    let high = row.ledgers.end().0;
    [row.len, row.footer, low, high, row.live, flags].iter().flat_map(|w| w.to_le_bytes()).collect()
}

pub(crate) fn decode_segment(id: u64, bytes: &[u8]) -> Option<SegmentRow> {
    let mut f = Fields(bytes);
    let len = f.u64()?;
    let footer = f.u64()?;
    let low = f.u64()?;
    let high = f.u64()?;
    let (live, flags) = if f.0.is_empty() { (len.checked_sub(footer)?, 0) } else { (f.u64()?, f.u64()?) };
    f.end()?;
    let ledgers = LedgerId(low)..=LedgerId(high);
    let row = SegmentRow { id, len, footer, ledgers, live, punch_due: flags & 1 != 0, small: flags & 2 != 0 };
    (flags <= 3).then_some(row)
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::disk::OpenMode;
    use geminga_common::disk::sim::SimDisk;
    use geminga_common::ids::Term;

    /// Corrupts each written sector of a cleanly closed manifest in turn. Opening must report corruption or
    /// return the stored content, and must not panic.
    #[test]
    fn a_corrupt_sector_is_reported_without_a_panic() {
        let path = Path::new("/manifest.redb");
        let disk = SimDisk::new();
        disk.create_dir_all(Path::new("/")).unwrap();
        let ledgers: Vec<_> = (0..200)
            .map(|n| (LedgerId(n), LedgerRow { term: Term(n), ..LedgerRow::default() }, None))
            .collect();
        let rows: Vec<_> = ledgers.iter().map(|(id, row, _)| (*id, row.clone())).collect();
        let (manifest, _) = Manifest::open(&disk, path).unwrap();
        manifest
            .commit(
                &FlushPlan {
                    mark: 5,
                    mark_at: Some((1 << 32, 8192)),
                    durable: 4,
                    dead_below: None,
                    ledgers,
                    ..FlushPlan::default()
                },
                &[],
                SegmentNumbers::default(),
                1,
            )
            .unwrap();
        drop(manifest);
        let bytes = disk.bytes(path).unwrap();
        let mut refused = 0;
        for (number, sector) in bytes.chunks(512).enumerate().filter(|(_, s)| s.iter().any(|b| *b != 0)) {
            for pattern in [vec![0xA5; sector.len()], vec![0; sector.len()], vec![0xFF; 16]] {
                let damaged = disk.fork();
                let file = damaged.open(path, OpenMode::ReadWrite).unwrap();
                file.write_all_at(&pattern, (number * 512) as u64).unwrap();
                match Manifest::open(&damaged, path) {
                    Ok((_, content)) => {
                        assert_eq!((content.mark, content.ledgers), (5, rows.clone()));
                        assert_eq!(content.mark_at, Some((1 << 32, 8192)));
                    }
                    Err(ManifestError::Corrupt) => refused += 1,
                    Err(ManifestError::Io(error)) => panic!("unexpected I/O error: {error}"),
                }
            }
        }
        assert!(refused > 20, "only {refused} were noticed");
    }
}
