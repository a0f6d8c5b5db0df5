//! Decides which blocks to request and when: those that a reader needs now, and read-ahead in its current and
//! following ledgers.

use super::cache::{Block, SharedFetch};
use super::in_flight::Permit;
use super::pending_fetch::PendingFetch;
use super::read_ahead::{READ_BYTES_MAX, Window};
use super::{Prefetch, Reader, Target};
use crate::format::footer::{Footer, Row};
use crate::state::PartId;
use crate::verify;
use geminga_common::ids::EntryId;
use geminga_common::tasks::OnFailure;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Reader {
    /// Starts requests for the missing blocks of this read and for read-ahead. Returns the blocks that this
    /// read covers.
    pub(super) fn prepare(
        &self,
        target: &Target,
        footer: &Arc<Footer>,
        asked: Range<usize>,
        bytes_max: u64,
        next: &[Target],
    ) -> Range<usize> {
        let object = target.object.id();
        let rows = &footer.rows;
        let now = self.0.meters.now();
        let _scheduling = self.0.scheduling.lock();
        let window = self.0.read_ahead.lock().take((object, asked.start), bytes_max, now);
        let wanted = asked.start..within(rows, asked, bytes_max.min(READ_BYTES_MAX));
        self.0.read_ahead.lock().expect((object, wanted.end), window.bytes, now);
        let missing = self.missing(object, wanted.clone()).len();
        self.0.hits.fetch_add((wanted.len() - missing) as u64, Ordering::Relaxed);
        let from = wanted.start;
        if window.bytes == 0 {
            // A reader at a new position gets one request for the blocks it needs, and no read-ahead.
            let run = grouped(rows, &self.missing(object, wanted.clone()), u64::MAX).into_iter().next();
            if let Some(run) = run.filter(|run| run.start == from) {
                let _in_flight = self.fetch(target, footer, run, None);
            }
            return wanted;
        }
        self.fetch_window(target, footer, from..rows.len(), window, Some(from));
        let left = rows.get(from).map_or(0, |row| target.object.shape.footer_offset - row.offset);
        self.read_ahead_into(next, window, left);
        wanted
    }

    fn missing(&self, object: PartId, blocks: Range<usize>) -> Vec<usize> {
        let cache = self.0.cache.lock();
        blocks.filter(|nth| !cache.contains((object, *nth))).collect()
    }

    /// Requests the missing blocks in the read-ahead window that starts at `blocks.start`, one request per
    /// run of consecutive blocks. The run that starts at `needed` is always requested; other runs only if the
    /// cache and the in-flight limit have capacity.
    fn fetch_window(
        &self,
        target: &Target,
        footer: &Arc<Footer>,
        blocks: Range<usize>,
        window: Window,
        needed: Option<usize>,
    ) {
        let rows = &footer.rows;
        let end = blocks.end;
        let known = |nth: &usize| self.0.cache.lock().contains((target.object.id(), *nth));
        let Some(first) = blocks.clone().find(|nth| !known(nth)) else { return };
        let left = verify::span(&rows[first..end]);
        let longest = rows[first..end].iter().map(|row| u64::from(row.length)).max().unwrap_or(0);
        let run_bytes = window.run_of(left.end - left.start, longest);
        // If the reader needs the first missing block now, a request is sent anyway, so give it its full
        // size.
        let reach = if Some(first) == needed { window.bytes.max(run_bytes) } else { window.bytes };
        let soon = blocks.start..within(rows, blocks, reach);
        for run in grouped(rows, &self.missing(target.object.id(), soon), run_bytes) {
            if Some(run.start) == needed {
                let _in_flight = self.fetch(target, footer, run, None);
                continue;
            }
            let span = verify::span(&rows[run.clone()]);
            let bytes = span.end - span.start;
            // Small requests cost as much as large ones, so wait until these blocks fill a request or end the
            // ledger.
            let next = rows[run.end..end].first();
            let more = next.is_some_and(|row| row.range().end - span.start <= run_bytes);
            if !more && self.0.cache.lock().has_room_ahead(bytes as usize) {
                let Some(permit) = self.0.in_flight.try_acquire(bytes) else { return };
                let _in_flight = self.fetch(target, footer, run, Some(permit));
            }
        }
    }

    /// Reads ahead into the ledgers in `next`, as far as the window reaches beyond the `left` bytes of the
    /// current ledger. A small ledger is one request, so several must be in flight to use more than one
    /// connection.
    fn read_ahead_into(&self, next: &[Target], window: Window, mut left: u64) {
        let mut asked = 0;
        for next in next {
            if window.bytes <= left {
                return;
            }
            let window = Window { bytes: window.bytes - left, ..window };
            let size = next.object.shape.size;
            left += size;
            let known =
                self.0.indexes.lock().known.get(&next.object.id()).map(|(flight, _)| flight.peek().cloned());
            match known {
                Some(Some(Ok(footer))) => {
                    self.fetch_window(next, &footer, 0..footer.rows.len(), window, None)
                }
                // The index is being fetched, or has failed and the reader will see the error.
                Some(_) => {}
                None => {
                    asked += if size <= window.run { size } else { READ_BYTES_MAX };
                    if !self.0.in_flight.has_room(asked)
                        || !self.0.cache.lock().has_room_ahead(asked as usize)
                    {
                        return;
                    }
                    self.begin_ahead(*next, window);
                }
            }
        }
    }

    /// Fetches the index and first blocks of a following ledger in the background, then more of its blocks,
    /// up to the read-ahead size in `window`.
    fn begin_ahead(&self, next: Target, window: Window) {
        let reader = self.clone();
        self.0.tasks.spawn("offloaded read", OnFailure::Log, async move {
            // Ignore errors: the reader retries and reports them when it gets here.
            let prefetch = Prefetch { first: EntryId(0), whole: window.run, is_ahead: true };
            if let Ok(footer) = reader.index(&next, Some(prefetch)).await {
                let _scheduling = reader.0.scheduling.lock();
                reader.fetch_window(&next, &footer, 0..footer.rows.len(), window, None);
            }
        });
    }

    /// Spawns one request for a run of blocks and returns the future of the first block. Without `permit`, it
    /// waits for the in-flight limit. The request continues even if all readers stop waiting.
    pub(super) fn fetch(
        &self,
        target: &Target,
        footer: &Arc<Footer>,
        blocks: Range<usize>,
        permit: Option<Permit>,
    ) -> SharedFetch<Block> {
        let shared = self.0.clone();
        let target = *target;
        let footer = footer.clone();
        let (mut pending_fetch, first) =
            PendingFetch::new(&shared, target.object.id(), blocks.start, &footer.rows[blocks.clone()]);
        self.0.tasks.spawn("offloaded read", OnFailure::Log, async move {
            let rows = &footer.rows[blocks.clone()];
            let span = verify::span(rows);
            // The bytes count against the in-flight limit until the last block is copied out of the response.
            let _permit = match permit {
                Some(permit) => permit,
                None => shared.in_flight.acquire(target.topic, span.end - span.start).await,
            };
            if let Err(error) = shared.load(&target, blocks.start, rows, &mut pending_fetch).await {
                pending_fetch.fail(&error);
            }
        });
        first
    }
}

/// Returns the block number after the shortest prefix of `blocks` that covers `bytes` bytes. The prefix has
/// at least one block, unless `bytes` is 0.
fn within(rows: &[Row], blocks: Range<usize>, bytes: u64) -> usize {
    let Some(first) = rows.get(blocks.start).filter(|_| bytes > 0) else { return blocks.start };
    let inside = |row: &Row| row.offset < first.offset.saturating_add(bytes);
    blocks.start + rows[blocks].iter().take_while(|row| inside(row)).count().max(1)
}

/// Groups consecutive block numbers into requests of at most `run_bytes`.
fn grouped(rows: &[Row], blocks: &[usize], run_bytes: u64) -> Vec<Range<usize>> {
    let mut found = Vec::new();
    for stretch in blocks.chunk_by(|a, b| a + 1 == *b) {
        let first = stretch[0];
        let runs = verify::runs(&rows[first..first + stretch.len()], run_bytes);
        found.extend(runs.into_iter().map(|run| first + run.start..first + run.end));
    }
    found
}
