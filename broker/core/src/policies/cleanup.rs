//! Refines the retention and compaction policies of a topic that Kafka clients use, by its topic configs.

use super::TopicPolicies;
use geminga_broker_catalog::kafka_configs::{self as configs, Config, MIB, MINUTE_MS};
use geminga_broker_catalog::{self as catalog, TopicRecord};
use geminga_broker_storage::managed_ledger::Retention;

/// Kafka's rules for compaction. [`configs`] describes the numbers.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Cleanup {
    pub(super) compacts: bool,
    pub(super) view_retention: Option<Retention>,
    pub(crate) tombstone_ms: u64,
    pub(crate) lag_min_ms: u64,
    pub(crate) lag_max_ms: u64,
    pub(crate) segment_ms: u64,
    pub(crate) dirty_ratio: f64,
}

pub(super) fn apply(
    policies: &mut TopicPolicies,
    record: &TopicRecord,
    of_namespace: Option<catalog::Retention>,
) {
    let (set, own) = (&record.kafka_configs, &record.policies);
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
        policies.compaction_threshold = Some(bytes as u64);
    }
    let compacts = configs::compacts(set) && policies.compaction_threshold.is_some();
    let view_expires = set.contains_key(configs::CLEANUP_POLICY.name)
        && configs::deletes(set)
        && (compacts || policies.compaction_threshold.is_none());
    let time = |config: Config| config.number(set).unwrap_or(u64::MAX);
    let cleanup = Cleanup {
        compacts,
        view_retention: view_expires.then_some(retention),
        tombstone_ms: time(configs::DELETE_RETENTION),
        lag_min_ms: time(configs::MIN_COMPACTION_LAG),
        lag_max_ms: time(configs::MAX_COMPACTION_LAG),
        segment_ms: time(configs::SEGMENT_TIME),
        dirty_ratio: configs::DIRTY_RATIO.number(set).unwrap_or(0.0),
    };
    policies.backlog.retention = retention;
    if compacts && view_expires {
        // The view is kept without a time limit, but the original entries need not be.
        policies.backlog.retention.time_ms.get_or_insert(cleanup.tombstone_ms);
    }
    policies.cleanup = Some(Box::new(cleanup));
}
