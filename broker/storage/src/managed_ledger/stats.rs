//! Stats of a managed ledger, computed from memory only.

use super::cache::TopicCache;
use super::entry::ReadLimit;
use super::state::{Segment, State};
use super::write_path::{Life, WritePath};
use geminga_bookie_client::ledgers::ReplicationStatus;
use geminga_common::ids::{LedgerId, Position};
use geminga_offload::meters::OffloadStats;

/// Stats of one of a topic's ledgers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LedgerStats {
    /// The ledger's id.
    pub id: LedgerId,
    /// The number of durable entries in the ledger.
    pub entries: u64,
    /// Bytes of headers and payloads of the ledger's durable entries.
    pub bytes: u64,
    /// Whether some of the ledger's entries may have fewer copies than the write quorum.
    pub under_replicated: bool,
    /// Whether the ledger has a verified copy in the object store.
    pub offloaded: bool,
    /// When the ledger was closed, in ms since 1970; `None` while it is open.
    pub closed_ms: Option<u64>,
}

/// Selects consecutive ledgers, counted backwards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LedgerWindow {
    /// The highest ledger id.
    pub through: LedgerId,
    /// How many of the newest of those ledgers to omit.
    pub skip: u64,
    /// The most ledgers.
    pub count: u64,
}

/// A snapshot of a managed ledger's stats.
#[derive(Clone, PartialEq, Debug)]
pub struct Stats {
    /// Entries made durable since the topic was opened on this broker.
    pub entries_added: u64,
    /// Stored entries.
    pub entries: u64,
    /// Stored bytes of headers and payloads.
    pub bytes: u64,
    /// Entries of the open ledger.
    pub current_ledger_entries: u64,
    /// Bytes of the open ledger.
    pub current_ledger_bytes: u64,
    /// When a ledger was last created since the topic was opened, in ms since 1970; 0 for never.
    pub last_ledger_created_ms: u64,
    /// When creating a ledger last failed, in ms since 1970; 0 for never.
    pub last_ledger_creation_failure_ms: u64,
    /// Ledgers closed early for repair since the topic was opened.
    pub rolls_for_repair: u64,
    /// Appends that are not acknowledged yet.
    pub pending_appends: usize,
    /// Time stamp of the newest entry, ms since 1970; 0 before the first.
    pub last_publish_ms: u64,
    /// Last durable entry.
    pub last_confirmed: Option<Position>,
    /// The managed ledger's state: `LedgerOpened`, `NoLedger`, `Terminated`, `Closing` or `Closed`.
    pub state: &'static str,
    /// Offload metrics. `None` without an object store.
    pub offload: Option<OffloadStats>,
    /// The bytes that have a verified copy in the object store.
    pub offloaded_bytes: u64,
    /// The number of ledgers, including the open one.
    pub ledger_count: u64,
    /// The ledgers that are in memory, oldest first. They include the first and the newest.
    pub ledgers: Vec<LedgerStats>,
}

/// When an entry was published.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EntryTime {
    /// The entry's exact or estimated timestamp, in ms since 1970.
    pub ms: u64,
    /// Whether `ms` is an estimate that reading the entry from bookies would make exact.
    pub worth_reading: bool,
}

/// The time stamp of the entry at `at` if it is cached, otherwise interpolated over its ledger.
pub(super) fn entry_time(state: &State, cache: &TopicCache, at: Position) -> Option<EntryTime> {
    let cached = cache.get(at, ReadLimit::ONE);
    if let Some(read) = cached.as_ref().and_then(|(run, _)| run.first()) {
        return Some(EntryTime { ms: read.entry.header.timestamp_ms, worth_reading: false });
    }
    let newest = state.last_stamp_ms;
    let (first, last, entries, worth_reading) = match state.segment(at.ledger) {
        Some(s) => (s.first_publish_ms, s.closed_ms.min(newest), s.entries(), s.offload.object().is_none()),
        None => {
            let open = state.open().filter(|open| open.id == at.ledger)?;
            (open.first_publish_ms?, newest, open.sent, true)
        }
    };
    let steps = entries.saturating_sub(1).max(1);
    let offset = last.saturating_sub(first).saturating_mul(at.entry.0.min(steps)) / steps;
    Some(EntryTime { ms: first + offset, worth_reading })
}

/// The current stats.
pub(super) fn snapshot(writes: &WritePath, offload: Option<OffloadStats>) -> Stats {
    let state = &writes.record.state;
    let tail = &writes.tail;
    let (entries, bytes) = state.totals();
    let open = of_open(writes);
    let name = match (writes.life, state.terminated, tail.writer.is_some()) {
        (Life::Dead, ..) => "Closed",
        (_, true, _) => "Terminated",
        (Life::Closing, ..) => "Closing",
        (Life::Alive, _, true) => "LedgerOpened",
        (Life::Alive, _, false) => "NoLedger",
    };
    Stats {
        entries_added: writes.entries_added,
        entries,
        bytes,
        current_ledger_entries: open.as_ref().map_or(0, |o| o.entries),
        current_ledger_bytes: open.as_ref().map_or(0, |o| o.bytes),
        last_ledger_created_ms: tail.counters.last_created_ms,
        last_ledger_creation_failure_ms: tail.counters.last_creation_failure_ms,
        rolls_for_repair: tail.counters.rolls_for_repair,
        pending_appends: writes.appends.queued() + writes.appends.in_flight(),
        last_publish_ms: state.last_stamp_ms,
        last_confirmed: state.last,
        state: name,
        offload,
        offloaded_bytes: state.offloaded_bytes(),
        ledger_count: state.list.count() + u64::from(open.is_some()),
        ledgers: state.segments().iter().map(of_closed).chain(open).collect(),
    }
}

pub(super) fn of_closed(s: &Segment) -> LedgerStats {
    LedgerStats {
        id: s.id(),
        entries: s.entries(),
        bytes: s.bytes(),
        under_replicated: !s.ledger().repair.is_empty(),
        offloaded: s.offload.object().is_some(),
        closed_ms: Some(s.closed_ms),
    }
}

pub(super) fn of_open(writes: &WritePath) -> Option<LedgerStats> {
    let state = &writes.record.state;
    let tail = &writes.tail;
    state.open().map(|o| LedgerStats {
        id: o.id,
        entries: o.confirmed,
        bytes: o.confirmed_bytes,
        under_replicated: tail
            .writer
            .as_ref()
            .is_some_and(|w| w.progress().copies != ReplicationStatus::Full),
        offloaded: false,
        closed_ms: None,
    })
}
