//! The store's Prometheus metrics.

mod bookkeeper;

pub(crate) use bookkeeper::EngineGauges;

use crate::{Bookie, Health, StoreStats};
use geminga_common::metrics::{Labels, LatencyHistogram, Metric, Page, SizeHistogram};
use geminga_common::trace::SpanLimiter;

/// The histograms of a store, shared by all shards. Each gets one sample per journal write or request,
/// never one per entry.
#[derive(Debug, Default)]
pub(crate) struct Histograms {
    pub(crate) journal_write: LatencyHistogram,
    pub(crate) journal_batch: SizeHistogram,
    pub(crate) read: LatencyHistogram,
    pub(crate) traffic: bookkeeper::Traffic,
    pub(crate) journal_spans: SpanLimiter,
}

const STORE: &[Metric<StoreStats>] = &[
    Metric::gauge(
        "geminga_bookie_disk_pressure",
        "Disk watermark reached: 0 none, 1 no new ledgers, 2 recovery writes only, 3 cursor writes only.",
        |s| f64::from(s.room as u8),
    ),
    Metric::gauge("geminga_bookie_ledgers", "Known ledgers, including tombstones.", |s| s.ledgers as f64),
    Metric::gauge("geminga_bookie_highest_ledger_id", "Highest known ledger id.", |s| {
        s.highest_ledger as f64
    }),
    Metric::gauge("geminga_bookie_tombstones", "Tombstones of deleted ledgers.", |s| s.tombstones as f64),
    Metric::counter(
        "geminga_bookie_journal_writes_total",
        "Synced journal writes, including idle markers.",
        |s| s.journal_writes as f64,
    ),
    Metric::counter(
        "geminga_bookie_journal_written_bytes_total",
        "Bytes written to the journal, including padding.",
        |s| s.journal_bytes as f64,
    ),
    Metric::gauge("geminga_bookie_write_cache_bytes", "Bytes in the write cache.", |s| s.cached_bytes as f64),
    Metric::gauge("geminga_bookie_segments", "Segment files.", |s| s.segments as f64),
    Metric::gauge("geminga_bookie_segment_bytes", "Entry bytes in segment files.", |s| {
        s.segment_bytes as f64
    }),
    Metric::gauge(
        "geminga_bookie_segment_live_bytes",
        "Bytes of segment blocks that hold live entries.",
        |s| s.live_bytes as f64,
    ),
    Metric::gauge("geminga_bookie_corrupt_blocks", "Segment blocks with a checksum mismatch.", |s| {
        s.bad_blocks as f64
    }),
    Metric::gauge("geminga_bookie_corrupt_footers", "Segment footers with a checksum mismatch.", |s| {
        s.bad_footers as f64
    }),
    Metric::counter("geminga_bookie_punched_bytes_total", "Bytes freed by punching holes.", |s| {
        s.punched_bytes as f64
    }),
    Metric::counter("geminga_bookie_merged_segments_total", "Segments merged.", |s| s.merged_segments as f64),
    Metric::counter("geminga_bookie_removed_segments_total", "Segment files removed.", |s| {
        s.removed_segments as f64
    }),
    Metric::counter("geminga_bookie_scrubbed_bytes_total", "Bytes verified by the scrubber.", |s| {
        s.scrubbed_bytes as f64
    }),
    Metric::counter("geminga_bookie_scrub_passes_total", "Completed scrubber passes.", |s| {
        s.scrub_passes as f64
    }),
];

/// Adds the metrics of a store, with its id as the label `bookie`. Takes time linear in the number of
/// ledgers.
pub fn add_metrics(page: &mut Page, cluster: &Labels, bookie: &Bookie) {
    let labels = cluster.with("bookie", bookie.id());
    let stats = bookie.stats();
    page.add_all(STORE, &labels, &stats);
    bookkeeper::add(page, &labels, bookie, &stats);
    let data_loss = *bookie.health().borrow() == Health::DataLoss;
    page.gauge(
        "geminga_bookie_data_loss",
        "1 if the store has lost acknowledged data.",
        &labels,
        data_loss.into(),
    );
    let Histograms { journal_write, journal_batch, read, .. } = bookie.histograms();
    let help = "Time to write and sync one journal batch.";
    page.histogram("geminga_bookie_journal_write_latency_seconds", help, &labels, journal_write.snapshot());
    let help = "Size of one journal batch, without padding.";
    page.histogram("geminga_bookie_journal_batch_bytes", help, &labels, journal_batch.snapshot());
    let help = "Time to answer one read request, including queueing.";
    page.histogram("geminga_bookie_read_latency_seconds", help, &labels, read.snapshot());
}
