//! Gives the topic of a stream its retention, because no subscription keeps its messages.

use crate::queue::types::{QueueError, Settings};
use bytes::Bytes;
use geminga_broker_catalog::kafka_configs::{
    MIB, MINUTE_MS, REPLICATION_FACTOR, RETENTION_BYTES, RETENTION_TIME, to_units,
};
use geminga_broker_catalog::{Retention, TopicRecord};
use geminga_broker_gateway::table::Rows;
use geminga_broker_gateway::{Core, DerivedState};
use geminga_broker_rules::TopicError;
use geminga_common::names::TopicName;

/// The row with the limits that were last applied. An administrator's later change of the retention thus stays.
const APPLIED_KEY: Bytes = Bytes::from_static(b"stream-limits");

/// `own_rows` is set if the stream has created the topic. Any other topic keeps the retention that it has.
pub(super) async fn apply(
    core: &Core,
    topic: &TopicName,
    settings: &Settings,
    own_rows: Option<&mut (DerivedState, Rows)>,
) -> Result<(), QueueError> {
    let [time, size] = [settings.message_ttl_ms, settings.max_bytes].map(|it| it.map_or(-1, |it| it as i64));
    let Some((state, rows)) = own_rows else {
        if (time, size) != (-1, -1) {
            return Err(QueueError::Refused(format!(
                "topic {topic} existed before the stream. Set its retention instead of a limit"
            )));
        }
        let catalog = core.catalog();
        let topic = topic.base();
        let record = catalog.topic_record(&topic).unwrap_or_default();
        let inherited = catalog.policies(topic.namespace()).and_then(|it| it.retention_policies);
        let is_kept = !record.kafka_configs.is_empty()
            || record.policies.retention.or(inherited).is_some_and(|it| it.time_minutes != 0);
        return if is_kept { Ok(()) } else { store(core, &topic, -1, -1).await };
    };
    let limits = Bytes::from(format!("{time},{size}"));
    if rows.get(&APPLIED_KEY) != Some(&limits) {
        store(core, topic, time, size).await?;
        state.write(vec![(APPLIED_KEY, Some(limits.clone()))]).await?;
        rows.insert(APPLIED_KEY, limits);
    }
    Ok(())
}

/// The policy has minutes and MiB, so the exact limits are stored as for a Kafka topic.
async fn store(core: &Core, topic: &TopicName, time_ms: i64, bytes: i64) -> Result<(), QueueError> {
    let change = |record: &mut TopicRecord| {
        record.policies.retention = Some(Retention {
            time_minutes: to_units(time_ms, MINUTE_MS),
            size_mb: to_units(bytes, MIB).into(),
        });
        let configs = &mut record.kafka_configs;
        configs
            .entry(REPLICATION_FACTOR.name.to_owned())
            .or_insert_with(|| REPLICATION_FACTOR.default.to_owned());
        configs.extend(
            [(RETENTION_TIME, time_ms), (RETENTION_BYTES, bytes)]
                .map(|(config, value)| (config.name.to_owned(), value.to_string())),
        );
        Ok(())
    };
    Ok(core
        .catalog()
        .update_topic_record(topic, change)
        .await
        .map_err(|error| TopicError::namespace(topic, error))?)
}
