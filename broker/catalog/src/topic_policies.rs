//! Topic-level policies and properties. Each topic that has any gets one record under `tp/`. All partitions
//! of a partitioned topic share one record, so lookups use the base name.
//!
//! Pulsar keeps these in a system topic, where they are unavailable during replay. Here they are ordinary
//! metadata.

use crate::policies::SubscriptionTypeName;
use crate::policy_values::{
    BacklogQuota, BacklogQuotaType, DelayedDelivery, DispatchRate, InactiveTopicPolicies, OffloadPolicies,
    Persistence, PublishRate, Retention, SchemaCompatibility, SubscribeRate,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Topic-level policies. Where a field is `None`, the namespace's policy applies.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicPolicies {
    /// Seconds after which unacknowledged messages expire.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "super::lenient_json::opt_int")]
    pub message_ttl_seconds: Option<i32>,
    /// Retention of acknowledged messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention: Option<Retention>,
    /// Ensemble size and quorums of ledgers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub persistence: Option<Persistence>,
    /// Backlog quotas.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub backlog_quotas: BTreeMap<BacklogQuotaType, BacklogQuota>,
    /// Broker-side deduplication.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deduplication: Option<bool>,
    /// Seconds between deduplication snapshots.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "super::lenient_json::opt_int")]
    pub deduplication_snapshot_seconds: Option<i32>,
    /// Delayed delivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delayed_delivery: Option<DelayedDelivery>,
    /// Deletion of the topic when it is inactive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inactive: Option<InactiveTopicPolicies>,
    /// Maximum number of producers.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "super::lenient_json::opt_int")]
    pub max_producers: Option<i32>,
    /// Maximum number of consumers.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "super::lenient_json::opt_int")]
    pub max_consumers: Option<i32>,
    /// Maximum message size in bytes.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "super::lenient_json::opt_int")]
    pub max_message_size: Option<i32>,
    /// Maximum number of consumers per subscription.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "super::lenient_json::opt_int")]
    pub max_consumers_per_subscription: Option<i32>,
    /// Maximum number of subscriptions.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "super::lenient_json::opt_int")]
    pub max_subscriptions: Option<i32>,
    /// Maximum unacknowledged messages per consumer.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "super::lenient_json::opt_int")]
    pub max_unacked_on_consumer: Option<i32>,
    /// Maximum unacknowledged messages per subscription.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "super::lenient_json::opt_int")]
    pub max_unacked_on_subscription: Option<i32>,
    /// Publish rate limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publish_rate: Option<PublishRate>,
    /// Dispatch rate limit of the topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dispatch_rate: Option<DispatchRate>,
    /// Dispatch rate limit of each subscription.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subscription_dispatch_rate: Option<DispatchRate>,
    /// Dispatch rate limits of single subscriptions, by name. They override `subscription_dispatch_rate`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub dispatch_rate_by_subscription: BTreeMap<String, DispatchRate>,
    /// Subscribe rate limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subscribe_rate: Option<SubscribeRate>,
    /// Backlog size in bytes that triggers compaction.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "super::lenient_json::opt_int")]
    pub compaction_threshold: Option<i64>,
    /// When closed ledgers are offloaded to the object store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offload: Option<OffloadPolicies>,
    /// Subscription types allowed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subscription_types: Option<BTreeSet<SubscriptionTypeName>>,
    /// Which schema changes are accepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schema_compatibility: Option<SchemaCompatibility>,
    /// Whether a topic that has a schema rejects producers without one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schema_validation_enforced: Option<bool>,
    /// Whether Pulsar's schemas and the topic's subject are one history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schema_conversion: Option<bool>,
    /// Whether subscriptions are created automatically.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub auto_subscription_creation: Option<bool>,
    /// Minutes after which a subscription without consumers is deleted; 0 disables deletion.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "super::lenient_json::opt_int")]
    pub subscription_expiration_minutes: Option<i32>,
    /// The clusters that hold the topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replication_clusters: Option<BTreeSet<String>>,
    /// Dispatch rate limit of each replicator.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicator_dispatch_rate: Option<DispatchRate>,
    /// Whether dispatch waits when acknowledgement state cannot be stored. It always does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dispatcher_pause: Option<bool>,
    /// The topic's Iceberg table.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub table: Option<geminga_api::tables::TablePolicy>,
}

/// The stored policies and properties of a topic.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicRecord {
    /// Topic-level policies.
    pub policies: TopicPolicies,
    /// User-defined properties.
    pub properties: BTreeMap<String, String>,
    /// The topic configs that Kafka clients have set. It is not empty once they use the topic.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub kafka_configs: BTreeMap<String, String>,
    /// Set if a mirror has created the topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror: Option<crate::mirrors::TopicMirror>,
}

impl TopicRecord {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
