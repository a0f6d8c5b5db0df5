//! Tenants, namespaces, policies and partition counts. They are stored in the metadata store and cached in
//! memory, so that lookups do not wait.
//!
//! | Module | Contents |
//! |---|---|
//! | `registry` | [`Namespaces`] and its operations on tenants and namespaces |
//! | `topics` | its operations on topics: partition counts, listing, topic policies |
//! | `non_persistent` | the records that say which non-persistent topics exist |
//! | `bootstrap` | creation of `public/default` and `pulsar/system` |
//! | `policies`, `topic_policies`, `policy_values`, `partitioned` | the record types |
//! | `quota_records` | tenant quotas and resource groups |
//! | `cluster_records` | the other clusters, and which topics are replicated to them |
//! | `settings` | dynamic broker settings, which are the defaults of policies |
//! | `creation` | rules for loading and auto-creating topics |
//! | `listing` | topic list hash and pattern filter |
//! | `topic_directory` | the identity and settings of all topics of a namespace, in memory |
//! | `topic_lists` | watches of a namespace's topic list, shared by all clients |
//! | [`ownership`] | bundle ownership: epochs, guards, lost leases, orphaned bundles |
//! | `boundaries`, `placement_records` | bundle boundaries; isolation policies and failure domains |
//! | `caches` | in-memory copies of the records, updated by watches and local writes |
//! | `cas` | compare-and-set with retries |
//! | `keyed_lock` | locks for check-then-create sequences |
//! | `codec`, [`lenient_json`] | the versioned stored format; JSON parsing that is as lenient as Pulsar's |
//!
//! Records are JSON because they are small, change rarely, and operators read them during incidents. Each
//! cache holds a whole key prefix, so every broker caches all partitioned topics of the cluster, not only
//! those in its own bundles.

mod bootstrap;
mod boundaries;
mod caches;
mod cas;
mod cluster_records;
mod codec;
mod creation;
mod error;
mod keyed_lock;
pub mod lenient_json;
mod listing;
mod non_persistent;
pub mod ownership;
mod partitioned;
mod placement_records;
mod policies;
mod policy_values;
mod quota_records;
mod registry;
mod settings;
mod topic_directory;
mod topic_lists;
mod topic_policies;
mod topics;

#[cfg(test)]
mod tests;

pub use boundaries::Boundaries;
pub use cluster_records::{ClusterRecords, RemoteClusters};
pub use codec::{DecodeError, decode, encode};
pub use creation::{AutoCreation, Defaults, Metadata, ResolveError, check_load, resolve_metadata};
pub use error::NamespaceError;
pub use listing::{
    DomainMode, HALF_MESSAGE_TOPIC, Pattern, PatternError, filter_topics, is_listed, topics_hash,
};
pub(crate) use non_persistent::NonPersistentRecords;
pub use partitioned::{PARTITIONS_MAX, PartitionedTopicMetadata};
pub use placement_records::{IsolationPolicy, PlacementPolicies, PlacementRecords, whole_name_pattern};
pub use policies::{AuthAction, AuthPolicies, Policies, SubscriptionAuthMode, SubscriptionTypeName, Tenant};
pub use policy_values::{
    AutoSubscriptionCreation, AutoTopicCreation, BacklogQuota, BacklogQuotaType, BundlesData,
    DelayedDelivery, DispatchRate, InactiveDeleteMode, InactiveTopicPolicies, OffloadPolicies, Persistence,
    PublishRate, QuotaPolicy, ReadPriority, Retention, SchemaAutoUpdate, SchemaCompatibility, SubscribeRate,
    TopicType,
};
pub use quota_records::{QuotaRecords, ResourceGroup, TenantQuota};
pub use registry::Namespaces;
pub use settings::{BrokerSettings, SettingError, SettingRecords};
pub use topic_directory::{TopicDescription, TopicDirectory};
pub(crate) use topic_lists::TopicLists;
pub use topic_lists::{TopicListUpdate, TopicListWatcher};
pub use topic_policies::{TopicPolicies, TopicRecord};
pub use topics::Deletion;
