//! Sequential reads with read-ahead, and point reads.
//!
//! Tail reads come straight from the cache. Older entries are fetched in windows that double while a reader
//! reads sequentially. Readers at the same position share one fetch. Surplus entries are cached as a block
//! for the next read. Point reads, which serve redelivery and priorities, return only what was requested and do not
//! affect the windows.

use super::config::Config;
use super::entry::{ReadEntry, ReadLimit};
use super::error::ReadError;
use super::event::{Event, EventKind, Fetched, Output, ReadOutcome, Token};
use super::read_source::{LedgerSource, Sources};
use geminga_bookie_client::rpc::ReadClass;
use geminga_common::ids::{EntryId, LedgerId, Position};
use geminga_common::tasks::OnFailure;
use std::collections::HashMap;

/// Maximum number of read-ahead window sizes that a topic remembers. When it is reached, all readers restart
/// with the smallest window.
const WINDOWS_MAX: usize = 256;
/// Points share a read if at most this much lies between them. A bookie would read a block of this size anyway.
const GAP_BYTES_MAX: u64 = 128 << 10;

#[derive(Debug, Default)]
struct Fetch {
    waiters: Vec<(Token, ReadLimit)>,
    window: usize,
}

/// A topic's read-ahead state: the storage reads in flight by start position, and the size of each recent
/// read-ahead window by the position where it ended.
#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    in_flight: HashMap<Position, Fetch>,
    windows: HashMap<Position, usize>,
    /// Entries read from bookies or the object store, by point reads too.
    pub(super) entries_fetched: u64,
}

impl ReadAhead {
    /// Implements `ManagedLedger::read`.
    pub(super) fn read(
        &mut self,
        sources: Sources<'_>,
        token: Token,
        from: Position,
        limit: ReadLimit,
        class: ReadClass,
    ) -> ReadOutcome {
        let from = sources.state.clamp(from);
        if from >= sources.state.end() {
            return ReadOutcome::AtEnd;
        }
        if let Some((run, behind)) = sources.cx.cache.get(from, limit) {
            if let (Some(behind), Some(last)) = (behind, run.last()) {
                self.fetch_ahead(sources, last.position, behind, run.len(), class);
            }
            return ReadOutcome::Ready(run);
        }
        let config = &sources.cx.deps.config;
        let window = self.window_at(from, config).max(limit.bytes.min(config.read_ahead_max));
        self.fetch(sources, from, window, class, Some((token, limit)));
        ReadOutcome::Pending(token)
    }

    /// Prefetches the next entries when a reader has nearly consumed a block of cached ones. `behind` is the
    /// number of entries left in the block, and `taken` the number that this read returned.
    fn fetch_ahead(
        &mut self,
        sources: Sources<'_>,
        last: Position,
        behind: usize,
        taken: usize,
        class: ReadClass,
    ) {
        if behind > taken {
            return;
        }
        let block_end = Position::new(last.ledger, EntryId(last.entry.0 + behind as u64 + 1));
        let next = sources.state.clamp(block_end);
        if self.windows.contains_key(&next)
            && next < sources.state.end()
            && !sources.state.is_unlisted(next.ledger)
            && !self.in_flight.contains_key(&next)
            && sources.cx.cache.get(next, ReadLimit::ONE).is_none()
        {
            let window = self.window_at(next, &sources.cx.deps.config);
            self.fetch(sources, next, window, class, None);
        }
    }

    /// The read-ahead size for a fetch at `from`: twice that of the fetch that ended there, or else the
    /// minimum.
    fn window_at(&mut self, from: Position, config: &Config) -> usize {
        match self.windows.remove(&from) {
            Some(window) => (window * 2).min(config.read_ahead_max),
            None => config.read_ahead_min,
        }
    }

    fn fetch(
        &mut self,
        sources: Sources<'_>,
        from: Position,
        window: usize,
        class: ReadClass,
        waiter: Option<(Token, ReadLimit)>,
    ) {
        if let Some(fetch) = self.in_flight.get_mut(&from) {
            fetch.waiters.extend(waiter);
            return;
        }
        self.in_flight.insert(from, Fetch { waiters: waiter.into_iter().collect(), window });
        let events = sources.cx.events.clone();
        let source = sources.of(from.ledger);
        let last = sources.state.entries_of(from.ledger).and_then(|n| n.checked_sub(1));
        sources.cx.deps.tasks.spawn("ledger read", OnFailure::StopProcess, async move {
            let had_object = source.has_object();
            let result = match last {
                Some(last) => source.read(from.entry, EntryId(last), window, class).await,
                None => Err(ReadError::Unavailable(from)),
            };
            events(Event(EventKind::Fetched(Fetched { from, class, had_object, result })));
        });
    }

    pub(super) fn on_fetched(&mut self, sources: Sources<'_>, fetched: Fetched, out: &mut Vec<Output>) {
        let Some(fetch) = self.in_flight.remove(&fetched.from) else { return };
        let entries = match fetched.result {
            Ok(entries) => entries,
            // The ledger was offloaded during the read from bookies. Retry with the object store.
            Err(_) if !fetched.had_object && sources.of(fetched.from.ledger).has_object() => {
                for waiter in fetch.waiters {
                    self.fetch(sources, fetched.from, fetch.window, fetched.class, Some(waiter));
                }
                return;
            }
            Err(error) => {
                let error = reclassify(sources, error);
                let failed = |(token, _)| Output::Read { token, result: Err(ReadError::clone(&error)) };
                out.extend(fetch.waiters.into_iter().map(failed));
                return;
            }
        };
        self.entries_fetched += entries.len() as u64;
        let last = entries.last().map_or(fetched.from, |e| e.position);
        if self.windows.len() >= WINDOWS_MAX {
            self.windows.clear();
        }
        self.windows.insert(sources.state.next(last), fetch.window);
        let mut shortest = usize::MAX;
        for (token, limit) in &fetch.waiters {
            let run = limit.take(entries.iter());
            shortest = shortest.min(run.len());
            out.push(Output::Read { token: *token, result: Ok(run) });
        }
        if shortest < entries.len() || fetch.waiters.is_empty() {
            sources.cx.cache.push_block(entries);
        }
    }
}

/// Implements `ManagedLedger::read_at`.
pub(super) fn read_at(
    sources: Sources<'_>,
    token: Token,
    positions: &[Position],
    bytes_max: usize,
) -> ReadOutcome {
    let mut parts: Vec<Result<ReadEntry, Position>> = Vec::new();
    let mut bytes = 0;
    for &p in positions {
        if sources.state.entries_of(p.ledger).is_none_or(|n| p.entry.0 >= n) {
            continue;
        }
        let cached = sources.cx.cache.get(p, ReadLimit::ONE).and_then(|(run, _)| run.into_iter().next());
        bytes += cached.as_ref().map_or(0, |found| found.entry.size());
        parts.push(cached.ok_or(p));
        if bytes >= bytes_max {
            break;
        }
    }
    if parts.iter().all(Result::is_ok) {
        return ReadOutcome::Ready(parts.into_iter().filter_map(Result::ok).collect());
    }
    let mut missing = Vec::from_iter(parts.iter().filter_map(|part| part.as_ref().err().map(|p| p.ledger)));
    missing.sort_unstable();
    missing.dedup();
    let by_ledger: HashMap<LedgerId, LedgerSource> =
        missing.into_iter().map(|ledger| (ledger, sources.of(ledger))).collect();
    let events = sources.cx.events.clone();
    let (entries, bytes) = sources.state.totals();
    let gap_max = GAP_BYTES_MAX / bytes.div_ceil(entries.max(1)).max(1);
    sources.cx.deps.tasks.spawn("replay read", OnFailure::StopProcess, async move {
        let mut fetched = 0;
        let result = read_points(&by_ledger, parts, gap_max, bytes_max, &mut fetched).await;
        events(Event(EventKind::Points { token, result, fetched }));
    });
    ReadOutcome::Pending(token)
}

/// Corrects the error of a read that raced with a trim or an offload, so that it is not reported as data
/// loss.
pub(super) fn reclassify(sources: Sources<'_>, error: ReadError) -> ReadError {
    let first = sources.state.first();
    match error {
        ReadError::Unavailable(p)
        | ReadError::Corrupt(p, _)
        | ReadError::Missing(p)
        | ReadError::ObjectStore(p, ..)
        | ReadError::NoObjectStore(p)
        | ReadError::Lost(p, _)
            if p < first =>
        {
            ReadError::Trimmed(first)
        }
        ReadError::Missing(p) if sources.state.is_unlisted(p.ledger) || sources.of(p.ledger).has_object() => {
            ReadError::Unavailable(p)
        }
        other => other,
    }
}

/// Fetches the uncached entries until `bytes_max` is reached. One read spans gaps of up to `gap_max` entries.
async fn read_points(
    sources: &HashMap<LedgerId, LedgerSource>,
    parts: Vec<Result<ReadEntry, Position>>,
    gap_max: u64,
    bytes_max: usize,
    fetched: &mut u64,
) -> Result<Vec<ReadEntry>, ReadError> {
    let mut all = Vec::with_capacity(parts.len());
    let mut parts = parts.into_iter().peekable();
    let mut left = bytes_max.clamp(1, usize::MAX >> 1);
    while left > 0
        && let Some(part) = parts.next()
    {
        let first = match part {
            Ok(entry) => {
                left = left.saturating_sub(entry.entry.size());
                all.push(entry);
                continue;
            }
            Err(missing) => missing,
        };
        let source = sources.get(&first.ledger).ok_or(ReadError::Unavailable(first))?;
        let mut ids = vec![first.entry];
        let is_near = |at: &Position, last: EntryId| {
            at.ledger == first.ledger && at.entry > last && at.entry.0 - last.0 - 1 <= gap_max
        };
        while let Some(Err(next)) =
            parts.next_if(|part| part.as_ref().is_err_and(|at| is_near(at, ids[ids.len() - 1])))
        {
            ids.push(next.entry);
        }
        let mut unread = &ids[..];
        while left > 0 && !unread.is_empty() {
            let run = source.read_some(unread, left).await?;
            unread = &unread[run.len()..];
            left = left.saturating_sub(run.iter().map(|found| found.entry.size()).sum());
            *fetched += run.len() as u64;
            all.extend(run);
        }
    }
    Ok(all)
}
