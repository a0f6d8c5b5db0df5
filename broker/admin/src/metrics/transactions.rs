//! The metrics of the transaction coordinators on this broker.

use crate::stats::TopicStats;
use geminga_broker_rules::transaction::CoordinatorStats;
use geminga_common::metrics::{Labels, Metric, Page};
use geminga_common::names::TopicName;

const COORDINATOR: &[Metric<CoordinatorStats>] = &[
    Metric::gauge("pulsar_txn_active_count", "Transactions that have not ended.", |it| it.active as f64),
    Metric::counter("pulsar_txn_created_total", "Transactions opened.", |it| it.created as f64),
    Metric::counter("pulsar_txn_committed_total", "Transactions committed.", |it| it.committed as f64),
    Metric::counter("pulsar_txn_aborted_total", "Transactions aborted, including timeouts.", |it| {
        it.aborted as f64
    }),
    Metric::counter("pulsar_txn_timeout_total", "Transactions that timed out.", |it| it.timed_out as f64),
];

pub(super) fn add(page: &mut Page, labels: &Labels, topics: &[(TopicName, TopicStats)]) {
    for (id, stats) in topics
        .iter()
        .filter_map(|(name, stats)| name.partition_index().zip(stats.metrics.coordinator.as_ref()))
    {
        page.add_all(COORDINATOR, &labels.with("coordinator_id", id), stats);
    }
}
