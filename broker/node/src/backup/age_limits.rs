//! The policies that remove messages by their age. They act on a restored topic at once, however old its backup is.

use super::cursors;
use super::errors::invalid;
use super::topic_settings::{lift_quota, without_time_limit};
use crate::backup::topic_settings::topic_settings;
use geminga_broker_backup::calls::{AgeLimits, RestoreNamespace};
use geminga_broker_backup::image::{RecordKind, TopicImage};
use geminga_broker_catalog::reserved::is_copying;
use geminga_broker_catalog::{self as catalog, BacklogQuotaType, Policies};
use geminga_broker_rules::TopicError;
use geminga_broker_rules::policies::TopicPolicies;
use geminga_broker_storage::compacted::Summary;
use geminga_broker_storage::cursor::TopicCursors;
use geminga_broker_topic::loading::Topics;
use geminga_common::names::{Domain, NamespaceName, TopicName};
use std::collections::HashMap;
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
        let restored = topic_settings(request, &record.value)?;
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
    let restored = subscriptions.iter().filter(|(name, ..)| !is_copying(name.as_str()));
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
