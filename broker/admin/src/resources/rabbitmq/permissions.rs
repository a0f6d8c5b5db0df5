//! Permissions. Each is three ACLs of the resource `amqp`.

use super::extract::{OwnTenant, body, name, namespace};
use super::replies::{self, Answer, Stored, not_found};
use super::route;
use crate::request::Request;
use crate::resources::acls::{audit, check_patterns};
use crate::response::{Json, NoContent, RestError, RestResult};
use crate::route::{DELETE, GET, PUT, Route};
use crate::state::Rest;
use geminga_api::acls::{Acl, Operation, PatternType, ResourceType};
use geminga_broker_auth::check_role_name;
use geminga_broker_catalog::AclSelection;
use geminga_common::names::NamespaceName;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const FIELDS: [(&str, Operation); 3] =
    [("configure", Operation::Create), ("write", Operation::Write), ("read", Operation::Read)];

pub(super) fn routes() -> Vec<Route> {
    vec![
        route(GET, "permissions", "List the permissions", list),
        route(GET, "vhosts/{vhost}/permissions", "List the permissions in a virtual host", list),
        route(GET, "users/{user}/permissions", "List the permissions of a user", list),
        route(GET, "permissions/{vhost}/{user}", "Get a permission", list),
        route(PUT, "permissions/{vhost}/{user}", "Set a permission", put),
        route(DELETE, "permissions/{vhost}/{user}", "Delete a permission", delete),
    ]
}

/// The permissions in a namespace. Several ACLs for one operation are shown as alternatives, and denials are left out.
pub(super) fn of(rest: &Rest, namespace: &NamespaceName, user: Option<&str>) -> Vec<Value> {
    let all = rest.namespaces.acls().of(namespace);
    let mut by_role = BTreeMap::<_, Vec<_>>::new();
    all.of(ResourceType::Amqp)
        .iter()
        .filter(|it| !it.deny && user.is_none_or(|user| it.role == user))
        .for_each(|it| by_role.entry(&it.role).or_default().push(it));
    let describe = |(role, acls): (&String, Vec<&Acl>)| {
        let mut described =
            json!({ "user": role, "vhost": rest.amqp.virtual_host(&rest.session, namespace) });
        for (field, operation) in FIELDS {
            let patterns = acls
                .iter()
                .filter(|it| it.applies_to(operation) && !it.name.is_empty())
                .map(|it| it.name.as_str());
            described[field] = patterns.collect::<Vec<_>>().join("|").into();
        }
        described
    };
    by_role.into_iter().map(describe).collect()
}

async fn list(rest: &Rest, req: &Request, OwnTenant(tenant): &OwnTenant) -> Answer {
    let user = req.has_param("user").then(|| name(req, "user")).transpose()?;
    let namespaces = if req.has_param("vhost") {
        vec![namespace(rest, &name(req, "vhost")?)?]
    } else {
        rest.namespaces.namespaces_of(tenant)
    };
    let mut all: Vec<_> = namespaces.iter().flat_map(|it| of(rest, it, user.as_deref())).collect();
    if user.is_some() && req.has_param("vhost") {
        all.pop().map(Json).ok_or_else(not_found)
    } else {
        replies::list(rest, req, all).await
    }
}

/// Replaces the ACLs that allow a role something in AMQP. Returns whether it had any.
pub(super) async fn replace(
    rest: &Rest,
    namespace: &NamespaceName,
    role: &str,
    acls: BTreeSet<Acl>,
) -> RestResult<bool> {
    let selection =
        AclSelection { role: Some(role), filter: &|acl| acl.resource == ResourceType::Amqp && !acl.deny };
    let change = rest.namespaces.acls().change(namespace, &acls, Some(selection)).await?;
    audit(rest, "GrantPermission", namespace, &acls);
    Ok(change.has_selected)
}

/// Returns whether the permission is new. `role` may also be that of a token or a certificate.
pub(super) async fn store(
    rest: &Rest,
    namespace: &NamespaceName,
    role: &str,
    given: &Value,
) -> RestResult<bool> {
    let acl = |(field, operation): (&str, Operation)| {
        let name = given[field].as_str().ok_or("a permission needs configure, write and read")?.to_owned();
        let acl = Acl {
            resource: ResourceType::Amqp,
            pattern: PatternType::Literal,
            name,
            role: role.to_owned(),
            operation,
            deny: false,
        };
        acl.check_name().and(check_role_name(role)).map(|()| acl)
    };
    let acls = FIELDS.into_iter().map(acl).collect::<Result<_, _>>().map_err(RestError::bad_request)?;
    check_patterns(rest, namespace, &acls)
        .await?
        .map_err(|error| RestError::bad_request(error.to_string()))?;
    Ok(!replace(rest, namespace, role, acls).await?)
}

async fn put(rest: &Rest, req: &Request, _: &OwnTenant) -> RestResult<Stored> {
    store(rest, &namespace(rest, &name(req, "vhost")?)?, &name(req, "user")?, &body(req)?)
        .await
        .map(Stored::of)
}

async fn delete(rest: &Rest, req: &Request, _: &OwnTenant) -> RestResult {
    let existed =
        replace(rest, &namespace(rest, &name(req, "vhost")?)?, &name(req, "user")?, BTreeSet::new()).await?;
    existed.then_some(NoContent).ok_or_else(not_found)
}
