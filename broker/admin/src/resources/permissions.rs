//! Grants of actions to roles, on namespaces and topics, and the roles that may use a subscription.

use super::{namespace_path, topic_path};
use crate::extract::{KnownNamespace, LiveTopic};
use crate::record_schemas::{Grants, Stored};
use crate::request::{Request, typed};
use crate::response::{Json, NoContent, RestError, RestResult};
use crate::route::{DELETE, GET, POST, Route};
use crate::state::Rest;
use geminga_api::acls::{Acl, ResourceType, WILDCARD};
use geminga_broker_auth::{NamespaceOperation, Permission, TopicOperation, check_role_name};
use geminga_broker_catalog::{AclSelection, AuthAction, AuthPolicies, Policies, granted_actions};
use geminga_common::names::{NamespaceName, TopicName, percent_decode};
use std::collections::{BTreeMap, BTreeSet};

pub(super) type Actions = BTreeSet<Stored<AuthAction>>;

pub(crate) fn routes() -> Vec<Route> {
    use Permission::{Namespace, Topic};
    use {NamespaceOperation as N, TopicOperation as T};
    let namespace = |suffix: &str| namespace_path(&format!("/permissions{suffix}"));
    let topic = |suffix: &str| topic_path(&format!("/permissions{suffix}"));
    vec![
        Route::new(GET, namespace(""), Namespace(N::GetPermission), of_namespace)
            .doc("Get the grants on a namespace"),
        Route::new(GET, namespace("/subscription"), Namespace(N::GetPermission), of_subscriptions)
            .doc("Get the roles that may use each subscription"),
        Route::new(POST, namespace("/{role}"), Namespace(N::GrantPermission), grant_on_namespace)
            .body::<Actions>()
            .doc("Set a role's actions on a namespace"),
        Route::new(DELETE, namespace("/{role}"), Namespace(N::RevokePermission), revoke_on_namespace)
            .doc("Revoke a role's actions on a namespace"),
        Route::new(
            POST,
            namespace("/subscription/{subscription}"),
            Namespace(N::GrantPermission),
            grant_on_subscription,
        )
        .body::<BTreeSet<String>>()
        .doc("Set the roles that may use the subscriptions of this name"),
        Route::new(
            DELETE,
            namespace("/{subscription}/{role}"),
            Namespace(N::RevokePermission),
            revoke_on_subscription,
        )
        .doc("Remove a role from those that may use the subscriptions of this name"),
        Route::other_methods::<NamespaceName>(namespace("/*"), Namespace(N::GetPermission)),
        Route::new(GET, topic(""), Topic(T::GetPermission), of_topic)
            .doc("Get the grants on a topic, including those on its namespace"),
        Route::new(POST, topic("/{role}"), Topic(T::GrantPermission), grant_on_topic)
            .body::<Actions>()
            .doc("Set a role's actions on a topic"),
        Route::new(DELETE, topic("/{role}"), Topic(T::RevokePermission), revoke_on_topic)
            .doc("Revoke a role's actions on a topic"),
        Route::other_methods::<LiveTopic>(topic("/*"), Topic(T::GetPermission)),
    ]
}

/// Parses the actions that a request grants to a role. An unknown action is refused; Pulsar stores null.
fn actions(req: &Request) -> RestResult<BTreeSet<AuthAction>> {
    let value = req.json_required()?;
    serde_json::from_value(value)
        .map_err(|error| RestError::bad_request(format!("the body is not a list of actions: {error}")))
}

fn decoded_role(req: &Request) -> RestResult<String> {
    percent_decode(req.param("role"))
        .ok_or_else(|| RestError::precondition("invalid percent-encoding in the role name"))
}

/// The grants, including those that stand for ACLs.
fn all_grants(rest: &Rest, namespace: &NamespaceName, policies: &Policies) -> AuthPolicies {
    policies.auth_policies.with_acls(namespace, &rest.namespaces.acls().of(namespace))
}

/// Whether an ACL is shown as a grant on a resource.
fn is_grant_on(acl: &Acl, resource: ResourceType, name: &str) -> bool {
    acl.resource == resource && acl.name == name && !granted_actions(acl).is_empty()
}

/// Removes the ACLs of a role that are shown as grants on a resource. Returns whether there were any.
async fn remove_acls(
    rest: &Rest,
    namespace: &NamespaceName,
    role: &str,
    resource: ResourceType,
    name: &str,
) -> RestResult<bool> {
    let selection = AclSelection { role: Some(role), filter: &|acl| is_grant_on(acl, resource, name) };
    Ok(!rest.namespaces.acls().remove(namespace, selection).await?.is_empty())
}

async fn of_namespace(
    rest: &Rest,
    _: &Request,
    namespace: &KnownNamespace,
) -> RestResult<Json<Stored<Grants>>> {
    Ok(Json(Stored(all_grants(rest, &namespace.name, &namespace.policies).namespace_auth)))
}

async fn of_subscriptions(
    rest: &Rest,
    _: &Request,
    namespace: &KnownNamespace,
) -> RestResult<Json<BTreeMap<String, BTreeSet<String>>>> {
    Ok(Json(all_grants(rest, &namespace.name, &namespace.policies).subscription_auth_roles))
}

async fn grant_on_namespace(rest: &Rest, req: &Request, name: &NamespaceName) -> RestResult {
    let role = decoded_role(req)?;
    let actions = actions(req)?;
    let change = |policies: &mut Policies| {
        policies.auth_policies.namespace_auth.insert(role.clone(), actions.clone());
        Ok(())
    };
    rest.namespaces.update_policies(name, change).await?;
    remove_acls(rest, name, &role, ResourceType::Topic, WILDCARD).await?;
    Ok(NoContent)
}

async fn revoke_on_namespace(rest: &Rest, req: &Request, name: &NamespaceName) -> RestResult {
    let role = decoded_role(req)?;
    let remove = |grants: &mut AuthPolicies| grants.namespace_auth.remove(&role).is_some();
    let remains =
        |grants: &AuthPolicies| grants.destination_auth.values().any(|roles| roles.contains_key(&role));
    let advice =
        "the role has no grant on the namespace, but has grants on its topics. Revoke them on each topic";
    revoke(rest, name, &role, WILDCARD, remove, remains, advice).await
}

/// Removes grants. If `remove` finds none but the role `remains` granted on another level, fails with `advice`:
/// success would suggest that the role has lost its access. The same holds if an ACL still allows something.
async fn revoke(
    rest: &Rest,
    namespace: &NamespaceName,
    role: &str,
    topic: &str,
    remove: impl Fn(&mut AuthPolicies) -> bool + Sync,
    remains: impl Fn(&AuthPolicies) -> bool + Sync,
    advice: &str,
) -> RestResult {
    let had_acls = remove_acls(rest, namespace, role, ResourceType::Topic, topic).await?;
    let mut refusal = None;
    let change = |policies: &mut Policies| {
        let allows = |acl: &Acl| !acl.deny && acl.role == role && (topic == WILDCARD || acl.covers(topic));
        refusal = if remove(&mut policies.auth_policies) || had_acls {
            None
        } else if remains(&all_grants(rest, namespace, policies)) {
            Some(advice)
        } else {
            let has_acls = rest.namespaces.acls().of(namespace).of(ResourceType::Topic).iter().any(allows);
            has_acls
                .then_some("the role has no such grant, but has ACLs. Remove them with `geminga admin acls`")
        };
        Ok(())
    };
    rest.namespaces.update_policies(namespace, change).await?;
    refusal.map_or(Ok(NoContent), |advice| Err(RestError::precondition(advice)))
}

async fn grant_on_subscription(rest: &Rest, req: &Request, name: &NamespaceName) -> RestResult {
    let subscription = req.subscription()?;
    let roles = typed::<BTreeSet<String>>(req.json_required()?)?;
    // An empty list would open the subscription to every consumer, which is the opposite of a grant.
    if roles.is_empty() {
        return Err(RestError::precondition("the list of roles must not be empty"));
    }
    roles.iter().try_for_each(|role| check_role_name(role)).map_err(RestError::precondition)?;
    let change = |policies: &mut Policies| {
        policies.auth_policies.subscription_auth_roles.insert(subscription.to_string(), roles.clone());
        Ok(())
    };
    rest.namespaces.update_policies(name, change).await?;
    let is_replaced = |acl: &Acl| {
        is_grant_on(acl, ResourceType::Group, subscription.as_str()) && !roles.contains(&acl.role)
    };
    rest.namespaces.acls().remove(name, AclSelection { role: None, filter: &is_replaced }).await?;
    Ok(NoContent)
}

async fn revoke_on_subscription(rest: &Rest, req: &Request, name: &NamespaceName) -> RestResult {
    let subscription = req.subscription()?;
    let role = decoded_role(req)?;
    remove_acls(rest, name, &role, ResourceType::Group, subscription.as_str()).await?;
    let change = |policies: &mut Policies| {
        let subscriptions = &mut policies.auth_policies.subscription_auth_roles;
        if let Some(roles) = subscriptions.get_mut(subscription.as_str())
            && roles.remove(&role)
            && roles.is_empty()
        {
            subscriptions.remove(subscription.as_str());
        }
        Ok(())
    };
    rest.namespaces.update_policies(name, change).await?;
    Ok(NoContent)
}

/// The name in the ACLs that are shown as grants on a topic. No ACL has the empty name.
fn acl_name(topic: &TopicName) -> &str {
    if topic.is_persistent() && topic.local() != WILDCARD { topic.local() } else { "" }
}

/// Whether `name`, a key of the topic grants, is `topic` or one of its partitions.
fn is_part_of(name: &str, topic: &TopicName) -> bool {
    TopicName::parse(name).is_ok_and(|granted| granted == *topic || granted.base() == *topic)
}

/// The grants that apply to a topic: its own, its namespace's, and for a partition its partitioned topic's.
fn effective_grants(grants: &AuthPolicies, topic: &TopicName) -> Grants {
    let mut effective = grants.namespace_auth.clone();
    for name in [topic, &topic.base()] {
        for (role, actions) in grants.destination_auth.get(name.as_str()).into_iter().flatten() {
            effective.entry(role.clone()).or_default().extend(actions);
        }
    }
    effective
}

pub(super) async fn of_topic(
    rest: &Rest,
    _: &Request,
    topic: &TopicName,
) -> RestResult<Json<Stored<Grants>>> {
    Ok(Json(Stored(effective_grants(
        &all_grants(rest, topic.namespace(), &*rest.namespaces.live_policies(topic.namespace())?),
        topic,
    ))))
}

pub(super) async fn grant_on_topic(rest: &Rest, req: &Request, LiveTopic(topic): &LiveTopic) -> RestResult {
    let role = decoded_role(req)?;
    let actions = actions(req)?;
    let change = |policies: &mut Policies| {
        let roles = policies.auth_policies.destination_auth.entry(topic.to_string()).or_default();
        roles.insert(role.clone(), actions.clone());
        Ok(())
    };
    rest.namespaces.update_policies(topic.namespace(), change).await?;
    remove_acls(rest, topic.namespace(), &role, ResourceType::Topic, acl_name(topic)).await?;
    Ok(NoContent)
}

/// Revokes a role's grants on a topic and on its partitions.
pub(super) async fn revoke_on_topic(rest: &Rest, req: &Request, LiveTopic(topic): &LiveTopic) -> RestResult {
    let role = decoded_role(req)?;
    let remove = |grants: &mut AuthPolicies| {
        let mut removed = false;
        grants.destination_auth.retain(|name, roles| {
            removed |= is_part_of(name, topic) && roles.remove(&role).is_some();
            !roles.is_empty()
        });
        removed
    };
    let remains = |grants: &AuthPolicies| effective_grants(grants, topic).contains_key(&role);
    let advice = "the role has no grant on this topic itself. Revoke its grant on the namespace or the partitioned topic";
    revoke(rest, topic.namespace(), &role, acl_name(topic), remove, remains, advice).await
}
