//! The policies of namespaces and topics: path, stored field, type and validation rule.

use super::EmptyObject;
use super::policy_checks::Check;
use crate::record_schemas::{Stored, StoredSchema, infer};
use crate::response::SchemaFn;
use geminga_api::tables::TablePolicy;
use geminga_broker_catalog::{
    AutoSubscriptionCreation, AutoTopicCreation, DelayedDelivery, DispatchRate, InactiveTopicPolicies,
    OffloadPolicies, Persistence, Policies, PublishRate, Retention, SchemaCompatibility, SubscribeRate,
};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Value, json};

/// Describes one namespace or topic policy: its REST path, where it is stored and how it is validated.
pub(super) struct Row {
    /// The last segment of the policy's path.
    pub(super) path: &'static str,
    /// The JSON field that holds this policy in the stored policies record.
    pub(super) field: &'static str,
    pub(super) check: Check,
    /// Generates the JSON schema of the policy's value.
    pub(super) schema: SchemaFn,
    /// Whether the policy's value is stored in a map keyed by cluster name.
    pub(super) per_cluster: bool,
    /// Whether the policy is set with PUT instead of POST.
    pub(super) put: bool,
    pub(super) deletable: bool,
}

const fn row<T: JsonSchema>(path: &'static str, field: &'static str, check: Check) -> Row {
    let schema = SchemaGenerator::subschema_for::<T>;
    Row { path, field, check, schema, per_cluster: false, put: false, deletable: true }
}

const fn rate<T: JsonSchema>(path: &'static str, field: &'static str) -> Row {
    Row { per_cluster: true, ..row::<T>(path, field, Check::Any) }
}

const fn fixed<T: JsonSchema>(path: &'static str, field: &'static str, put: bool) -> Row {
    Row { put, deletable: false, ..row::<T>(path, field, Check::Any) }
}

pub(super) const NAMESPACE: &[Row] = &[
    row::<i32>("messageTTL", "message_ttl_in_seconds", Check::Ttl),
    row::<Stored<Retention>>("retention", "retention_policies", Check::Retention),
    row::<Stored<Persistence>>("persistence", "persistence", Check::Persistence),
    row::<String>("preferredZone", "preferredZone", Check::Zone),
    row::<bool>("deduplication", "deduplicationEnabled", Check::Any),
    Row {
        check: Check::NotNegative("interval"),
        ..fixed::<i32>("deduplicationSnapshotInterval", "deduplicationSnapshotIntervalSeconds", false)
    },
    row::<Stored<AutoTopicCreation>>(
        "autoTopicCreation",
        "autoTopicCreationOverride",
        Check::AutoTopicCreation,
    ),
    row::<Stored<AutoSubscriptionCreation>>(
        "autoSubscriptionCreation",
        "autoSubscriptionCreationOverride",
        Check::Any,
    ),
    rate::<Stored<PublishRate>>("publishRate", "publishMaxMessageRate"),
    rate::<Stored<DispatchRate>>("dispatchRate", "topicDispatchRate"),
    rate::<Stored<DispatchRate>>("subscriptionDispatchRate", "subscriptionDispatchRate"),
    rate::<Stored<DispatchRate>>("replicatorDispatchRate", "replicatorDispatchRate"),
    rate::<Stored<SubscribeRate>>("subscribeRate", "clusterSubscribeRate"),
    row::<Stored<DelayedDelivery>>("delayedDelivery", "delayed_delivery_policies", Check::Any),
    row::<Stored<InactiveTopicPolicies>>("inactiveTopicPolicies", "inactive_topic_policies", Check::Any),
    row::<i32>("maxProducersPerTopic", "max_producers_per_topic", Check::NotNegative("maxProducersPerTopic")),
    row::<i32>("maxConsumersPerTopic", "max_consumers_per_topic", Check::NotNegative("maxConsumersPerTopic")),
    row::<i32>(
        "maxSubscriptionsPerTopic",
        "max_subscriptions_per_topic",
        Check::NotNegative("maxSubscriptionsPerTopic"),
    ),
    row::<i32>(
        "maxConsumersPerSubscription",
        "max_consumers_per_subscription",
        Check::NotNegative("maxConsumersPerSubscription"),
    ),
    row::<i32>(
        "maxUnackedMessagesPerConsumer",
        "max_unacked_messages_per_consumer",
        Check::NotNegative("maxUnackedMessagesPerConsumer"),
    ),
    row::<i32>(
        "maxUnackedMessagesPerSubscription",
        "max_unacked_messages_per_subscription",
        Check::NotNegative("maxUnackedMessagesPerSubscription"),
    ),
    row::<i32>(
        "maxTopicsPerNamespace",
        "max_topics_per_namespace",
        Check::NotNegative("maxTopicsPerNamespace"),
    ),
    row::<i32>(
        "subscriptionExpirationTime",
        "subscription_expiration_time_minutes",
        Check::SubscriptionExpiration,
    ),
    Row {
        put: true,
        ..row::<i64>("compactionThreshold", "compaction_threshold", Check::NotNegative("compactionThreshold"))
    },
    Row {
        check: Check::OffOrMore("offloadThreshold"),
        ..fixed::<i64>("offloadThreshold", "offload_threshold", true)
    },
    Row {
        check: Check::OffloadSeconds,
        ..fixed::<i64>("offloadThresholdInSeconds", "offload_threshold_in_seconds", true)
    },
    fixed::<Stored<SchemaCompatibility>>(
        "schemaCompatibilityStrategy",
        "schema_compatibility_strategy",
        true,
    ),
    fixed::<String>(
        "schemaAutoUpdateCompatibilityStrategy",
        "schema_auto_update_compatibility_strategy",
        true,
    ),
    fixed::<bool>("schemaValidationEnforced", "schema_validation_enforced", false),
    fixed::<bool>("isAllowAutoUpdateSchema", "is_allow_auto_update_schema", false),
    row::<Vec<String>>("subscriptionTypesEnabled", "subscription_types_enabled", Check::Any),
    fixed::<String>("subscriptionAuthMode", "subscription_auth_mode", false),
    fixed::<bool>("encryptionRequired", "encryption_required", false),
    row::<bool>(
        "dispatcherPauseOnAckStatePersistent",
        "dispatcherPauseOnAckStatePersistentEnabled",
        Check::Any,
    ),
    row::<Stored<OffloadPolicies>>("offloadPolicies", "offload_policies", Check::Offload),
    row::<TablePolicy>("table", "table", Check::Table),
    row::<EmptyObject>("entryFilters", "entryFilters", Check::Any),
    Row {
        put: true,
        ..row::<i64>(
            "offloadDeletionLagMs",
            "offload_deletion_lag_ms",
            Check::NotNegative("offloadDeletionLagMs"),
        )
    },
    row::<Vec<String>>(
        "allowedTopicPropertyKeysForMetrics",
        "allowed_topic_property_keys_for_metrics",
        Check::Any,
    ),
];

pub(super) const TOPIC: &[Row] = &[
    row::<i32>("messageTTL", "message_ttl_seconds", Check::Ttl),
    row::<Stored<Retention>>("retention", "retention", Check::Retention),
    row::<Stored<Persistence>>("persistence", "persistence", Check::Persistence),
    row::<bool>("deduplicationEnabled", "deduplication", Check::Any),
    row::<i32>(
        "deduplicationSnapshotInterval",
        "deduplication_snapshot_seconds",
        Check::NotNegative("interval"),
    ),
    row::<Stored<DelayedDelivery>>("delayedDelivery", "delayed_delivery", Check::Any),
    row::<Stored<InactiveTopicPolicies>>("inactiveTopicPolicies", "inactive", Check::Any),
    row::<i32>("maxProducers", "max_producers", Check::NotNegative("maxProducers")),
    row::<i32>("maxConsumers", "max_consumers", Check::NotNegative("maxConsumers")),
    row::<i32>("maxMessageSize", "max_message_size", Check::MessageSize),
    row::<i32>(
        "maxConsumersPerSubscription",
        "max_consumers_per_subscription",
        Check::NotNegative("maxConsumersPerSubscription"),
    ),
    row::<i32>(
        "maxSubscriptionsPerTopic",
        "max_subscriptions",
        Check::NotNegative("maxSubscriptionsPerTopic"),
    ),
    row::<i32>(
        "maxUnackedMessagesOnConsumer",
        "max_unacked_on_consumer",
        Check::NotNegative("maxUnackedNum"),
    ),
    row::<i32>(
        "maxUnackedMessagesOnSubscription",
        "max_unacked_on_subscription",
        Check::NotNegative("maxUnackedNum"),
    ),
    row::<Stored<PublishRate>>("publishRate", "publish_rate", Check::Any),
    row::<Stored<DispatchRate>>("dispatchRate", "dispatch_rate", Check::Any),
    row::<Stored<DispatchRate>>("subscriptionDispatchRate", "subscription_dispatch_rate", Check::Any),
    row::<Stored<SubscribeRate>>("subscribeRate", "subscribe_rate", Check::Any),
    row::<i64>("compactionThreshold", "compaction_threshold", Check::NotNegative("compactionThreshold")),
    row::<Vec<String>>("subscriptionTypesEnabled", "subscription_types", Check::Any),
    Row {
        put: true,
        ..row::<Stored<SchemaCompatibility>>(
            "schemaCompatibilityStrategy",
            "schema_compatibility",
            Check::Any,
        )
    },
    row::<bool>("schemaConversion", "schema_conversion", Check::Any),
    row::<bool>("schemaValidationEnforced", "schema_validation_enforced", Check::Any),
    row::<Stored<AutoSubscriptionCreation>>(
        "autoSubscriptionCreation",
        "auto_subscription_creation",
        Check::Any,
    ),
    row::<i32>(
        "subscriptionExpirationTime",
        "subscription_expiration_minutes",
        Check::SubscriptionExpiration,
    ),
    row::<Stored<DispatchRate>>("replicatorDispatchRate", "replicator_dispatch_rate", Check::Any),
    row::<bool>("dispatcherPauseOnAckStatePersistent", "dispatcher_pause", Check::Any),
    row::<TablePolicy>("table", "table", Check::Table),
    // A policy whose field name is empty is not stored: it reads as unset, and setting it is refused.
    row::<Stored<OffloadPolicies>>("offloadPolicies", "offload", Check::Offload),
    row::<EmptyObject>("entryFilters", "", Check::Any),
    row::<Vec<String>>("shadowTopics", "", Check::Any),
];

impl StoredSchema for Policies {
    const NAME: &'static str = "Policies";

    /// Builds the JSON schema of a policies record from the policy table. It cannot be inferred from a
    /// default record, which omits unset policies.
    fn schema(generator: &mut SchemaGenerator) -> Schema {
        let mut schema = infer::<Self>(json!({}));
        if let Some(Value::Object(fields)) = schema.get_mut("properties") {
            for row in NAMESPACE.iter().filter(|row| !row.per_cluster) {
                fields.insert(row.field.to_owned(), (row.schema)(generator).into());
            }
            fields.insert("resource_group_name".to_owned(), generator.subschema_for::<String>().into());
        }
        schema
    }
}
