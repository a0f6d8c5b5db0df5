//! Metrics of tiered storage: per topic with Pulsar's names, per tenant, and for the whole broker.

use super::super::stats::TopicStats;
use crate::state::Rest;
use geminga_common::error::Code;
use geminga_common::metrics::{Labels, Metric, Page};
use geminga_offload::blob::ThrottleStats;
use geminga_offload::cost::{Kind, Usage};
use geminga_offload::disk_cache::{CacheErrorKind, DiskCacheStats};
use geminga_offload::meters::OffloadStats;
use geminga_offload::reader::ReaderStats as ReadStats;
use std::collections::BTreeMap;

/// The offload metrics of each topic. Pulsar exports the latencies as Prometheus summaries. Our encoder has
/// no summary type, so `_count` and `_sum` are separate metrics.
const TOPIC: &[Metric<OffloadStats>] = &[
    Metric::counter("geminga_offload_objects_written_total", "Objects written.", |s| s.objects as f64),
    Metric::counter("geminga_offload_ledgers_written_total", "Ledgers offloaded.", |s| s.ledgers as f64),
    Metric::counter("brk_ledgeroffloader_offload_error_total", "Failed ledger offloads.", |s| {
        s.offload_errors as f64
    }),
    Metric::counter(
        "brk_ledgeroffloader_write_storage_error_total",
        "Ledger offloads that failed in the object store.",
        |s| s.write_errors as f64,
    ),
    Metric::counter(
        "brk_ledgeroffloader_read_offload_error_total",
        "Failed reads of offloaded entries.",
        |s| s.read_errors as f64,
    ),
    Metric::counter("brk_ledgeroffloader_read_bytes_total", "Bytes read from the object store.", |s| {
        s.read_bytes as f64
    }),
    Metric::gauge(
        "brk_ledgeroffloader_offload_rate",
        "Bytes offloaded per second over the last minute.",
        |s| s.offload_rate,
    ),
    Metric::gauge(
        "brk_ledgeroffloader_read_offload_rate",
        "Bytes read from the object store per second over the last minute.",
        |s| s.read_rate,
    ),
    Metric::counter("brk_ledgeroffloader_read_offload_index_latency_count", "Index reads.", |s| {
        s.index.count as f64
    }),
    Metric::counter(
        "brk_ledgeroffloader_read_offload_index_latency_sum",
        "Microseconds spent in index reads.",
        |s| s.index.micros as f64,
    ),
    Metric::counter("brk_ledgeroffloader_read_offload_data_latency_count", "Data reads.", |s| {
        s.data.count as f64
    }),
    Metric::counter(
        "brk_ledgeroffloader_read_offload_data_latency_sum",
        "Microseconds spent in data reads.",
        |s| s.data.micros as f64,
    ),
    Metric::counter("brk_ledgeroffloader_read_ledger_latency_count", "Ledger reads for uploads.", |s| {
        s.ledger.count as f64
    }),
    Metric::counter(
        "brk_ledgeroffloader_read_ledger_latency_sum",
        "Microseconds spent in ledger reads for uploads.",
        |s| s.ledger.micros as f64,
    ),
    // The names that Pulsar's offloader dashboard reads.
    Metric::counter("pulsar_ledgeroffloader_offloadError", "Failed ledger offloads.", |s| {
        s.offload_errors as f64
    }),
    Metric::counter("pulsar_ledgeroffloader_writeError", "Offloads that failed in the object store.", |s| {
        s.write_errors as f64
    }),
    Metric::counter("pulsar_ledgeroffloader_readOffloadError", "Failed reads of offloaded entries.", |s| {
        s.read_errors as f64
    }),
    Metric::gauge("pulsar_ledgeroffloader_writeRate", "Bytes offloaded per second.", |s| s.offload_rate),
    Metric::gauge("pulsar_ledgeroffloader_readOffloadRate", "Offloaded bytes read per second.", |s| {
        s.read_rate
    }),
];

const THROTTLING: &[Metric<ThrottleStats>] = &[
    Metric::counter(
        "geminga_offload_store_refused_total",
        "Throttling responses from the object store.",
        |s| s.refused as f64,
    ),
    Metric::counter("geminga_offload_store_rests_total", "Responses that named a time to wait.", |s| {
        s.retry_afters as f64
    }),
    Metric::counter("geminga_offload_requests_held_total", "Requests delayed by throttling.", |s| {
        s.held as f64
    }),
    Metric::counter("geminga_offload_held_seconds_total", "Total delay caused by throttling.", |s| {
        s.held_us as f64 / 1e6
    }),
    Metric::gauge(
        "geminga_offload_rate_limit",
        "Current limit on requests per second, or 0 for none.",
        |s| s.rate.unwrap_or(0.0),
    ),
];

const READS: &[Metric<ReadStats>] = &[
    Metric::gauge(
        "geminga_offload_read_in_flight_bytes",
        "Bytes requested from the object store and not yet received.",
        |s| s.in_flight_bytes as f64,
    ),
    Metric::gauge("geminga_offload_reads_waiting", "Reads waiting at the in-flight limit.", |s| {
        s.waiting as f64
    }),
    Metric::counter("geminga_offload_reads_waited_total", "Reads that waited at the in-flight limit.", |s| {
        s.waited as f64
    }),
    Metric::counter(
        "geminga_offload_reads_asked_again_total",
        "Hedged reads, sent because a response was late.",
        |s| s.hedged as f64,
    ),
];

const DISK_CACHE: &[Metric<DiskCacheStats>] = &[
    Metric::counter("geminga_offload_disk_cache_hits_total", "Disk cache hits.", |s| s.hits as f64),
    Metric::counter("geminga_offload_disk_cache_misses_total", "Disk cache misses.", |s| s.misses as f64),
    Metric::counter("geminga_offload_disk_cache_read_bytes_total", "Bytes read from the disk cache.", |s| {
        s.read_bytes as f64
    }),
    Metric::counter(
        "geminga_offload_disk_cache_written_bytes_total",
        "Bytes written to the disk cache.",
        |s| s.written_bytes as f64,
    ),
    Metric::counter(
        "geminga_offload_disk_cache_left_out_total",
        "Blocks and indexes not cached because writing was behind or paused.",
        |s| s.left_out as f64,
    ),
    Metric::gauge("geminga_offload_disk_cache_bytes", "Size of the disk cache.", |s| s.bytes as f64),
];

const TENANT: &[Metric<Usage>] = &[
    Metric::counter(
        "geminga_offload_sent_bytes_total",
        "Request body bytes sent to the object store.",
        |s| s.sent as f64,
    ),
    Metric::counter(
        "geminga_offload_received_bytes_total",
        "Response body bytes received from the object store.",
        |s| s.received as f64,
    ),
];

/// Adds the metrics of one topic.
pub(super) fn add_topics(page: &mut Page, labels: &Labels, topics: &[&TopicStats]) {
    let is_active =
        add_activity(page, labels, topics.iter().filter_map(|topic| topic.metrics.offload.as_ref()));
    let offloading = topics.iter().filter(|topic| topic.metrics.offload.is_some());
    let waiting: f64 =
        offloading.map(|topic| topic.metrics.offload_releases_waiting as f64).fold(0.0, |sum, n| sum + n);
    if is_active || waiting > 0.0 {
        page.gauge(
            "geminga_offload_releases_waiting",
            "Offloaded ledgers whose bookie copies await deletion.",
            labels,
            waiting,
        );
    }
}

/// Adds the sums of topics' offload counters. As in Pulsar, adds none and returns false without any activity.
fn add_activity<'a>(
    page: &mut Page,
    labels: &Labels,
    all: impl IntoIterator<Item = &'a OffloadStats>,
) -> bool {
    let all: Vec<&OffloadStats> =
        all.into_iter().filter(|stats| **stats != OffloadStats::default()).collect();
    if all.is_empty() {
        return false;
    }
    page.add_sums(TOPIC, labels, &all);
    let sum = |count: fn(&OffloadStats) -> u64| all.iter().map(|stats| count(stats)).sum::<u64>();
    for (status, count) in [("succeed", sum(|s| s.removed)), ("failed", sum(|s| s.removals_failed))] {
        let labels = labels.with("status", status);
        page.counter(
            "brk_ledgeroffloader_delete_offload_ops_total",
            "Object deletions.",
            &labels,
            count as f64,
        );
    }
    true
}

/// Adds the number of topics whose offload is delayed, grouped by the error code in their wait reason.
pub(super) fn add_waiting<'a>(page: &mut Page, cluster: &Labels, reasons: impl Iterator<Item = &'a str>) {
    let mut topics: BTreeMap<String, u32> = BTreeMap::new();
    reasons.for_each(|reason| *topics.entry(code_of(reason)).or_default() += 1);
    for (code, count) in topics {
        let labels = cluster.with("code", code);
        page.gauge("geminga_offload_waiting", "Topics whose offload is waiting.", &labels, count.into());
    }
}

/// The first `GM-` error code in a wait reason, or `none`, for use as a metric label. Unknown codes are
/// ignored, which bounds the number of label values.
fn code_of(reason: &str) -> String {
    let codes = reason.split("GM-").skip(1).filter_map(|text| text.get(..4)?.parse().ok());
    codes.filter_map(Code::of_number).next().map_or_else(|| "none".to_owned(), |code| code.to_string())
}

/// Adds the broker-wide offload metrics, which belong to no loaded topic.
pub(super) fn add_broker(page: &mut Page, cluster: &Labels, rest: &Rest) {
    let Some(tier) = rest.backend.0.tier() else { return };
    let unloaded = tier.meters.unloaded_topic_stats();
    add_activity(page, &cluster.with("namespace", "unknown").with("topic", "unknown"), [&unloaded]);
    page.add_all(THROTTLING, cluster, &tier.throttled());
    let stats = tier.reader.stats();
    page.add_all(READS, cluster, &stats);
    if let Some(cache) = stats.disk {
        page.add_all(DISK_CACHE, cluster, &cache);
        for (reason, count) in CacheErrorKind::ALL.into_iter().zip(cache.errors) {
            let labels = cluster.with("reason", reason.name());
            page.counter(
                "geminga_offload_disk_cache_errors_total",
                "Disk cache errors.",
                &labels,
                count as f64,
            );
        }
    }
    for (tenant, bill) in tier.meters.usage_by_tenant() {
        let labels = cluster.with("tenant", tenant);
        page.add_all(TENANT, &labels, &bill);
        for (kind, count) in Kind::ALL.into_iter().zip(bill.requests) {
            let labels = labels.with("kind", kind.name());
            page.counter(
                "geminga_offload_requests_total",
                "Requests to the object store.",
                &labels,
                count as f64,
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_topics_are_counted_by_the_code_in_their_reason() {
        let mut page = Page::default();
        let reasons = [
            "GM-4010: the object store refuses the credentials",
            "ledger 7 cannot be read: GM-4020: it is damaged",
            "GM-4010: no such bucket",
            "as many uploads as may be are under way",
            "GM-0000, GM-é: no codes of ours",
        ];
        add_waiting(&mut page, &Labels::cluster("c"), reasons.into_iter());
        let expected = [("GM-4010", 2), ("GM-4020", 1), ("none", 2)].map(|(code, count)| {
            format!(r#"geminga_offload_waiting{{cluster="c",code="{code}"}} {count}.0"#)
        });
        assert_eq!(page.encode().lines().skip(2).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn offload_samples_have_pulsars_names() {
        let mut page = Page::default();
        add_activity(
            &mut page,
            &Labels::cluster("c"),
            [&OffloadStats { read_bytes: 7, ..OffloadStats::default() }],
        );
        let text = page.encode();
        for line in [
            r#"brk_ledgeroffloader_read_bytes_total{cluster="c"} 7.0"#,
            r#"brk_ledgeroffloader_read_ledger_latency_count{cluster="c"} 0.0"#,
        ] {
            assert!(text.contains(line), "{line} is not in {text}");
        }
    }
}
