//! Kafka's ACL operation codes, and the sets of them that responses report as authorized.

use crate::context::Context;
use geminga_broker_auth::{NamespaceOperation, Permission, TopicOperation};
use geminga_common::names::TopicName;

pub(crate) const ALL: i8 = 2;
pub(crate) const READ: i8 = 3;
pub(crate) const WRITE: i8 = 4;
pub(crate) const CREATE: i8 = 5;
const DELETE: i8 = 6;
const ALTER: i8 = 7;
pub(crate) const DESCRIBE: i8 = 8;
pub(crate) const DESCRIBE_CONFIGS: i8 = 10;
const ALTER_CONFIGS: i8 = 11;
pub(crate) const IDEMPOTENT_WRITE: i8 = 12;

fn bits(is_allowed: bool, operations: &[i8]) -> i32 {
    operations.iter().map(|operation| i32::from(is_allowed) << operation).sum()
}

pub(crate) fn on_topic(cx: &Context, topic: &TopicName) -> i32 {
    let may = |operation| cx.allows_topic(operation, topic);
    bits(may(TopicOperation::Lookup), &[DESCRIBE, DESCRIBE_CONFIGS])
        | bits(may(TopicOperation::Consume), &[READ])
        | bits(may(TopicOperation::Produce), &[WRITE])
        | bits(may(TopicOperation::Delete), &[CREATE, DELETE, ALTER, ALTER_CONFIGS])
}

/// A client's cluster is its namespace.
pub(crate) fn on_cluster(cx: &Context) -> i32 {
    let may = |permission| cx.session.allows(permission, &cx.namespace_resource());
    bits(true, &[DESCRIBE_CONFIGS])
        | bits(may(Permission::Namespace(NamespaceOperation::ProduceAny)), &[IDEMPOTENT_WRITE])
        | bits(may(Permission::TenantAdmin), &[CREATE, ALTER, DESCRIBE])
}
