//! The records of tenants and namespaces. The same structs are stored and returned by the admin API, so they
//! have Pulsar's JSON shape, which pulsarctl's tests compare key by key.
//!
//! A policy that is `None` is unset, and the broker's default applies.

use crate::acls::Acls;
use crate::client_quotas::ClientQuotas;
use crate::lenient_json;
use crate::policy_values::{
    AutoSubscriptionCreation, AutoTopicCreation, BacklogQuota, BacklogQuotaType, BundlesData,
    DelayedDelivery, DispatchRate, InactiveTopicPolicies, OffloadPolicies, Persistence, PublishRate,
    Retention, SchemaAutoUpdate, SchemaCompatibility, SubscribeRate,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A tenant.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Tenant {
    /// Roles that may administer it.
    #[serde(default, deserialize_with = "lenient_json::or_default")]
    pub admin_roles: BTreeSet<String>,
    /// Clusters that the tenant's namespaces may use.
    #[serde(default, deserialize_with = "lenient_json::or_default")]
    pub allowed_clusters: BTreeSet<String>,
    /// Whether it was created at cluster level 8 or above, and so has default quotas for metadata. The admin API hides it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_default_quota: bool,
}

/// An action that a role can be granted, named as in Pulsar.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AuthAction {
    /// Consume, including the operations that readers need.
    Consume,
    /// Run functions.
    Functions,
    /// Manage packages.
    Packages,
    /// Produce.
    Produce,
    /// Run sinks.
    Sinks,
    /// Run sources.
    Sources,
}

/// Permissions granted to roles.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AuthPolicies {
    /// Role → actions, for the whole namespace.
    #[serde(deserialize_with = "lenient_json::or_default")]
    pub namespace_auth: BTreeMap<String, BTreeSet<AuthAction>>,
    /// Topic → role → actions.
    #[serde(deserialize_with = "lenient_json::or_default")]
    pub destination_auth: BTreeMap<String, BTreeMap<String, BTreeSet<AuthAction>>>,
    /// Subscription → roles.
    #[serde(deserialize_with = "lenient_json::or_default")]
    pub subscription_auth_roles: BTreeMap<String, BTreeSet<String>>,
}

macro_rules! policies {
    ($($(#[$meta:meta])* $name:ident : $type:ty = $with:literal,)*; $($plain:tt)*) => {
        /// A namespace's policies.
        #[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
        #[serde(default)]
        pub struct Policies {
            $($plain)*
            $(
                $(#[$meta])*
                #[serde(skip_serializing_if = "Option::is_none", deserialize_with = $with)]
                pub $name: Option<$type>,
            )*
        }
    };
}

policies! {
    /// Broker-side deduplication.
    #[serde(rename = "deduplicationEnabled")]
    deduplication_enabled: bool = "Option::deserialize",
    /// Ensemble size and quorums of ledgers.
    persistence: Persistence = "Option::deserialize",
    /// Override for automatic topic creation.
    #[serde(rename = "autoTopicCreationOverride")]
    auto_topic_creation: AutoTopicCreation = "Option::deserialize",
    /// Override for automatic subscription creation.
    #[serde(rename = "autoSubscriptionCreationOverride")]
    auto_subscription_creation: AutoSubscriptionCreation = "Option::deserialize",
    /// Seconds after which unacknowledged messages expire; 0 disables expiry.
    message_ttl_in_seconds: i32 = "lenient_json::opt_int",
    /// Minutes after which an inactive subscription is deleted; 0 disables deletion.
    subscription_expiration_time_minutes: i32 = "lenient_json::opt_int",
    /// Retention of acknowledged messages.
    retention_policies: Retention = "Option::deserialize",
    /// Delayed delivery.
    delayed_delivery_policies: DelayedDelivery = "Option::deserialize",
    /// Deletion of inactive topics.
    inactive_topic_policies: InactiveTopicPolicies = "Option::deserialize",
    /// Maximum producers per topic; 0 means unlimited.
    max_producers_per_topic: i32 = "lenient_json::opt_int",
    /// Maximum consumers per topic; 0 means unlimited.
    max_consumers_per_topic: i32 = "lenient_json::opt_int",
    /// Maximum consumers per subscription; 0 means unlimited.
    max_consumers_per_subscription: i32 = "lenient_json::opt_int",
    /// Maximum unacknowledged messages per consumer; 0 means unlimited.
    max_unacked_messages_per_consumer: i32 = "lenient_json::opt_int",
    /// Maximum unacknowledged messages per subscription; 0 means unlimited.
    max_unacked_messages_per_subscription: i32 = "lenient_json::opt_int",
    /// Maximum subscriptions per topic; 0 means unlimited.
    max_subscriptions_per_topic: i32 = "lenient_json::opt_int",
    /// Backlog size in bytes that triggers compaction; 0 disables it.
    compaction_threshold: i64 = "lenient_json::opt_int",
    /// When closed ledgers are offloaded. Takes precedence over `offload_threshold`,
    /// `offload_threshold_in_seconds` and `offload_deletion_lag_ms`.
    offload_policies: OffloadPolicies = "Option::deserialize",
    /// How long offloaded ledgers remain on bookies, in milliseconds.
    offload_deletion_lag_ms: i64 = "lenient_json::opt_int",
    /// Maximum topics in the namespace; 0 means unlimited.
    max_topics_per_namespace: i32 = "lenient_json::opt_int",
    /// Whether producers may add schemas.
    is_allow_auto_update_schema: bool = "Option::deserialize",
    /// The deprecated form of `schema_compatibility_strategy`, which applies while that is undefined.
    schema_auto_update_compatibility_strategy: SchemaAutoUpdate = "lenient_json::opt_variant",
    /// Seconds between deduplication snapshots.
    #[serde(rename = "deduplicationSnapshotIntervalSeconds")]
    deduplication_snapshot_interval_seconds: i32 = "lenient_json::opt_int",
    /// Resource group.
    resource_group_name: String = "Option::deserialize",
    /// Anti-affinity group.
    #[serde(rename = "namespaceAntiAffinityGroup")]
    namespace_anti_affinity_group: String = "Option::deserialize",
    /// The zone whose brokers serve the namespace while it has any.
    #[serde(rename = "preferredZone")]
    preferred_zone: String = "Option::deserialize",
    /// The Iceberg tables of the namespace's topics.
    table: geminga_api::tables::TablePolicy = "Option::deserialize",
    /// Whether dispatch waits when acknowledgement state cannot be stored.
    #[serde(rename = "dispatcherPauseOnAckStatePersistentEnabled")]
    dispatcher_pause_on_ack_state_persistent: bool = "Option::deserialize",
    ;
    /// Permissions granted to roles.
    #[serde(deserialize_with = "lenient_json::or_default")]
    pub auth_policies: AuthPolicies,
    /// Clusters that the namespace is replicated to.
    #[serde(deserialize_with = "lenient_json::or_default")]
    pub replication_clusters: BTreeSet<String>,
    /// Clusters that the namespace may use.
    #[serde(deserialize_with = "lenient_json::or_default")]
    pub allowed_clusters: BTreeSet<String>,
    /// Bundles.
    #[serde(deserialize_with = "lenient_json::or_default")]
    pub bundles: BundlesData,
    /// Backlog quotas.
    #[serde(deserialize_with = "lenient_json::or_default")]
    pub backlog_quota_map: BTreeMap<BacklogQuotaType, BacklogQuota>,
    /// Deprecated name of `topic_dispatch_rate`.
    #[serde(rename = "clusterDispatchRate", deserialize_with = "lenient_json::or_default")]
    pub cluster_dispatch_rate: BTreeMap<String, DispatchRate>,
    /// Dispatch rate limit of each topic, by cluster.
    #[serde(rename = "topicDispatchRate", deserialize_with = "lenient_json::or_default")]
    pub topic_dispatch_rate: BTreeMap<String, DispatchRate>,
    /// Dispatch rate limit of each subscription, by cluster.
    #[serde(rename = "subscriptionDispatchRate", deserialize_with = "lenient_json::or_default")]
    pub subscription_dispatch_rate: BTreeMap<String, DispatchRate>,
    /// Dispatch rate limit of each replicator, by cluster.
    #[serde(rename = "replicatorDispatchRate", deserialize_with = "lenient_json::or_default")]
    pub replicator_dispatch_rate: BTreeMap<String, DispatchRate>,
    /// Subscribe rate limit, by cluster.
    #[serde(rename = "clusterSubscribeRate", deserialize_with = "lenient_json::or_default")]
    pub cluster_subscribe_rate: BTreeMap<String, SubscribeRate>,
    /// Publish rate limit, by cluster.
    #[serde(rename = "publishMaxMessageRate", deserialize_with = "lenient_json::or_default")]
    pub publish_max_message_rate: BTreeMap<String, PublishRate>,
    /// Obsolete in Pulsar. Included because clients' structs have the field.
    #[serde(deserialize_with = "lenient_json::or_default")]
    pub latency_stats_sample_rate: BTreeMap<String, i32>,
    /// Set while the namespace is being deleted; nothing can be created in it then.
    pub deleted: bool,
    /// Set together with `deleted` when the namespace goes with its topics; see [`crate::Deletions`]. The admin API hides it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub deletion_decided: bool,
    /// Distinguishes the namespace from earlier ones of its name; see [`crate::Incarnations`]. The admin API hides it.
    /// A namespace that was created below cluster level 7 has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub incarnation: Option<u64>,
    /// It was created from cluster level 8 on, so offline MQTT sessions are bounded by default. The admin API hides it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub bounds_sessions: bool,
    /// The ACLs that were stored below cluster level 8. [`crate::AclRecords`] has all.
    #[serde(skip_serializing_if = "Acls::is_empty")]
    pub acls: Acls,
    /// The byte rates of Kafka clients. The admin API hides them.
    #[serde(skip_serializing_if = "ClientQuotas::is_empty")]
    pub client_quotas: ClientQuotas,
    /// Whether unencrypted messages are refused.
    pub encryption_required: bool,
    /// Whether subscription names must begin with the role.
    pub subscription_auth_mode: SubscriptionAuthMode,
    /// Topic size in bytes above which ledgers are offloaded; −1 disables it.
    #[serde(deserialize_with = "lenient_json::int")]
    pub offload_threshold: i64,
    /// Seconds after which closed ledgers are offloaded; −1 disables it.
    #[serde(deserialize_with = "lenient_json::int")]
    pub offload_threshold_in_seconds: i64,
    /// Which schema changes are accepted.
    pub schema_compatibility_strategy: SchemaCompatibility,
    /// Whether a topic that has a schema rejects producers without one.
    pub schema_validation_enforced: bool,
    /// Subscription types allowed; empty means all.
    #[serde(deserialize_with = "lenient_json::or_default")]
    pub subscription_types_enabled: BTreeSet<SubscriptionTypeName>,
    /// User-defined properties.
    #[serde(deserialize_with = "lenient_json::or_default")]
    pub properties: BTreeMap<String, String>,
    /// Whether the namespace has moved to another cluster.
    pub migrated: bool,
}

/// Whether subscription names must begin with the role.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum SubscriptionAuthMode {
    /// Any name.
    #[default]
    None,
    /// The name must begin with the role.
    Prefix,
}

/// A subscription type as it is named in policies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum SubscriptionTypeName {
    /// One consumer.
    Exclusive,
    /// One active consumer.
    Failover,
    /// Messages are distributed by key.
    #[serde(rename = "Key_Shared")]
    KeyShared,
    /// Messages are distributed round-robin.
    Shared,
}

impl Default for Policies {
    fn default() -> Self {
        Self {
            deduplication_enabled: None,
            persistence: None,
            auto_topic_creation: None,
            auto_subscription_creation: None,
            message_ttl_in_seconds: None,
            subscription_expiration_time_minutes: None,
            retention_policies: None,
            delayed_delivery_policies: None,
            inactive_topic_policies: None,
            max_producers_per_topic: None,
            max_consumers_per_topic: None,
            max_consumers_per_subscription: None,
            max_unacked_messages_per_consumer: None,
            max_unacked_messages_per_subscription: None,
            max_subscriptions_per_topic: None,
            compaction_threshold: None,
            offload_policies: None,
            offload_deletion_lag_ms: None,
            max_topics_per_namespace: None,
            is_allow_auto_update_schema: None,
            schema_auto_update_compatibility_strategy: None,
            deduplication_snapshot_interval_seconds: None,
            resource_group_name: None,
            namespace_anti_affinity_group: None,
            preferred_zone: None,
            table: None,
            dispatcher_pause_on_ack_state_persistent: None,
            auth_policies: AuthPolicies::default(),
            acls: Acls::default(),
            client_quotas: ClientQuotas::default(),
            replication_clusters: BTreeSet::new(),
            allowed_clusters: BTreeSet::new(),
            bundles: BundlesData::default(),
            backlog_quota_map: BTreeMap::new(),
            cluster_dispatch_rate: BTreeMap::new(),
            topic_dispatch_rate: BTreeMap::new(),
            subscription_dispatch_rate: BTreeMap::new(),
            replicator_dispatch_rate: BTreeMap::new(),
            cluster_subscribe_rate: BTreeMap::new(),
            publish_max_message_rate: BTreeMap::new(),
            latency_stats_sample_rate: BTreeMap::new(),
            deleted: false,
            deletion_decided: false,
            incarnation: None,
            bounds_sessions: false,
            encryption_required: false,
            subscription_auth_mode: SubscriptionAuthMode::None,
            offload_threshold: -1,
            offload_threshold_in_seconds: -1,
            schema_compatibility_strategy: SchemaCompatibility::Undefined,
            schema_validation_enforced: false,
            subscription_types_enabled: BTreeSet::new(),
            properties: BTreeMap::new(),
            migrated: false,
        }
    }
}
