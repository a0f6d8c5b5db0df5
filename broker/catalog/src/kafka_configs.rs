//! The Kafka topic configs that refine a topic's retention and compaction policies.

use crate::error::NamespaceError;
use crate::policy_values::Retention;
use crate::registry::Namespaces;
use crate::topic_policies::TopicRecord;
use geminga_common::names::TopicName;
use std::collections::BTreeMap;
use std::str::FromStr;

/// The configs that are set on a topic, by name.
pub type Configs = BTreeMap<String, String>;

/// The name and the default value of a config.
#[derive(Clone, Copy)]
pub struct Config {
    /// The name.
    pub name: &'static str,
    /// The value while it is not set; empty if that depends on the namespace or the broker.
    pub default: &'static str,
}

/// The default of the times that are unlimited.
pub const LONG_MAX: &str = "9223372036854775807";
/// A list of `compact` and `delete`.
pub const CLEANUP_POLICY: Config = Config::new("cleanup.policy", "delete");
/// How long a tombstone stays after its first compaction.
pub const DELETE_RETENTION: Config = Config::new("delete.retention.ms", "86400000");
/// The share of uncompacted bytes from which compaction runs.
pub const DIRTY_RATIO: Config = Config::new("min.cleanable.dirty.ratio", "0.5");
/// The age at which a record is compacted whatever the sizes.
pub const MAX_COMPACTION_LAG: Config = Config::new("max.compaction.lag.ms", LONG_MAX);
/// The age below which no record is compacted.
pub const MIN_COMPACTION_LAG: Config = Config::new("min.compaction.lag.ms", "0");
/// The exact size of the retention policy.
pub const RETENTION_BYTES: Config = Config::new("retention.bytes", "");
/// The exact time of the retention policy.
pub const RETENTION_TIME: Config = Config::new("retention.ms", "");
/// The size of the uncompacted records from which compaction runs.
pub const SEGMENT_BYTES: Config = Config::new("segment.bytes", "1073741824");
/// Overrides [`SEGMENT_BYTES`]. Kafka's test suites set it.
pub const INTERNAL_SEGMENT_BYTES: Config = Config::new("internal.segment.bytes", "");
/// The age of the uncompacted records from which compaction runs.
pub const SEGMENT_TIME: Config = Config::new("segment.ms", "604800000");
/// Clients do not see this as a config. It is stored among them because release 0.2 keeps unknown ones.
pub const REPLICATION_FACTOR: Config = Config::new("replication.factor", "1");
/// Also hidden from clients. It marks a retention policy in which the limits without a config are only copies of
/// inherited ones, which release 0.2 needs. Its value names the policy, so it is void once that release changes it.
pub const COPIED_RETENTION: Config = Config::new("retention.copied", "");

/// The unit of a retention policy's time.
pub const MINUTE_MS: i64 = 60_000;
/// The unit of a retention policy's size.
pub const MIB: i64 = 1 << 20;
/// Committed offsets keep no data, so a topic that Kafka clients use needs a retention.
pub const DEFAULT_RETENTION: Retention = Retention { time_minutes: 7 * 24 * 60, size_mb: -1 };
const COMPACTION_THRESHOLD_MAX: i64 = 64 * MIB;

impl Config {
    /// Declares a config.
    #[must_use]
    pub const fn new(name: &'static str, default: &'static str) -> Self {
        Self { name, default }
    }

    /// The value in effect.
    pub fn text(self, configs: &Configs) -> &str {
        configs.get(self.name).map_or(self.default, String::as_str)
    }

    /// The value in effect, if it is a number of this type.
    #[must_use]
    pub fn number<T: FromStr>(self, configs: &Configs) -> Option<T> {
        self.text(configs).parse().ok()
    }
}

/// Whether the cleanup policy lists `compact`.
#[must_use]
pub fn compacts(configs: &Configs) -> bool {
    CLEANUP_POLICY.text(configs).contains("compact")
}

/// Whether the cleanup policy lists `delete`.
#[must_use]
pub fn deletes(configs: &Configs) -> bool {
    CLEANUP_POLICY.text(configs).contains("delete")
}

/// The compaction threshold that stands for the segment size, if the cleanup policy compacts.
#[must_use]
pub fn compaction_threshold(configs: &Configs) -> Option<i64> {
    let bytes: i64 = INTERNAL_SEGMENT_BYTES.number(configs).or(SEGMENT_BYTES.number(configs))?;
    compacts(configs).then_some(bytes.min(COMPACTION_THRESHOLD_MAX))
}

/// Rounds up to at least one unit. A value that a policy cannot hold becomes unlimited.
#[must_use]
pub fn to_units(value: i64, unit: i64) -> i32 {
    u64::try_from(value)
        .ok()
        .and_then(|value| value.div_ceil(unit as u64).max(1).try_into().ok())
        .unwrap_or(-1)
}

/// The retention of a Kafka topic without its own. A namespace's retention of zero is the same as none.
#[must_use]
pub fn inherited_retention(of_namespace: Option<Retention>) -> Retention {
    of_namespace.filter(|it| it.time_minutes != 0 && it.size_mb != 0).unwrap_or(DEFAULT_RETENTION)
}

fn retention_text(retention: Retention) -> String {
    format!("{},{}", retention.time_minutes, retention.size_mb)
}

/// Whether the topic's retention policy has the mark [`COPIED_RETENTION`].
#[must_use]
pub fn has_copied_retention(record: &TopicRecord) -> bool {
    let marked = record.kafka_configs.get(COPIED_RETENTION.name).zip(record.policies.retention);
    deletes(&record.kafka_configs) && marked.is_some_and(|(mark, policy)| *mark == retention_text(policy))
}

/// Lets the limits without a config follow the namespace. A topic that would have no retention under release 0.2
/// gets a copy of the default.
pub fn follow_namespace(record: &mut TopicRecord, of_namespace: Option<Retention>) {
    if of_namespace != Some(inherited_retention(of_namespace)) {
        record.policies.retention.get_or_insert(DEFAULT_RETENTION);
    }
    let mark = record.policies.retention.map(|it| (COPIED_RETENTION.name.to_owned(), retention_text(it)));
    record.kafka_configs.extend(mark);
}

/// A topic's retention policy, with the current values of the limits that it inherits. `None` if it inherits both.
#[must_use]
pub fn own_retention(record: &TopicRecord, of_namespace: Option<Retention>) -> Option<Retention> {
    let stored = record.policies.retention?;
    if !has_copied_retention(record) {
        return Some(stored);
    }
    let inherited = inherited_retention(of_namespace);
    let [time, size] = [RETENTION_TIME, RETENTION_BYTES]
        .map(|it| record.kafka_configs.contains_key(it.name).then_some(stored));
    time.or(size).map(|_| Retention {
        time_minutes: time.unwrap_or(inherited).time_minutes,
        size_mb: size.unwrap_or(inherited).size_mb,
    })
}

/// Records that Kafka clients use a topic, which gives it [`inherited_retention`].
///
/// # Errors
/// Metadata errors.
pub async fn adopt(namespaces: &Namespaces, topic: &TopicName) -> Result<(), NamespaceError> {
    let Config { name, default } = REPLICATION_FACTOR;
    let of_namespace = namespaces.policies(topic.namespace()).and_then(|it| it.retention_policies);
    let mark = |record: &mut TopicRecord| {
        if record.kafka_configs.is_empty() && record.policies.retention.is_none() {
            follow_namespace(record, of_namespace);
        }
        record.kafka_configs.entry(name.to_owned()).or_insert_with(|| default.to_owned());
        Ok(())
    };
    namespaces.update_topic_record(topic, mark).await
}

/// Follows up on a retention policy that an administrator has set: it replaces the more exact configs.
pub fn retention_replaced(record: &mut TopicRecord) {
    let configs = &mut record.kafka_configs;
    configs.remove(COPIED_RETENTION.name);
    if deletes(configs) && !configs.is_empty() {
        configs.insert(REPLICATION_FACTOR.name.to_owned(), REPLICATION_FACTOR.text(configs).to_owned());
        configs.retain(|name, _| name != RETENTION_TIME.name && name != RETENTION_BYTES.name);
    }
}

/// Follows up on a compaction threshold that an administrator has changed. The short retention of a compacted log
/// ends with its compaction.
pub fn threshold_replaced(record: &mut TopicRecord) {
    if !deletes(&record.kafka_configs) && record.policies.compaction_threshold.is_none_or(|bytes| bytes <= 0)
    {
        record
            .policies
            .retention
            .take_if(|it| (1..DEFAULT_RETENTION.time_minutes).contains(&it.time_minutes));
    }
}
