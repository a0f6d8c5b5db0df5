//! The stats of a topic, with the figures that only `/metrics` reports.

/// The stats of a topic.
pub type TopicStats = geminga_api::stats::TopicStats<TopicMetrics>;

/// The figures that the JSON leaves out.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct TopicMetrics {
    /// Offload metrics.
    pub offload: Option<geminga_offload::meters::OffloadStats>,
    /// Offloaded ledgers whose bookie copies await deletion.
    pub offload_releases_waiting: u64,
    /// The transaction coordinator that the topic hosts.
    pub coordinator: Option<geminga_broker_rules::transaction::CoordinatorStats>,
    /// Rates of storage writes and reads.
    pub storage_rates: Option<Box<geminga_broker_topic::storage_rates::StorageRates>>,
}
