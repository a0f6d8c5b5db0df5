//! Administration of topics, configs, ACLs, users and client quotas, with the permissions and the audit log of the REST API.

mod acl_bindings;
mod acls;
mod alter_configs;
mod client_quotas;
mod config_resources;
mod create_topics;
mod describe_configs;
mod group_configs;
mod topic_changes;
mod users;

pub(crate) use acls::{create_acls, delete_acls, describe_acls};
pub(crate) use alter_configs::{alter_configs, alter_incrementally};
pub(crate) use client_quotas::{alter_quotas, describe_quotas};
pub(crate) use config_resources::list_config_resources;
pub(crate) use create_topics::{auto_create, create_topics};
pub(crate) use describe_configs::describe_configs;
pub(crate) use topic_changes::{create_partitions, delete_topics};
pub(crate) use users::{alter_users, describe_users};

use crate::catalog::{TopicInfo, topic_name};
use crate::configs::Inherited;
use crate::context::Context;
use crate::refusal::Refusal;
use geminga_api::acls::Operation;
use geminga_broker_auth::{Permission, Resource};
use geminga_broker_gateway::session::Admin;
use kafka_protocol::ResponseError;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

/// The most topics or resources in one request. Each costs metadata calls, and kilobytes in the response.
const ITEMS_MAX: usize = 10_000;
const TOPIC_RESOURCE: i8 = 2;
const BROKER_RESOURCE: i8 = 4;
const GROUP_RESOURCE: i8 = 32;

fn invalid_request(message: impl ToString) -> Refusal {
    Refusal::new(ResponseError::InvalidRequest, message)
}

fn check_count(items: usize, max: usize) -> Result<(), Refusal> {
    if items > max {
        Err(invalid_request(format!("the request has {items} items; the limit is {max}")))
    } else {
        Ok(())
    }
}

/// The distinct items of a request. An item is refused if it is repeated, or if there are too many.
fn distinct<T, K: Eq + Hash>(items: &[T], key: impl Fn(&T) -> K) -> Vec<(&T, Result<(), Refusal>)> {
    let mut counts = HashMap::<K, usize>::new();
    let within_limit = check_count(items.len(), ITEMS_MAX);
    items.iter().for_each(|item| *counts.entry(key(item)).or_default() += 1);
    let check = |item| match counts.remove(&key(item))? {
        1 => Some((item, within_limit.clone())),
        _ => Some((item, Err(invalid_request("the request names it more than once")))),
    };
    items.iter().filter_map(check).collect()
}

/// Checks an operation on the client's cluster, which is its namespace.
pub(crate) fn cluster_admin(cx: &Context, operation: Operation) -> Result<Admin, Refusal> {
    let admin = cx.session.admin(Permission::Acl(operation), &cx.namespace_resource());
    admin.map_err(|error| Refusal::new(ResponseError::ClusterAuthorizationFailed, error))
}

/// Checks a permission on a topic, and then reads the topic from the metadata store.
async fn read_topic(
    cx: &Context,
    name: &str,
    permission: Permission,
) -> Result<(Admin, Arc<TopicInfo>), Refusal> {
    let topic = topic_name(&cx.namespace, name)?;
    let admin = cx.session.admin(permission, &Resource::Topic(topic.clone()))?;
    let info = cx.shared.catalog.read(&topic).await?.ok_or(ResponseError::UnknownTopicOrPartition)?;
    if info.is_internal && permission != Permission::Acl(Operation::DescribeConfigs) {
        return Err(invalid_request(format!("{name} is read-only")));
    }
    Ok((admin, info))
}

fn inherited(cx: &Context, admin: &Admin) -> Inherited {
    let retention =
        admin.namespaces().policies(&cx.namespace).and_then(|policies| policies.retention_policies);
    Inherited::new(retention, admin.max_message_size())
}

/// Runs an authorized change and records it in the audit log.
async fn audited<T>(
    cx: &Context,
    request: String,
    change: impl Future<Output = Result<T, Refusal>>,
) -> Result<T, Refusal> {
    let mut record = cx.session.audit(format!("Kafka {request}"));
    let result = change.await;
    if let Some(record) = &mut record {
        record.status = Some(Refusal::status(&result));
    }
    result
}
