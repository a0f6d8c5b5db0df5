//! The policies that remove messages by their age. They act on a restored topic at once, however old its backup is.

use super::errors::invalid;
use super::{cursors, records};
use crate::error::TopicError;
use crate::policies::TopicPolicies;
use crate::topics::Topics;
use geminga_broker_backup::calls::{AgeLimits, RestoreNamespace};
use geminga_broker_backup::image::{RecordKind, TopicImage};
use geminga_broker_catalog::clusters::is_replicator;
use geminga_broker_catalog::{
    self as catalog, BacklogQuota, BacklogQuotaType, Policies, QuotaPolicy, Retention, TopicRecord,
    kafka_configs,
};
use geminga_broker_storage::compacted::Summary;
use geminga_broker_storage::cursor::TopicCursors;
use geminga_common::names::{Domain, NamespaceName, TopicName};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The limits of the topics that have any.
pub(super) fn of_topics(
    topics: &Topics,
    request: &RestoreNamespace,
    namespace: &NamespaceName,
    policies: Policies,
) -> Result<Vec<AgeLimits>, TopicError> {
    let keys = &topics.storage.keys;
    let prefix = keys.topic_settings_prefix(namespace);
    let mut settings = HashMap::new();
    for record in request.image.records.iter().filter(|record| record.kind() == RecordKind::TopicSettings) {
        let restored = records::topic_settings(request, &record.value)?;
        settings.insert(format!("{prefix}{}", record.name), Arc::new(restored));
    }
    let policies = Arc::new(policies);
    let declared = cursors::declared_ttls(&request.image, namespace, &topics.context.formats)?;
    let mut all = Vec::new();
    for image in &request.image.topics {
        let name = TopicName::new(Domain::Persistent, namespace.clone(), &image.name).map_err(invalid)?;
        let own = settings.get(&keys.topic_settings(&name.base())).cloned();
        let mut limits = of_topic(image, &topics.context.policies.preview(&name, own, policies.clone()))?;
        if let Some(ttl) = declared.get(&name).filter(|_| !request.keeps_expired) {
            limits.ttl_ms = Some(limits.ttl_ms.map_or(ttl.ms, |ms| ms.min(ttl.ms)));
        }
        if limits.retention_ms.or(limits.ttl_ms).is_some() {
            all.push(limits);
        }
    }
    Ok(all)
}

fn of_topic(image: &TopicImage, policies: &TopicPolicies) -> Result<AgeLimits, TopicError> {
    let subscriptions = TopicCursors::decode(&image.cursors).map_err(invalid)?.subscriptions;
    let restored = subscriptions.iter().filter(|(name, ..)| !is_replicator(name.as_str()));
    let backlog_start = restored.map(|(.., cursor)| cursor.acked.floor).min();
    let is_compacted = image.view.is_some() || policies.compaction_threshold.is_some();
    // A view that does not expire keeps the value of every key.
    let retention = policies.view_retention().or(Some(policies.backlog.retention).filter(|_| !is_compacted));
    let summary =
        image.view.as_ref().map(|view| Summary::decode(&view.summary)).transpose().map_err(invalid)?;
    Ok(AgeLimits {
        topic: image.id,
        backlog_start: backlog_start.map_or(image.log.end, Into::into),
        retention_ms: retention.and_then(|retention| retention.time_ms).filter(|ms| *ms > 0),
        ttl_ms: policies.backlog.expire_after_ms(),
        view_entries: summary.map_or(0, |summary| summary.entries),
    })
}

/// Removes the limits from a namespace's policies, and overrides those in the broker's defaults.
pub(super) fn lift_in_namespace(policies: &mut Policies, defaults: &catalog::TopicPolicies) {
    if let Some(retention) = without_time_limit(policies.retention_policies.or(defaults.retention)) {
        policies.retention_policies = Some(retention);
    }
    if policies.message_ttl_in_seconds.or(defaults.message_ttl_seconds).is_some_and(|seconds| seconds > 0) {
        policies.message_ttl_in_seconds = Some(0);
    }
    lift_quota(&mut policies.backlog_quota_map, defaults.backlog_quotas.get(&BacklogQuotaType::MessageAge));
}

/// Removes the limits from a topic's settings. `of_namespace` is the retention policy in the backup.
pub(super) fn lift_in_topic(record: &mut TopicRecord, of_namespace: Option<Retention>) {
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
fn without_time_limit(retention: Option<Retention>) -> Option<Retention> {
    retention.filter(|old| old.time_minutes > 0).map(|old| Retention { time_minutes: -1, ..old })
}

fn lift_quota(quotas: &mut BTreeMap<BacklogQuotaType, BacklogQuota>, default: Option<&BacklogQuota>) {
    let evicts = |quota: &&BacklogQuota| {
        quota.limit_time > 0 && quota.policy == Some(QuotaPolicy::ConsumerBacklogEviction)
    };
    if let Some(quota) = quotas.get(&BacklogQuotaType::MessageAge).or(default).filter(evicts).cloned() {
        quotas.insert(BacklogQuotaType::MessageAge, BacklogQuota { limit_time: -1, ..quota });
    }
}
