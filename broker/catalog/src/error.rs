//! Errors of operations on control-plane records. The REST API and the wire protocol each map them to their
//! own codes.
//!
//! Many of the messages copy Apache Pulsar's wording, including its grammar, because clients match on the
//! text. Do not reword them.

use crate::TenantLimit;
use crate::codec::DecodeError;
use crate::creation::ResolveError;
use crate::name_pattern::ROLE_WEIGHT_MAX;
use crate::partitioned::PARTITIONS_MAX;
use geminga_common::error::Code;
use geminga_common::metadata::MetaError;
use geminga_common::names::{NamespaceName, TenantName, TopicName};

/// Why an operation on tenants, namespaces, policies or partition counts failed.
#[derive(Debug, thiserror::Error)]
pub enum NamespaceError {
    /// The tenant does not exist.
    #[error("Tenant {0} not found")]
    TenantNotFound(TenantName),
    /// The tenant already exists.
    #[error("Tenant already exist")]
    TenantExists(TenantName),
    /// The tenant still has namespaces.
    #[error("The tenant still has active namespaces")]
    TenantNotEmpty(TenantName),
    /// The namespace does not exist.
    #[error("Namespace not found")]
    NamespaceNotFound(NamespaceName),
    /// The namespace already exists.
    #[error("Namespace already exists")]
    NamespaceExists(NamespaceName),
    /// The namespace still has topics.
    #[error("Cannot delete non empty namespace")]
    NamespaceNotEmpty(NamespaceName),
    /// The namespace is being deleted, so nothing can be created in it.
    #[error("Namespace {0} is being deleted")]
    NamespaceDeleting(NamespaceName),
    /// The state of a deleted namespace or topic cannot be freed now.
    #[error("cannot complete a deletion: {0}. Check the bookies and try again")]
    Sweep(String),
    /// The topic already exists.
    #[error("This topic already exists")]
    TopicExists(TopicName),
    /// The partitioned topic is being deleted, so it cannot be changed or get new partitions.
    #[error("Topic {0} is being deleted; if the deletion was interrupted, delete the topic again")]
    TopicDeleting(TopicName),
    /// There is no such partitioned topic.
    #[error("Topic {0} is not the partitioned topic.")]
    NotPartitioned(TopicName),
    /// The partition count cannot be reduced, because messages would be lost.
    #[error("Desired partitions {wanted} can't be less than the current partitions {current}.")]
    PartitionsFewer {
        /// The current count.
        current: u32,
        /// The requested count.
        wanted: u32,
    },
    /// The partition count is 0 or above [`PARTITIONS_MAX`].
    #[error("Number of partitions should be more than 0 and at most {}", PARTITIONS_MAX)]
    PartitionCount(u32),
    /// The name of a partition was given where a partitioned topic's name is required.
    #[error("Partitioned Topic Name should not contain '-partition-'")]
    PartitionOfPartition(TopicName),
    /// The namespace has as many topics as its policy allows.
    #[error("Exceed maximum number of topics in namespace.")]
    TooManyTopics(NamespaceName),
    /// The patterns of a role's AMQP ACLs would have this weight together.
    #[error(
        "{code}: the role's patterns would have a weight of {0}, and the limit is {ROLE_WEIGHT_MAX}. Use fewer or simpler patterns",
        code = Code::PATTERN_TOO_EXPENSIVE
    )]
    RoleTooExpensive(usize),
    /// The tenant's quota does not allow it.
    #[error(transparent)]
    TenantLimit(TenantLimit),
    /// The resource group does not exist.
    #[error("ResourceGroup does not exist")]
    ResourceGroupNotFound,
    /// The topic's name conflicts with the partition metadata, or the topic does not exist.
    #[error(transparent)]
    Resolve(#[from] ResolveError),
    /// The caller's `change` function rejected the update.
    #[error("{0}")]
    Refused(&'static str),
    /// The record was modified concurrently; nothing was written.
    #[error("Concurrent modification")]
    Conflict,
    /// A stored record is corrupt or was written by a newer release.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The metadata store request failed.
    #[error(transparent)]
    Metadata(#[from] MetaError),
}
