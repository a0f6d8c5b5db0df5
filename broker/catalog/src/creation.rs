//! Pure rules for topic creation: whether a name is consistent with the partition metadata (PIP-414), and
//! which kind of topic is created automatically.
//!
//! The name check matters because `t-partition-3` without a partitioned topic `t`, or a non-partitioned `t`
//! next to the partitions of `t`, would hold messages that clients of the partitioned topic never see.

use crate::policies::Policies;
use crate::policy_values::TopicType;
use geminga_common::names::TopicName;

/// Why a topic may not be loaded or created under its name.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ResolveError {
    /// The name is `x-partition-N`, but there is no partitioned topic `x`.
    #[error("Topic {0} is a partition, but there is no partitioned topic {base}", base = .0.base())]
    NoPartitionedParent(TopicName),
    /// `x-partition-N` where N is not below the partition count of `x`.
    #[error("Topic {topic} is out of range: the partitioned topic has {count} partitions")]
    PartitionOutOfRange {
        /// The requested partition.
        topic: TopicName,
        /// The partition count of the partitioned topic.
        count: u32,
    },
    /// The base name of a partitioned topic, which cannot be loaded itself.
    #[error("Topic {0} is a partitioned topic; connect to its partitions instead")]
    IsPartitioned(TopicName),
    /// The topic does not exist and may not be created automatically.
    #[error("Topic {0} not found")]
    NotFound(TopicName),
}

/// The rule for automatic topic creation in a namespace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AutoCreation {
    /// Whether topics are created automatically.
    pub allowed: bool,
    /// The partition count of a new topic, or `None` for a non-partitioned topic.
    pub partitions: Option<u32>,
}

impl AutoCreation {
    /// Returns the namespace's own rule if it has one, and otherwise the broker's default.
    #[must_use]
    pub fn of(policies: &Policies, default: Self) -> Self {
        let Some(own) = &policies.auto_topic_creation else {
            return default;
        };
        let partitioned = own.topic_type == Some(TopicType::Partitioned);
        let count = own.default_num_partitions.and_then(|n| u32::try_from(n).ok()).unwrap_or(1).max(1);
        Self { allowed: own.allow_auto_topic_creation, partitions: partitioned.then_some(count) }
    }
}

/// The fixed settings that new tenants and namespaces start with.
#[derive(Clone, Debug)]
pub struct Defaults {
    /// The cluster's name.
    pub cluster: String,
    /// The name by which other clusters and the REST API know this cluster.
    pub replication_name: String,
    /// Number of bundles of a new namespace.
    pub bundles: u32,
    /// The local names of the persistent topics that are always created with partitions.
    pub partitioned_topics: Vec<&'static str>,
}

impl Defaults {
    /// Pulsar's defaults for a cluster.
    #[must_use]
    pub fn of_cluster(cluster: &str) -> Self {
        Self {
            cluster: cluster.to_owned(),
            replication_name: cluster.to_owned(),
            bundles: 4,
            partitioned_topics: Vec::new(),
        }
    }
}

/// Checks a topic's name against the partition count of its base name. `count` is `None` if the base name is
/// not a partitioned topic. Call this before every topic load.
///
/// # Errors
/// The name conflicts with the count.
pub fn check_load(topic: &TopicName, count: Option<u32>) -> Result<(), ResolveError> {
    match (topic.partition_index(), count) {
        (None, None) => Ok(()),
        (None, Some(_)) => Err(ResolveError::IsPartitioned(topic.clone())),
        (Some(_), None) => Err(ResolveError::NoPartitionedParent(topic.clone())),
        (Some(index), Some(count)) if index < count => Ok(()),
        (Some(_), Some(count)) => Err(ResolveError::PartitionOutOfRange { topic: topic.clone(), count }),
    }
}

/// The result of a partition metadata request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Metadata {
    /// An existing partitioned topic with this many partitions.
    Partitioned(u32),
    /// A non-partitioned topic that exists or will be created on first use.
    Plain,
    /// The caller must create a partitioned topic with this many partitions.
    Create(u32),
}

/// Resolves a partition metadata request. `exists` says whether a topic with exactly this name exists.
/// `may_create` says whether the request allows automatic creation.
///
/// # Errors
/// The topic does not exist and may not be created, or its name conflicts with the partition count.
pub fn resolve_metadata(
    topic: &TopicName,
    count_of_base: Option<u32>,
    exists: bool,
    may_create: bool,
    rule: AutoCreation,
) -> Result<Metadata, ResolveError> {
    if topic.partition_index().is_some() {
        // Clients also request the metadata of single partitions. A partition is itself non-partitioned.
        return match check_load(topic, count_of_base) {
            Ok(()) => Ok(Metadata::Plain),
            Err(_) if exists => Ok(Metadata::Plain),
            Err(error) => Err(error),
        };
    }
    if let Some(count) = count_of_base {
        return Ok(Metadata::Partitioned(count));
    }
    if exists {
        return Ok(Metadata::Plain);
    }
    if !may_create || !rule.allowed {
        return Err(ResolveError::NotFound(topic.clone()));
    }
    Ok(rule.partitions.map_or(Metadata::Plain, Metadata::Create))
}
