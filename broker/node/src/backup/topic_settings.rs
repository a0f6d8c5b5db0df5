//! The settings with which a topic is restored.

use super::errors::invalid;
use geminga_broker_backup::calls::RestoreNamespace;
use geminga_broker_backup::image::RecordKind;
use geminga_broker_catalog::{
    BacklogQuota, BacklogQuotaType, Policies, QuotaPolicy, Retention, TopicRecord, decode, kafka_configs,
};
use geminga_broker_rules::TopicError;
use std::collections::BTreeMap;

pub(crate) fn stored_policies(request: &RestoreNamespace) -> Result<Policies, TopicError> {
    let record = request.image.records.iter().find(|it| it.kind == i32::from(RecordKind::Namespace));
    decode(&record.ok_or_else(|| invalid("no policies"))?.value).map_err(invalid)
}

/// The settings of a restored topic. It is not replicated, and is no longer a mirror.
pub(crate) fn topic_settings(request: &RestoreNamespace, stored: &[u8]) -> Result<TopicRecord, TopicError> {
    let mut it: TopicRecord = decode(stored).map_err(invalid)?;
    it.mirror = None;
    it.policies.replication_clusters = None;
    if request.uses_default_storage {
        it.policies.persistence = None;
        it.policies.offload = None;
    }
    if request.keeps_expired {
        lift_in_topic(&mut it, stored_policies(request)?.retention_policies);
    }
    Ok(it)
}

/// Removes the limits from a topic's settings. `of_namespace` is the retention policy in the backup.
pub(crate) fn lift_in_topic(record: &mut TopicRecord, of_namespace: Option<Retention>) {
    let retention = if record.kafka_configs.is_empty() {
        record.policies.retention
    } else if kafka_configs::deletes(&record.kafka_configs) {
        kafka_configs::own_retention(record, of_namespace)
            .or(Some(kafka_configs::inherited_retention(of_namespace)))
    } else {
        None
    };
    if let Some(retention) = without_time_limit(retention) {
        record.policies.retention = Some(retention);
        kafka_configs::retention_replaced(record);
    }
    record.policies.message_ttl_seconds.take_if(|seconds| *seconds > 0);
    lift_quota(&mut record.policies.backlog_quotas, None);
}

/// `None` if the policy needs no change.
pub(crate) fn without_time_limit(retention: Option<Retention>) -> Option<Retention> {
    retention.filter(|old| old.time_minutes > 0).map(|old| Retention { time_minutes: -1, ..old })
}

pub(crate) fn lift_quota(
    quotas: &mut BTreeMap<BacklogQuotaType, BacklogQuota>,
    default: Option<&BacklogQuota>,
) {
    let evicts = |quota: &&BacklogQuota| {
        quota.limit_time > 0 && quota.policy == Some(QuotaPolicy::ConsumerBacklogEviction)
    };
    if let Some(quota) = quotas.get(&BacklogQuotaType::MessageAge).or(default).filter(evicts).cloned() {
        quotas.insert(BacklogQuotaType::MessageAge, BacklogQuota { limit_time: -1, ..quota });
    }
}
