//! Metrics of the write-ahead log on object storage. A broker that has not used one has none.

use geminga_broker_wal::Stats as WalStats;
use geminga_common::metrics::{Labels, Metric, Page};
use geminga_offload::cost::Kind;

const WAL: &[Metric<WalStats>] = &[
    Metric::counter("geminga_wal_log_objects_total", "Log objects stored.", |s| s.log_objects as f64),
    Metric::counter("geminga_wal_flushes_total", "Flushes of log objects to segments.", |s| s.flushes as f64),
    Metric::counter("geminga_wal_recoveries_total", "Write-ahead logs sealed.", |s| s.recoveries as f64),
    Metric::gauge("geminga_wal_unflushed_bytes", "Size of the log objects in memory.", |s| {
        s.unflushed_bytes as f64
    }),
    Metric::gauge(
        "geminga_wal_wait_seconds",
        "Time for which entries have waited without any acknowledgement, or the store has failed.",
        |s| s.waiting.as_secs_f64(),
    ),
    Metric::counter("geminga_wal_sent_bytes_total", "Bytes sent to the object store.", |s| {
        s.usage.sent as f64
    }),
    Metric::counter("geminga_wal_received_bytes_total", "Bytes received from the object store.", |s| {
        s.usage.received as f64
    }),
];

pub(super) fn add(page: &mut Page, cluster: &Labels, stats: &WalStats) {
    page.add_all(WAL, cluster, stats);
    for (kind, count) in Kind::ALL.into_iter().zip(stats.usage.requests) {
        let labels = cluster.with("kind", kind.name());
        page.counter("geminga_wal_requests_total", "Requests to the object store.", &labels, count as f64);
    }
}
