//! The metrics that Pulsar's dashboards read from a BookKeeper bookie, under BookKeeper's names.

use crate::StoreStats;
use crate::shard::AddSample;
use geminga_bookie_client::rpc::ReadAnswer;
use geminga_common::clock::Mono;
use geminga_common::metrics::{Labels, LatencySummary, Metric, Page, SummaryNames};
use geminga_common::summary_names;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

const ADD: &[SummaryNames] = &[
    summary_names!("bookkeeper_server_ADD_ENTRY", "Milliseconds from an entry's arrival to its response."),
    summary_names!("bookkeeper_server_ADD_ENTRY_REQUEST", "The same as bookkeeper_server_ADD_ENTRY."),
    summary_names!("bookie_journal_JOURNAL_ADD_ENTRY", "The same as bookkeeper_server_ADD_ENTRY."),
];
const READ: &[SummaryNames] = &[
    summary_names!("bookkeeper_server_READ_ENTRY", "Milliseconds to read an entry, including queueing."),
    summary_names!("bookkeeper_server_READ_ENTRY_REQUEST", "The same as bookkeeper_server_READ_ENTRY."),
];
const SYNC: &[SummaryNames] =
    &[summary_names!("bookie_journal_JOURNAL_SYNC", "Milliseconds to write and sync one journal batch.")];
const QUEUE: &[SummaryNames] = &[summary_names!(
    "bookie_journal_JOURNAL_QUEUE_LATENCY",
    "Milliseconds that an entry waited for a journal thread."
)];

const STORE: &[Metric<StoreStats>] = &[
    Metric::gauge("bookie_ledgers_count", "Stored ledgers.", |s| (s.ledgers - s.tombstones) as f64),
    Metric::gauge("bookie_write_cache_size", "Bytes in the write cache.", |s| s.cached_bytes as f64),
];

const ENGINE: &[Metric<EngineGauges>] = &[
    Metric::gauge("bookie_SERVER_STATUS", "1 if the bookie accepts messages, 0 if it is read-only.", |s| {
        f64::from(s.writable_shards > 0)
    }),
    Metric::gauge("bookie_ledger_writable_dirs", "Shards that accept messages.", |s| {
        s.writable_shards as f64
    }),
    Metric::gauge("bookie_journal_JOURNAL_QUEUE_SIZE", "Requests that wait for a journal thread.", |s| {
        s.queued as f64
    }),
    Metric::gauge("bookie_journal_JOURNAL_FORCE_WRITE_QUEUE_SIZE", "Journal writes in progress.", |s| {
        s.writing as f64
    }),
    Metric::gauge(
        "bookkeeper_server_ADD_ENTRY_BLOCKED",
        "Requests that wait for space in the write cache or the journal.",
        |s| s.blocked as f64,
    ),
    Metric::gauge("bookie_read_cache_size", "Bytes in the block caches.", |s| s.cache_bytes as f64),
    Metric::counter("bookie_read_cache_hits", "Block cache hits.", |s| s.cache_hits as f64),
    Metric::counter("bookie_read_cache_misses", "Block cache misses.", |s| s.cache_misses as f64),
    // The names that older versions of BookKeeper export.
    Metric::counter("bookie_read_cache_hits_count", "Block cache hits.", |s| s.cache_hits as f64),
    Metric::counter("bookie_read_cache_misses_count", "Block cache misses.", |s| s.cache_misses as f64),
];

const TRAFFIC: &[Metric<Traffic>] = &[
    Metric::counter("bookie_WRITE_BYTES", "Bytes of added entries.", |t| t.added_bytes.load(Relaxed) as f64),
    Metric::counter("bookie_READ_BYTES", "Bytes of read entries.", |t| t.read_bytes.load(Relaxed) as f64),
    Metric::gauge("bookkeeper_server_ADD_ENTRY_IN_PROGRESS", "Entries that have no response yet.", |t| {
        let answered: u64 = t.adds.iter().map(LatencySummary::count).sum();
        t.entries_received.load(Relaxed).saturating_sub(answered) as f64
    }),
    Metric::gauge("bookkeeper_server_READ_ENTRY_IN_PROGRESS", "Read requests in progress.", |t| {
        t.reading.load(Relaxed) as f64
    }),
];

/// The state of the engine's queues and block caches, summed over shards.
#[derive(Debug, Default)]
pub(crate) struct EngineGauges {
    pub(crate) writable_shards: usize,
    pub(crate) queued: usize,
    pub(crate) blocked: usize,
    pub(crate) writing: usize,
    pub(crate) cache_bytes: u64,
    pub(crate) cache_hits: u64,
    pub(crate) cache_misses: u64,
}

/// The adds and reads of a store. They are recorded once per request, and weighted by its number of entries.
/// Each pair of summaries holds the failures, then the successes.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    adds: [LatencySummary; 2],
    reads: [LatencySummary; 2],
    syncs: [LatencySummary; 2],
    queueing: LatencySummary,
    entries_received: AtomicU64,
    added_bytes: AtomicU64,
    read_bytes: AtomicU64,
    reading: AtomicU64,
}

/// Counts a read as in progress until it is dropped.
pub(crate) struct ReadGuard<'a>(&'a Traffic);

impl ReadGuard<'_> {
    pub(crate) fn finish(self, answer: &ReadAnswer, took: Duration) {
        let ReadAnswer::Found(entries) = answer else { return self.0.reads[0].observe(took, 1) };
        self.0.reads[1].observe(took, entries.len() as u64);
        self.0.read_bytes.fetch_add(entries.iter().map(|entry| entry.size() as u64).sum(), Relaxed);
    }
}

impl Drop for ReadGuard<'_> {
    fn drop(&mut self) {
        self.0.reading.fetch_sub(1, Relaxed);
    }
}

impl Traffic {
    pub(crate) fn add_received(&self, add: AddSample) {
        self.entries_received.fetch_add(add.entries, Relaxed);
    }

    pub(crate) fn add_admitted(&self, add: AddSample, now: Mono) {
        self.queueing.observe(now.saturating_sub(add.received), add.entries);
    }

    pub(crate) fn add_answered(&self, add: AddSample, success: bool, now: Mono) {
        self.adds[usize::from(success)].observe(now.saturating_sub(add.received), add.entries);
        if success {
            self.added_bytes.fetch_add(add.bytes, Relaxed);
        }
    }

    pub(crate) fn journal_synced(&self, success: bool, took: Duration) {
        self.syncs[usize::from(success)].observe(took, 1);
    }

    pub(crate) fn start_read(&self) -> ReadGuard<'_> {
        self.reading.fetch_add(1, Relaxed);
        ReadGuard(self)
    }
}

pub(super) fn add(page: &mut Page, labels: &Labels, bookie: &crate::Bookie, stats: &StoreStats) {
    let traffic = &bookie.histograms().traffic;
    let now = bookie.now();
    page.add_all(STORE, labels, stats);
    page.add_all(ENGINE, labels, &bookie.gauges());
    page.add_all(TRAFFIC, labels, traffic);
    for (names, summaries) in [(ADD, &traffic.adds), (READ, &traffic.reads), (SYNC, &traffic.syncs)] {
        for (success, summary) in [false, true].into_iter().zip(summaries) {
            summary.add_to(page, names, &labels.with("success", success), now);
        }
    }
    traffic.queueing.add_to(page, QUEUE, &labels.with("success", true), now);
}
