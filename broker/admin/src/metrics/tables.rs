//! Metrics of Iceberg tables.

use crate::state::Rest;
use crate::stats::TopicStats;
use geminga_broker_catalog::{TableRecord, TableRecords};
use geminga_broker_rules::MetricsLevel;
use geminga_common::metrics::{Labels, Metric, Page};
use geminga_common::names::TopicName;

const SUMS: &[Metric<TableRecord>] = &[
    Metric::gauge("geminga_table_rows", "Rows of the table.", |it| it.summary.rows as f64),
    Metric::gauge("geminga_table_files", "Data files of the table.", |it| it.summary.files as f64),
    Metric::gauge("geminga_table_size_bytes", "Size of the table's data files.", |it| {
        it.summary.bytes as f64
    }),
    Metric::counter(
        "geminga_table_missed_messages_total",
        "Messages that were removed before they were copied.",
        |it| it.summary.missed as f64,
    ),
    Metric::gauge(
        "geminga_table_maintenance_failing",
        "1 while compaction or the deletion of files fails.",
        |it| f64::from(it.error.is_some()),
    ),
];

/// Adds the selected tables that this broker maintains, so that each is on one page.
pub(super) fn add(page: &mut Page, cluster: &Labels, rest: &Rest, is_visible: impl Fn(&TopicName) -> bool) {
    let mut tables = TableRecords(&rest.namespaces).list(None);
    tables.retain(|(topic, _)| is_visible(topic) && rest.backend.1.tables().is_maintained_here(topic));
    let by_topic = rest.metrics_level == MetricsLevel::Topic;
    for group in tables.chunk_by(|(one, _), (other, _)| !by_topic && one.namespace() == other.namespace()) {
        let topic = &group[0].0;
        let labels = cluster.with("namespace", topic.namespace());
        let labels = if by_topic { labels.with("topic", topic.as_str()) } else { labels };
        page.add_sums(SUMS, &labels, &group.iter().map(|(_, record)| &**record).collect::<Vec<_>>());
    }
}

/// Adds the lag of the topics that are copied into a table.
pub(super) fn add_lag(page: &mut Page, labels: &Labels, topics: &[&TopicStats]) {
    let lags = || topics.iter().filter_map(|topic| topic.table.as_ref());
    if let Some(seconds) = lags().map(|it| it.lag_seconds).max() {
        let messages: u64 = lags().map(|it| it.lag_messages).sum();
        let failing = lags().filter(|it| it.error.is_some()).count();
        page.gauge(
            "geminga_table_lag_messages",
            "Messages that wait to be copied into the table.",
            labels,
            messages as f64,
        );
        page.gauge(
            "geminga_table_lag_seconds",
            "How long the oldest of them has waited.",
            labels,
            seconds as f64,
        );
        page.gauge(
            "geminga_table_copy_failing",
            "1 while the copy into the table fails.",
            labels,
            failing as f64,
        );
    }
}
