//! Writes a segment file: entries in (ledger, entry id) order, block by block, then the footer.

use super::{SegmentRow, path};
use crate::Config;
use crate::format::segment::{Block, Footer, OpenBlock, Run};
use crate::injected_bugs::{InjectedBug, active};
use crate::shard::{FlushPlan, cost};
use geminga_bookie_client::entry::Entry;
use geminga_common::disk::{DirectAppend, Disk};
use geminga_common::ids::{EntryId, LedgerId};
use std::io;
use std::path::Path;

/// Bytes per background write beside a lightly loaded journal, whose writes wait for it.
pub(crate) const CHUNK_MIN: usize = 128 << 10;
/// Bytes per background write at full speed. With the block that completes it, it fits into a huge page.
pub(crate) const CHUNK_MAX: usize = 1536 << 10;

/// Called with the size of each written chunk. May sleep to throttle the writer, and returns the size of the
/// next chunk.
pub(crate) type Pause<'a> = &'a dyn Fn(usize) -> usize;

/// The [`Pause`] of a write that no journal write waits for.
pub(crate) const FULL_SPEED: Pause<'static> = &|_| CHUNK_MAX;

/// Writes one segment file. No file is created if there are no entries.
pub(crate) struct Writer<'a> {
    config: &'a Config,
    id: u64,
    small: bool,
    pause: Pause<'a>,
    chunk: usize,
    file: DirectAppend<'a>,
    block: Option<OpenBlock>,
    footer: Footer,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(
        disk: &'a dyn Disk,
        dir: &Path,
        config: &'a Config,
        id: u64,
        small: bool,
        pause: Pause<'a>,
    ) -> Self {
        let file = DirectAppend::new(disk, path(dir, id));
        Self { config, id, small, pause, chunk: CHUNK_MIN, file, block: None, footer: Footer::default() }
    }

    /// Appends entries with ascending ids. `ledger` must not be lower than in the previous call.
    pub(crate) fn push(&mut self, ledger: LedgerId, entries: &[Entry]) -> io::Result<()> {
        for chunk in entries.chunk_by(|a, b| a.id.0 + 1 == b.id.0) {
            let first = chunk[0].id.0;
            let count = chunk.len() as u64;
            match self.footer.runs.last_mut() {
                Some(run) if run.ledger == ledger && run.first + run.count == first => run.count += count,
                _ => self.footer.runs.push(Run { ledger, first, count }),
            }
        }
        for entry in entries {
            let mut block = match self.block.take() {
                Some(block) => block,
                None => self.begin(ledger, entry.id),
            };
            block.push(self.file.buf(), ledger, entry);
            if block.len(self.file.buf()) >= self.config.block_bytes {
                self.end_block(block);
                let pending = self.file.pending();
                if pending >= self.chunk {
                    self.file.write()?;
                    self.chunk = (self.pause)(pending);
                }
            } else {
                self.block = Some(block);
            }
        }
        Ok(())
    }

    fn begin(&mut self, ledger: LedgerId, first: EntryId) -> OpenBlock {
        let start = self.file.buf().len();
        let offset = self.file.offset(start);
        self.footer.blocks.push(Block { offset, len: 0, ledger, first: first.0 });
        OpenBlock::begin(self.file.buf())
    }

    fn end_block(&mut self, open: OpenBlock) {
        if let Some(block) = self.footer.blocks.last_mut() {
            block.len = open.len(self.file.buf()) as u64;
            open.finish(self.file.buf(), self.id, block.offset);
        }
    }

    /// Completes and syncs the file, but not its directory. Returns `None` if there were no entries.
    pub(crate) fn finish(mut self) -> io::Result<Option<SegmentRow>> {
        if let Some(block) = self.block.take() {
            self.end_block(block);
        }
        let (Some(low), Some(high)) = (self.footer.runs.first(), self.footer.runs.last()) else {
            return Ok(None);
        };
        let ledgers = low.ledger..=high.ledger;
        let footer = self.footer.encode(self.id);
        let live = self.file.len();
        self.file.buf().extend_from_slice(&footer);
        let len = self.file.len();
        let file = self.file.finish()?;
        if let Err(error) = file.sync_data() {
            // A failed sync is fatal. It is retried only when a test injects the bug `SyncRetried`.
            if !active(InjectedBug::SyncRetried) || file.sync_data().is_err() {
                return Err(error);
            }
        }
        let footer = footer.len() as u64;
        let small = self.small;
        Ok(Some(SegmentRow { id: self.id, len, footer, ledgers, live, punch_due: false, small }))
    }
}

/// Durably writes the entries of a flush: ledgers with at least `small_run` bytes to segment `id`, the others
/// to `id + 1`. Leaves out the entries in the footers `elsewhere`. Does not update the manifest.
pub(crate) fn flush(
    disk: &dyn Disk,
    dir: &Path,
    id: u64,
    plan: &FlushPlan,
    elsewhere: &[Footer],
    config: &Config,
    pause: Pause<'_>,
) -> io::Result<Vec<SegmentRow>> {
    let mut long = Writer::new(disk, dir, config, id, false, pause);
    let mut short = Writer::new(disk, dir, config, id + 1, true, pause);
    for (ledger, _, entries) in &plan.ledgers {
        let Some(entries) = entries else { continue };
        let is_elsewhere = |entry: &Entry| elsewhere.iter().any(|it| it.run_of(*ledger, entry.id).is_some());
        let left = entries.chunks_from(EntryId(0)).flat_map(|chunk| chunk.split(is_elsewhere));
        let runs: Vec<&[Entry]> = left.filter(|run| !run.is_empty()).collect();
        let bytes: usize = runs.iter().copied().flatten().map(cost).sum();
        let out = if bytes < config.small_run { &mut short } else { &mut long };
        runs.into_iter().try_for_each(|run| out.push(*ledger, run))?;
    }
    finish(disk, dir, [long, short])
}

/// Completes and syncs the segment files of both writers, then syncs their directory.
pub(crate) fn finish(disk: &dyn Disk, dir: &Path, writers: [Writer<'_>; 2]) -> io::Result<Vec<SegmentRow>> {
    let mut rows = Vec::new();
    for writer in writers {
        rows.extend(writer.finish()?);
    }
    if !rows.is_empty() {
        disk.sync_dir(dir)?;
    }
    Ok(rows)
}
