//! Kafka's codes of ACL operations, and the sets of them that responses report as authorized.

use crate::context::Context;
use geminga_api::acls::Operation::{self, *};
use geminga_broker_auth::{NamespaceOperation, Permission, Resource};
use geminga_common::names::TopicName;

/// The operations, in the order of their codes.
const OPERATIONS: [Operation; 11] = [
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
];
const FIRST_CODE: i8 = 2;

pub(crate) fn code(operation: Operation) -> i8 {
    FIRST_CODE + OPERATIONS.iter().take_while(|it| **it != operation).count() as i8
}

pub(crate) fn of_code(wanted: i8) -> Option<Operation> {
    OPERATIONS.into_iter().find(|it| code(*it) == wanted)
}

fn allowed(cx: &Context, resource: &Resource, operations: &[Operation]) -> i32 {
    let bit = |it: &Operation| i32::from(cx.session.allows(Permission::Acl(*it), resource)) << code(*it);
    operations.iter().map(bit).sum()
}

pub(crate) fn on_topic(cx: &Context, topic: &TopicName) -> i32 {
    let operations = [Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs];
    allowed(cx, &Resource::Topic(topic.clone()), &operations)
}

pub(crate) fn on_group(cx: &Context, group: &str) -> i32 {
    allowed(cx, &cx.group_resource(group), &[Read, Delete, Describe])
}

/// A client's cluster is its namespace. Every client may read the configs of brokers.
pub(crate) fn on_cluster(cx: &Context) -> i32 {
    let namespace = cx.namespace_resource();
    let is_producer = cx.session.allows(Permission::Namespace(NamespaceOperation::ProduceAny), &namespace);
    allowed(cx, &namespace, &[Create, Alter, Describe, AlterConfigs, IdempotentWrite])
        | 1 << code(DescribeConfigs)
        | i32::from(is_producer) << code(IdempotentWrite)
}
