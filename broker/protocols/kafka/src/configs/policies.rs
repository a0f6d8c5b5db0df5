//! Converts between topic configs and topic policies.
//!
//! The record keeps the configs as text, because policies have coarser units. If the REST API has changed a policy
//! since, the policy is reported instead of the text.

use super::definitions::{
    Definition, MESSAGE_BYTES, RECORD_BYTES, TIME_AFTER, TIME_BEFORE, TIMESTAMP_TYPE, invalid,
};
use crate::refusal::Refusal;
use geminga_broker_catalog::kafka_configs::{
    CLEANUP_POLICY, COPIED_RETENTION, Config, Configs, DEFAULT_RETENTION, DELETE_RETENTION,
    INTERNAL_SEGMENT_BYTES, MAX_COMPACTION_LAG, MIB, MIN_COMPACTION_LAG, MINUTE_MS, REPLICATION_FACTOR,
    RETENTION_BYTES, RETENTION_TIME, SEGMENT_BYTES, compaction_threshold, compacts, deletes,
    follow_namespace, has_copied_retention, inherited_retention, own_retention, to_units,
};
use geminga_broker_catalog::{Retention, TopicRecord};

const UNLIMITED: i64 = -1;

fn number(configs: &Configs, config: Config) -> Option<i64> {
    config.number(configs)
}

fn only_compacts(configs: &Configs) -> bool {
    compacts(configs) && !deletes(configs)
}

/// The policy for `max.message.bytes`, in which 0 would mean unlimited.
fn message_size_policy(configs: &Configs) -> Option<i32> {
    MESSAGE_BYTES.number(configs).map(|bytes: i32| bytes.max(1))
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

/// The configs that produce, fetch and metadata use.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct TopicSettings {
    pub(crate) requires_keys: bool,
    /// Readers get the compacted view even where the log still has all records.
    pub(crate) reads_compacted: bool,
    pub(crate) log_append_time: bool,
    /// How far a record's time may be before and after the broker's, in milliseconds.
    pub(crate) time_limits: [u64; 2],
    pub(crate) record_bytes_max: Option<usize>,
    pub(crate) replication_factor: usize,
}

impl TopicSettings {
    pub(crate) fn of(record: &TopicRecord) -> Self {
        let configs = &record.kafka_configs;
        let compacts = compacts(configs) && !lost_compaction(record);
        Self {
            requires_keys: compacts,
            reads_compacted: compacts
                && only_compacts(configs)
                && number(configs, MIN_COMPACTION_LAG) == Some(0),
            log_append_time: TIMESTAMP_TYPE.text(configs) == "LogAppendTime",
            time_limits: [TIME_BEFORE, TIME_AFTER].map(|limit| limit.number(configs).unwrap_or(u64::MAX)),
            record_bytes_max: RECORD_BYTES.number(configs),
            replication_factor: REPLICATION_FACTOR.number(configs).unwrap_or(1),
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
        Self { retention: retention.filter(|it| *it == inherited_retention(retention)), message_bytes }
    }

    /// The retention in effect with these configs.
    fn retention_for(self, configs: &Configs) -> Retention {
        if !deletes(configs) {
            // The compacted view is kept regardless. The log has to keep only tombstones and recent records.
            let log_ms = number(configs, DELETE_RETENTION).max(number(configs, MIN_COMPACTION_LAG));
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
        let is_set = configs.contains_key(RETENTION_TIME.name) || configs.contains_key(RETENTION_BYTES.name);
        (is_set || !deletes(configs)).then(|| self.retention_for(configs))
    }

    /// The record of a new topic.
    pub(crate) fn new_record(
        self,
        configs: Configs,
        replication_factor: i16,
    ) -> Result<TopicRecord, Refusal> {
        let mut record = TopicRecord::default();
        record.kafka_configs.insert(REPLICATION_FACTOR.name.to_owned(), replication_factor.to_string());
        self.write(&mut record, configs).map(|()| record)
    }

    /// Replaces a topic's configs. A policy changes only if a config behind it does.
    pub(crate) fn write(self, record: &mut TopicRecord, mut configs: Configs) -> Result<(), Refusal> {
        if number(&configs, MIN_COMPACTION_LAG) > number(&configs, MAX_COMPACTION_LAG) {
            return Err(invalid(format!("{} exceeds {}", MIN_COMPACTION_LAG.name, MAX_COMPACTION_LAG.name)));
        }
        let factor = REPLICATION_FACTOR.text(&record.kafka_configs);
        configs.insert(REPLICATION_FACTOR.name.to_owned(), factor.to_owned());
        let before = self.read(record);
        // A policy from the REST API sets both limits, even if one equals the inherited value.
        let mut inherits = record.policies.retention.is_none() || has_copied_retention(record);
        if only_compacts(&before) {
            // Only an explicit policy lets the compacted view expire.
            configs.entry(CLEANUP_POLICY.name.to_owned()).or_insert_with(|| "delete".to_owned());
        }
        let changed = |some: &[Config]| some.iter().any(|it| before.get(it.name) != configs.get(it.name));
        if changed(&[MESSAGE_BYTES]) {
            record.policies.max_message_size = message_size_policy(&configs);
        }
        let mut wanted = configs.clone();
        let sources: &[Config] = if deletes(&configs) {
            &[RETENTION_TIME, RETENTION_BYTES]
        } else {
            &[CLEANUP_POLICY, DELETE_RETENTION, MIN_COMPACTION_LAG]
        };
        if changed(sources) || deletes(&before) != deletes(&configs) {
            // The zeros of a policy that keeps nothing are no limits to carry over.
            if record.policies.retention.is_some_and(|it| it.time_minutes == 0) && deletes(&configs) {
                sources.iter().filter(|it| !changed(&[**it])).for_each(|it| drop(wanted.remove(it.name)));
            }
            record.policies.retention = self.retention_policy(&wanted);
            inherits |= record.policies.retention.is_none() || !deletes(&before);
        }
        if changed(&[CLEANUP_POLICY, SEGMENT_BYTES, INTERNAL_SEGMENT_BYTES])
            && (only_compacts(&before) || only_compacts(&configs))
        {
            record.policies.compaction_threshold =
                compaction_threshold(&configs).filter(|_| only_compacts(&configs));
        }
        record.kafka_configs = wanted;
        if inherits && deletes(&configs) {
            follow_namespace(record, self.retention);
        }
        Ok(())
    }

    /// The configs that are set on a topic.
    pub(crate) fn read(self, record: &TopicRecord) -> Configs {
        let mut configs = record.kafka_configs.clone();
        configs.remove(REPLICATION_FACTOR.name);
        configs.remove(COPIED_RETENTION.name);
        if lost_compaction(record) {
            configs.remove(CLEANUP_POLICY.name);
        }
        let message_bytes = record.policies.max_message_size.filter(|bytes| *bytes > 0);
        let mut overrides = Vec::new();
        if message_bytes != message_size_policy(&configs) {
            overrides.push((MESSAGE_BYTES, message_bytes.map(i64::from)));
        }
        if deletes(&configs) {
            let expected = retention_values(self.retention_for(&configs));
            for (index, name) in [RETENTION_TIME, RETENTION_BYTES].into_iter().enumerate() {
                let actual = own_retention(record, self.retention).map(|own| retention_values(own)[index]);
                overrides.extend((actual != Some(expected[index])).then_some((name, actual)));
            }
        }
        for (Config { name, .. }, value) in overrides {
            configs.remove(name);
            configs.extend(value.map(|value| (name.to_owned(), value.to_string())));
        }
        configs
    }

    /// The value of a config that is not set on the topic.
    pub(crate) fn default_of(self, config: &Definition) -> String {
        let [time, bytes] = retention_values(self.retention.unwrap_or(DEFAULT_RETENTION));
        match config.name {
            name if name == MESSAGE_BYTES.name => self.message_bytes.to_string(),
            name if name == RETENTION_TIME.name => time.to_string(),
            name if name == RETENTION_BYTES.name => bytes.to_string(),
            _ => config.default.to_owned(),
        }
    }
}
