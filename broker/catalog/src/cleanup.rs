//! Refines the retention and compaction policies of a topic that Kafka clients use, by its topic configs.

use crate::kafka_configs::{self as configs, Config, MIB, MINUTE_MS};
use crate::policy_values;
use crate::topic_policies::TopicRecord;
use geminga_broker_storage::managed_ledger::Retention;

/// Rules for retention and compaction that replace those of the policies.
#[derive(Clone, PartialEq, Debug)]
pub struct Cleanup {
    /// The retention of the original entries.
    pub retention: Retention,
    /// The uncompacted bytes from which compaction runs.
    pub compaction_threshold: Option<u64>,
    /// Whether the times and the ratio below decide when compaction runs.
    pub compacts: bool,
    /// The retention of the compacted view, if it expires.
    pub view_retention: Option<Retention>,
    /// How long a tombstone stays after its first compaction.
    pub tombstone_ms: u64,
    /// The age below which no message is compacted.
    pub lag_min_ms: u64,
    /// The age at which a message is compacted whatever the sizes.
    pub lag_max_ms: u64,
    /// The age of the uncompacted messages from which compaction runs.
    pub segment_ms: u64,
    /// The share of uncompacted bytes from which compaction runs.
    pub dirty_ratio: f64,
}

impl Cleanup {
    /// The rules of a topic, or `None` if it has no configs. `compaction_threshold` is that of its policies.
    #[must_use]
    pub fn of(
        record: &TopicRecord,
        of_namespace: Option<policy_values::Retention>,
        mut compaction_threshold: Option<u64>,
    ) -> Option<Self> {
        let set = &record.kafka_configs;
        let own = &record.policies;
        if set.is_empty() {
            return None;
        }
        let own_retention = configs::own_retention(record, of_namespace);
        let policy = own_retention.unwrap_or(configs::inherited_retention(of_namespace));
        // A config is exact, but applies only while the policy is its rounded value: the REST API may change that.
        let exact = |config: Config, units: i64, unit: i64| {
            let is_current = |value: &i64| {
                own_retention.is_some()
                    && configs::deletes(set)
                    && i64::from(configs::to_units(*value, unit)) == units
            };
            u64::try_from(config.number(set).filter(is_current).unwrap_or(units.saturating_mul(unit))).ok()
        };
        let retention = Retention {
            time_ms: exact(configs::RETENTION_TIME, policy.time_minutes.into(), MINUTE_MS),
            // Kafka keeps its open segment even at 0.
            size_bytes: exact(configs::RETENTION_BYTES, policy.size_mb, MIB)
                .map(|bytes| if bytes == 0 && policy.size_mb > 0 { MIB as u64 } else { bytes }),
        };
        // `compact,delete` stores no threshold, because release 0.2 would then keep the view for ever.
        if let Some(bytes) = configs::compaction_threshold(set)
            && configs::deletes(set)
            && own.compaction_threshold.is_none()
        {
            compaction_threshold = Some(bytes as u64);
        }
        let compacts = configs::compacts(set) && compaction_threshold.is_some();
        let view_expires = set.contains_key(configs::CLEANUP_POLICY.name)
            && configs::deletes(set)
            && (compacts || compaction_threshold.is_none());
        let time = |config: Config| config.number(set).unwrap_or(u64::MAX);
        let mut cleanup = Self {
            retention,
            compaction_threshold,
            compacts,
            view_retention: view_expires.then_some(retention),
            tombstone_ms: time(configs::DELETE_RETENTION),
            lag_min_ms: time(configs::MIN_COMPACTION_LAG),
            lag_max_ms: time(configs::MAX_COMPACTION_LAG),
            segment_ms: time(configs::SEGMENT_TIME),
            dirty_ratio: configs::DIRTY_RATIO.number(set).unwrap_or(0.0),
        };
        if compacts && view_expires {
            // The view is kept without a time limit, but the original entries need not be.
            cleanup.retention.time_ms.get_or_insert(cleanup.tombstone_ms);
        }
        Some(cleanup)
    }
}
