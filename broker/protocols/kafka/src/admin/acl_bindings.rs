//! Converts between the ACLs of the catalog and Kafka's bindings and filters.

use super::{TOPIC_RESOURCE, invalid_request};
use crate::acl_operations;
use crate::refusal::Refusal;
use geminga_api::acls::{Acl, Operation, PatternType, ResourceType, WILDCARD};
use geminga_broker_auth::check_role_name;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;

/// The resource type of the ACLs that Kafka clients do not see.
const UNKNOWN: i8 = 0;
/// The value of every enum in a filter that matches anything.
const ANY: i8 = 1;
/// The pattern type of a filter that matches all ACLs that apply to a name.
const MATCH: i8 = 2;
const USER_PREFIX: &str = "User:";

fn resource_code(resource: ResourceType) -> i8 {
    match resource {
        ResourceType::Topic => TOPIC_RESOURCE,
        ResourceType::Group => 3,
        ResourceType::Cluster => 4,
        ResourceType::TransactionalId => 5,
        ResourceType::MqttTopic | ResourceType::Amqp => UNKNOWN,
    }
}

fn pattern_code(pattern: PatternType) -> i8 {
    if pattern == PatternType::Literal { 3 } else { 4 }
}

fn permission_code(deny: bool) -> i8 {
    if deny { 2 } else { 3 }
}

pub(super) fn parse(given: &AclCreation) -> Result<Acl, Refusal> {
    use ResourceType::*;
    let resource = [Topic, Group, Cluster, TransactionalId]
        .into_iter()
        .find(|it| resource_code(*it) == given.resource_type);
    let mut patterns = [PatternType::Literal, PatternType::Prefixed].into_iter();
    let deny = [false, true].into_iter().find(|it| permission_code(*it) == given.permission_type);
    let role = given.principal.strip_prefix(USER_PREFIX);
    let acl = Acl {
        resource: resource.ok_or_else(|| {
            invalid_request("the resource must be a topic, group, cluster or transactional id")
        })?,
        pattern: patterns
            .find(|it| pattern_code(*it) == given.resource_pattern_type)
            .ok_or_else(|| invalid_request("the pattern type must be literal or prefixed"))?,
        name: given.resource_name.to_string(),
        role: role
            .ok_or_else(|| invalid_request("the principal must be User: followed by a name"))?
            .to_owned(),
        operation: acl_operations::of_code(given.operation)
            .ok_or_else(|| invalid_request(format!("the operation {} is not supported", given.operation)))?,
        deny: deny.ok_or_else(|| invalid_request("the permission type must be Allow or Deny"))?,
    };
    if given.host.as_str() != WILDCARD {
        return Err(invalid_request(
            "the host must be *, because relays and load balancers hide a client's address",
        ));
    }
    acl.check_name().and(check_role_name(&acl.role)).map_err(invalid_request)?;
    Ok(acl)
}

/// An ACL in the fields of the protocol.
pub(super) fn binding(acl: &Acl) -> AclCreation {
    AclCreation::default()
        .with_resource_type(resource_code(acl.resource))
        .with_resource_name(acl.name.clone().into())
        .with_resource_pattern_type(pattern_code(acl.pattern))
        .with_principal(format!("{USER_PREFIX}{}", acl.role).into())
        .with_host(WILDCARD.into())
        .with_operation(acl_operations::code(acl.operation))
        .with_permission_type(permission_code(acl.deny))
}

pub(super) fn matches(acl: &Acl, filter: &DeleteAclsFilter) -> bool {
    let is_named =
        |name: &str| if filter.pattern_type_filter == MATCH { acl.covers(name) } else { acl.name == name };
    resource_code(acl.resource) != UNKNOWN
        && [ANY, resource_code(acl.resource)].contains(&filter.resource_type_filter)
        && [ANY, MATCH, pattern_code(acl.pattern)].contains(&filter.pattern_type_filter)
        && [ANY, permission_code(acl.deny)].contains(&filter.permission_type)
        && [ANY, acl_operations::code(acl.operation)].contains(&filter.operation)
        && filter.resource_name_filter.as_deref().is_none_or(is_named)
        && filter.principal_filter.as_deref().is_none_or(|it| it.strip_prefix(USER_PREFIX) == Some(&acl.role))
        && filter.host_filter.as_deref().is_none_or(|host| host == WILDCARD)
}

/// Below cluster level 7, `All` was stored as the grants for `Read` and `Write`. So a filter for it must match both.
pub(super) fn matches_grant(grant: &Acl, filter: &DeleteAclsFilter) -> bool {
    matches(grant, filter) || matches(&Acl { operation: Operation::All, ..grant.clone() }, filter)
}
