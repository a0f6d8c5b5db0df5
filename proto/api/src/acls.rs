//! Access control lists.

use crate::roles::user_of_role;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// As a literal name it matches every resource, and as a role every role.
pub const WILDCARD: &str = "*";

/// The only name of [`ResourceType::Cluster`].
pub const CLUSTER_NAME: &str = "kafka-cluster";

const NAME_BYTES_MAX: usize = 1024;

/// The kind of resource that an ACL is about.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ResourceType {
    /// A topic with all its partitions, by its name within the namespace.
    Topic,
    /// A consumer group, and the subscriptions of that name.
    Group,
    /// The namespace itself.
    Cluster,
    /// A Kafka producer's transactional id.
    TransactionalId,
    /// MQTT topic names. The ACL has a topic filter, in which `%c` is the client id and `%u` the user name.
    MqttTopic,
    /// AMQP queues and exchanges. The ACL has a regular expression; an empty one matches nothing. `create` is
    /// RabbitMQ's `configure`.
    Amqp,
}

/// How an ACL's name is compared with a resource's.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum PatternType {
    /// The names are equal, or the ACL's is `*`.
    #[default]
    Literal,
    /// The resource's name starts with the ACL's.
    Prefixed,
}

/// What an ACL allows or denies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Operation {
    All,
    Read,
    Write,
    Create,
    Delete,
    Alter,
    Describe,
    ClusterAction,
    DescribeConfigs,
    AlterConfigs,
    IdempotentWrite,
}

/// One rule: a role may, or must not, do an operation on the resources that match a pattern.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Acl {
    /// The kind of resource.
    pub resource: ResourceType,
    /// How `name` is compared.
    #[serde(default)]
    pub pattern: PatternType,
    /// The resource's name or prefix.
    pub name: String,
    /// A role, the name of one of the tenant's users, `user:TENANT/*` for all users of a tenant, or `*`.
    pub role: String,
    /// The operation.
    pub operation: Operation,
    /// Whether the operation is denied. A denial overrides every grant and every other ACL.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deny: bool,
}

impl Acl {
    /// Whether this ACL decides `operation`. Allowing an operation also allows describing its resource.
    #[must_use]
    pub fn applies_to(&self, operation: Operation) -> bool {
        use Operation::*;
        match (self.operation, operation) {
            (All, _) => true,
            (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs) => !self.deny,
            (own, _) => own == operation,
        }
    }

    /// The tenant, if this ACL is for all its users.
    #[must_use]
    pub fn tenant_of_users(&self) -> Option<&str> {
        user_of_role(&self.role).filter(|(_, name)| *name == WILDCARD).map(|(tenant, _)| tenant)
    }

    /// Whether this ACL is for one role, as a grant is.
    #[must_use]
    pub fn is_for_one_role(&self) -> bool {
        self.role != WILDCARD && self.tenant_of_users().is_none()
    }

    /// Whether the pattern matches a resource's name.
    #[must_use]
    pub fn covers(&self, name: &str) -> bool {
        match self.pattern {
            PatternType::Literal => self.name == name || self.name == WILDCARD,
            PatternType::Prefixed => name.starts_with(&self.name),
        }
    }

    /// Checks the resource's name, and that the resource has such patterns and operations.
    pub fn check_name(&self) -> Result<(), &'static str> {
        use Operation::{All, Create, Read, Write};
        match (self.resource, self.pattern, self.operation) {
            (ResourceType::Amqp, PatternType::Literal, All | Create | Read | Write) => return Ok(()),
            (ResourceType::Amqp, ..) => {
                return Err("an AMQP ACL has no prefix, and the operation create, read, write or all");
            }
            (ResourceType::MqttTopic, PatternType::Literal, All | Read | Write)
                if geminga_common::names::is_topic_filter(&self.name) => {}
            (ResourceType::MqttTopic, ..) => {
                return Err(
                    "an MQTT ACL has a valid topic filter without a prefix, and the operation read, write or all",
                );
            }
            _ => {}
        }
        if !(1..=NAME_BYTES_MAX).contains(&self.name.len()) {
            return Err("the name of a resource must have 1 to 1024 bytes");
        }
        if self.resource == ResourceType::Cluster && self.name != CLUSTER_NAME {
            return Err("the name of the cluster resource must be kafka-cluster");
        }
        Ok(())
    }
}

impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { resource, pattern, name, role, operation, deny } = self;
        let effect = if *deny { "Deny" } else { "Allow" };
        write!(f, "{effect} {operation:?} on {resource:?} {name:?} ({pattern:?}) for {role:?}")
    }
}
