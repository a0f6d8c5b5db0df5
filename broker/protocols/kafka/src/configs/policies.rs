//! Converts between topic configs and topic policies.
//!
//! The record keeps the configs as text, because policies have coarser units. If the REST API has changed a policy
//! since, the policy is reported instead of the text.

use super::definitions::{
    CLEANUP_POLICY, COMPACTION_LAG, DELETE_RETENTION, Definition, MESSAGE_BYTES, RETENTION_BYTES,
    RETENTION_TIME, SEGMENT_BYTES, TIMESTAMP_TYPE, definition, invalid, items,
};
use crate::refusal::Refusal;
use geminga_broker_catalog::{Retention, TopicRecord};
use std::collections::BTreeMap;

const MINUTE_MS: i64 = 60_000;
const MIB: i64 = 1 << 20;
const UNLIMITED: i64 = -1;
/// Committed offsets keep no data, so a topic that is created through Kafka needs a retention.
const DEFAULT_RETENTION: Retention = Retention { time_minutes: 7 * 24 * 60, size_mb: UNLIMITED };
const COMPACTION_THRESHOLD_MAX: i64 = 64 * MIB;

/// The configs that are set on a topic, by name.
pub(crate) type Configs = BTreeMap<String, String>;

fn text<'a>(configs: &'a Configs, name: &str) -> &'a str {
    configs.get(name).map_or_else(|| definition(name).map_or("", |known| known.default), String::as_str)
}

fn number(configs: &Configs, name: &str) -> Option<i64> {
    text(configs, name).parse().ok()
}

fn has_policy(configs: &Configs, policy: &str) -> bool {
    items(text(configs, CLEANUP_POLICY)).any(|item| item == policy)
}

fn only_compacts(configs: &Configs) -> bool {
    has_policy(configs, "compact") && !has_policy(configs, "delete")
}

/// Rounds up to at least one unit. A value that a policy cannot hold becomes unlimited.
fn to_units(value: i64, unit: i64) -> i32 {
    u64::try_from(value)
        .ok()
        .and_then(|value| value.div_ceil(unit as u64).max(1).try_into().ok())
        .unwrap_or(-1)
}

/// The values of `retention.ms` and `retention.bytes`.
fn retention_values(retention: Retention) -> [i64; 2] {
    [i64::from(retention.time_minutes) * MINUTE_MS, retention.size_mb.saturating_mul(MIB)]
        .map(|value| value.max(UNLIMITED))
}

/// Whether the REST API has turned the topic's compaction off.
fn lost_compaction(record: &TopicRecord) -> bool {
    only_compacts(&record.kafka_configs)
        && record.policies.compaction_threshold.is_none_or(|bytes| bytes <= 0)
}

/// The configs that produce and fetch enforce.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct TopicSettings {
    pub(crate) requires_keys: bool,
    /// Readers get the compacted view even where the log still has all records.
    pub(crate) reads_compacted: bool,
    pub(crate) log_append_time: bool,
}

impl TopicSettings {
    pub(crate) fn of(record: &TopicRecord) -> Self {
        let configs = &record.kafka_configs;
        let compacts = has_policy(configs, "compact") && !lost_compaction(record);
        Self {
            requires_keys: compacts,
            reads_compacted: compacts && only_compacts(configs) && number(configs, COMPACTION_LAG) == Some(0),
            log_append_time: text(configs, TIMESTAMP_TYPE) == "LogAppendTime",
        }
    }
}

/// The values that a topic inherits from its namespace and the broker.
#[derive(Clone, Copy)]
pub(crate) struct Inherited {
    retention: Option<Retention>,
    message_bytes: usize,
}

impl Inherited {
    /// A namespace's retention of zero is the same as none.
    pub(crate) fn new(retention: Option<Retention>, message_bytes: usize) -> Self {
        Self { retention: retention.filter(|it| it.time_minutes != 0 && it.size_mb != 0), message_bytes }
    }

    /// The retention in effect with these configs.
    fn retention_for(self, configs: &Configs) -> Retention {
        if !has_policy(configs, "delete") {
            // The compacted view is kept regardless. The log has to keep only tombstones and recent records.
            let log_ms = number(configs, DELETE_RETENTION).max(number(configs, COMPACTION_LAG));
            let log_ms = log_ms.filter(|_| only_compacts(configs)).unwrap_or(UNLIMITED);
            return Retention { time_minutes: to_units(log_ms, MINUTE_MS), size_mb: UNLIMITED };
        }
        let base = self.retention.unwrap_or(DEFAULT_RETENTION);
        Retention {
            time_minutes: number(configs, RETENTION_TIME)
                .map_or(base.time_minutes, |ms| to_units(ms, MINUTE_MS)),
            size_mb: number(configs, RETENTION_BYTES)
                .map_or(base.size_mb, |bytes| to_units(bytes, MIB).into()),
        }
    }

    /// The topic's own retention policy. `None` lets it follow the namespace's.
    fn retention_policy(self, configs: &Configs) -> Option<Retention> {
        let is_set = configs.contains_key(RETENTION_TIME) || configs.contains_key(RETENTION_BYTES);
        (is_set || self.retention.is_none() || !has_policy(configs, "delete"))
            .then(|| self.retention_for(configs))
    }

    /// The record of a new topic.
    pub(crate) fn new_record(self, configs: Configs) -> Result<TopicRecord, Refusal> {
        let mut record = TopicRecord::default();
        record.policies.retention = self.retention_policy(&Configs::new());
        self.write(&mut record, configs).map(|()| record)
    }

    /// Replaces a topic's configs. A policy changes only if a config behind it does.
    pub(crate) fn write(self, record: &mut TopicRecord, mut configs: Configs) -> Result<(), Refusal> {
        let before = self.read(record);
        if only_compacts(&before) {
            // Only an explicit policy lets the compacted view expire.
            configs.entry(CLEANUP_POLICY.to_owned()).or_insert_with(|| "delete".to_owned());
        }
        let changed = |names: &[&str]| names.iter().any(|name| before.get(*name) != configs.get(*name));
        if changed(&[MESSAGE_BYTES]) {
            let (bytes, max) = (number(&configs, MESSAGE_BYTES), self.message_bytes);
            if let Some(bytes) = bytes.filter(|bytes| *bytes > max as i64) {
                return Err(invalid(format!(
                    "{MESSAGE_BYTES} is {bytes}, but the broker's max_message_size is {max}"
                )));
            }
            record.policies.max_message_size = bytes.map(|bytes| bytes as i32);
        }
        if changed(&[CLEANUP_POLICY, RETENTION_TIME, RETENTION_BYTES, DELETE_RETENTION, COMPACTION_LAG]) {
            record.policies.retention = self.retention_policy(&configs);
        }
        if changed(&[CLEANUP_POLICY, SEGMENT_BYTES]) && (only_compacts(&before) || only_compacts(&configs)) {
            let bytes = number(&configs, SEGMENT_BYTES).filter(|_| only_compacts(&configs));
            record.policies.compaction_threshold = bytes.map(|bytes| bytes.min(COMPACTION_THRESHOLD_MAX));
        }
        record.kafka_configs = configs;
        Ok(())
    }

    /// The configs that are set on a topic.
    pub(crate) fn read(self, record: &TopicRecord) -> Configs {
        let mut configs = record.kafka_configs.clone();
        if lost_compaction(record) {
            configs.remove(CLEANUP_POLICY);
        }
        let message_bytes = record.policies.max_message_size.filter(|bytes| *bytes > 0);
        let mut overrides = vec![(MESSAGE_BYTES, message_bytes.map(i64::from))];
        if has_policy(&configs, "delete") {
            let expected = retention_values(self.retention_for(&configs));
            for (index, name) in [RETENTION_TIME, RETENTION_BYTES].into_iter().enumerate() {
                let actual = record.policies.retention.map(|own| retention_values(own)[index]);
                overrides.extend((actual != Some(expected[index])).then_some((name, actual)));
            }
        }
        for (name, value) in overrides {
            configs.remove(name);
            configs.extend(value.map(|value| (name.to_owned(), value.to_string())));
        }
        configs
    }

    /// The value of a config that is not set on the topic.
    pub(crate) fn default_of(self, record: &TopicRecord, config: &Definition) -> String {
        let [time, bytes] = retention_values(self.retention.unwrap_or(DEFAULT_RETENTION));
        match config.name {
            MESSAGE_BYTES => self.message_bytes.to_string(),
            RETENTION_TIME if self.retention.or(record.policies.retention).is_none() => "0".to_owned(),
            RETENTION_TIME => time.to_string(),
            RETENTION_BYTES => bytes.to_string(),
            _ => config.default.to_owned(),
        }
    }
}
