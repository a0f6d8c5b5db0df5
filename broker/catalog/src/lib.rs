//! Tenants, namespaces, policies and partition counts. They are stored in the metadata store and cached in
//! memory, so that lookups do not wait.
//!
//! | Module | Contents |
//! |---|---|
//! | `registry` | [`Namespaces`]: the cached records, and the operations on each kind of record |
//! | `policies`, `topic_policies`, `policy_values`, `partitioned` | the record types |
//! | [`acls`], [`client_quotas`] | the rules and rates that Kafka's tools manage |
//! | `namespace_acls`, `name_pattern` | all ACLs of a namespace in memory; RabbitMQ's regular expressions and their cost |
//! | `case_folding` | the cost of a regular expression that ignores case |
//! | `secrets` | the encryption of access secrets and of the logins of mirrors |
//! | `acl_grants`, `user_roles` | grants as ACLs, and the reverse; the roles of the tenants' users |
//! | [`clusters`] | the names, addresses and credentials of other clusters |
//! | `creation` | rules for loading and auto-creating topics |
//! | `listing`, [`reserved`] | topic list hash and pattern filter; the broker's own topics, subscriptions and tables |
//! | [`kafka_configs`], `cleanup` | topic configs, and the retention and compaction that they ask for |
//! | `topic_directory` | the identity and settings of all topics of a namespace, in memory |
//! | `topic_lists` | watches of a namespace's topic list, shared by all clients |
//! | [`scalable`], `partition_watches` | partitioned topics as Pulsar's v5 API sees them; watches of their counts and properties |
//! | `record_cache` | in-memory copies of records, updated by watches and local writes; whether a request has read an outdated one |
//! | `codec`, [`lenient_json`] | the versioned stored format; JSON parsing that is as lenient as Pulsar's |
//!
//! Records are JSON because they are small, change rarely, and operators read them during incidents. Each
//! cache holds a whole key prefix, so every broker caches all partitioned topics of the cluster, not only
//! those in its own bundles.

mod acl_grants;
pub mod acls;
mod case_folding;
mod changes;
mod cleanup;
pub mod client_quotas;
pub mod clusters;
mod codec;
mod creation;
mod error;
pub mod kafka_configs;
pub mod lenient_json;
mod listing;
pub mod mirrors;
mod name_pattern;
mod namespace_acls;
mod partition_watches;
mod partitioned;
mod policies;
mod policy_values;
mod record_cache;
mod registry;
pub mod reserved;
pub mod scalable;
mod secrets;
mod tenant_limit;
mod topic_directory;
mod topic_lists;
mod topic_policies;
mod user_roles;

#[cfg(test)]
mod tests;

pub use acl_grants::granted_actions;
pub use case_folding::case_folding_steps;
pub use changes::{Changes, Feed, Scope};
pub use cleanup::Cleanup;
pub use codec::{DecodeError, decode, encode};
pub use creation::{AutoCreation, Defaults, Metadata, ResolveError, check_load, resolve_metadata};
pub use error::NamespaceError;
pub use listing::{DomainMode, Pattern, PatternError, filter_topics, is_listed, topics_hash};
pub use name_pattern::{Classes, NamePattern, NamePatternError, with_ascii_classes};
pub use namespace_acls::{AclPattern, NamespaceAcls};
pub use partition_watches::{PartitionCount, PartitionWatches, ScalableList};
pub use partitioned::{PARTITIONS_MAX, PartitionedTopicMetadata};
pub use policies::{AuthAction, AuthPolicies, Policies, SubscriptionAuthMode, SubscriptionTypeName, Tenant};
pub use policy_values::{
    AutoSubscriptionCreation, AutoTopicCreation, BacklogQuota, BacklogQuotaType, BundlesData,
    DelayedDelivery, DispatchRate, InactiveDeleteMode, InactiveTopicPolicies, OffloadPolicies, Persistence,
    PublishRate, QuotaPolicy, ReadPriority, Retention, SchemaAutoUpdate, SchemaCompatibility, SubscribeRate,
    TopicType,
};
pub use record_cache::{CacheReads, RecordCache, UntypedCache};
pub use registry::Namespaces;
pub use registry::acl_records::{AclChange, AclRecords, AclSelection};
pub use registry::backup_holds::{BackupHolds, is_in_scope};
pub use registry::boundaries::{Boundaries, has_bundle};
pub use registry::cluster_records::{ClusterRecords, RemoteClusters};
pub use registry::deletions::{DeletionScope, Deletions, Remaining};
pub use registry::incarnations::Incarnations;
pub use registry::login_records::{Account, LoginRecords, MosquittoSalt, ScramCredential, User};
pub use registry::metadata_quota::{Admission, MetadataQuota};
pub use registry::non_persistent::NonPersistentRecords;
pub use registry::placement_records::{
    IsolationPolicy, PlacementPolicies, PlacementRecords, whole_name_pattern,
};
pub use registry::quota_records::{QuotaRecords, ResourceGroup};
pub use registry::restores::{RestoreRecord, Restores};
pub use registry::secret_records::SecretRecords;
pub use registry::settings::{BrokerSettings, SettingError, SettingRecords};
pub use registry::sweep::{Deleted, Sweep, Sweeper};
pub use registry::tables::{DroppedTable, TableRecord, TableRecords, TableStore};
pub use secrets::{Encrypted, MissingKey, Secret, SecretKeys};
pub use tenant_limit::TenantLimit;
pub use topic_directory::{TopicDescription, TopicDirectory};
pub use topic_lists::TopicLists;
pub use topic_lists::{TopicListUpdate, TopicListWatcher, WatchError};
pub use topic_policies::{TopicPolicies, TopicRecord};
pub use user_roles::user_role;
