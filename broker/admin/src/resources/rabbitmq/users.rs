//! The users of the client's tenant. The tag `administrator` makes one an administrator of the tenant.

use super::extract::{OwnTenant, body, name, words};
use super::replies::{self, Answer, Stored, named, not_found};
use super::{permissions, route};
use crate::api::ApiError;
use crate::request::Request;
use crate::response::{NoContent, RestError, RestResult};
use crate::route::{DELETE, GET, PUT, Route};
use crate::state::Rest;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use geminga_broker_auth::{check_user_name, scram, user_role};
use geminga_broker_catalog::{ScramCredential, ScramMechanism, Tenant, User};
use geminga_common::names::TenantName;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const ADMINISTRATOR: &str = "administrator";
const TAGS_BYTES_MAX: usize = 256;

pub(super) fn routes() -> Vec<Route> {
    vec![
        route(GET, "users", "List the users", list),
        route(GET, "users/without-permissions", "List the users who have no permission", without_permissions),
        route(GET, "users/{name}", "Get a user", list),
        route(PUT, "users/{name}", "Create or change a user", put),
        route(DELETE, "users/{name}", "Delete a user with its permissions", delete),
    ]
}

/// No API returns a password's hash.
pub(super) async fn all(rest: &Rest, tenant: &TenantName) -> RestResult<Vec<Value>> {
    let admins = rest.namespaces.tenant(tenant).map(|it| it.admin_roles.clone()).unwrap_or_default();
    let describe = |(name, user): (String, std::sync::Arc<User>)| {
        let (is_admin, mut tags) =
            (admins.contains(&name) || admins.contains(&user_role(tenant, &name)), user.tags.clone());
        tags.retain(|it| is_admin || it != ADMINISTRATOR);
        tags.extend(
            (is_admin && tags.iter().all(|it| it != ADMINISTRATOR)).then(|| ADMINISTRATOR.to_owned()),
        );
        json!({ "name": name, "tags": tags, "limits": {} })
    };
    Ok(rest.namespaces.logins().users(tenant).await?.into_iter().map(describe).collect())
}

async fn list(rest: &Rest, req: &Request, OwnTenant(tenant): &OwnTenant) -> Answer {
    let all = all(rest, tenant).await?;
    if req.has_param("name") { named(all, &name(req, "name")?) } else { replies::list(req, all) }
}

async fn without_permissions(rest: &Rest, req: &Request, OwnTenant(tenant): &OwnTenant) -> Answer {
    let granted: Vec<_> =
        rest.namespaces.namespaces_of(tenant).iter().flat_map(|it| permissions::of(rest, it, None)).collect();
    let (names, mut users) =
        (BTreeSet::from_iter(granted.iter().map(|it| it["user"].as_str())), all(rest, tenant).await?);
    users.retain(|it| !names.contains(&it["name"].as_str()));
    replies::list(req, users)
}

/// `None` if neither a password nor its hash is given.
async fn credentials(
    rest: &Rest,
    given: &Value,
) -> RestResult<Option<BTreeMap<ScramMechanism, ScramCredential>>> {
    let text = |name: &str| given[name].as_str().filter(|it| !it.is_empty());
    if let Some(password) = text("password") {
        return crate::resources::users::hash(rest, password.to_owned()).await.map(Some);
    }
    let Some(salted) = text("password_hash").map(|it| BASE64_STANDARD.decode(it).unwrap_or_default()) else {
        return Ok(None);
    };
    let hashed = rest.backend.0.background().blocking(move || scram::from_imported(&salted)).await;
    let hashed = hashed.map_err(|stopped| ApiError::Unavailable(stopped.to_string()))?;
    Ok(Some(
        [hashed.ok_or_else(|| {
            RestError::bad_request("password_hash must be RabbitMQ's SHA-256 or SHA-512 hash")
        })?]
        .into(),
    ))
}

async fn set_admin(rest: &Rest, tenant: &TenantName, name: &str, is_admin: bool) -> RestResult<()> {
    let role = user_role(tenant, name);
    let change = |record: &mut Tenant| {
        if !is_admin {
            record.admin_roles.retain(|it| *it != role && it != name);
        } else if !record.admin_roles.contains(name) {
            record.admin_roles.insert(role.clone());
        }
    };
    Ok(rest.namespaces.change_tenant(tenant, &change).await?)
}

/// Returns whether the user is new. The caller administers the tenant.
pub(super) async fn store(rest: &Rest, tenant: &TenantName, name: &str, given: &Value) -> RestResult<bool> {
    check_user_name(name).map_err(RestError::bad_request)?;
    let (tags, mut is_new) = (words(&given["tags"]), false);
    if tags.iter().map(|it| it.len() + 1).sum::<usize>() > TAGS_BYTES_MAX {
        return Err(RestError::bad_request(format!(
            "the tags of a user have at most {TAGS_BYTES_MAX} bytes"
        )));
    }
    let credentials = credentials(rest, given).await?;
    let mut change = |user: &mut User| {
        is_new = user.credentials.is_empty();
        user.tags.clone_from(&tags);
        credentials.iter().for_each(|it| user.credentials.clone_from(it));
    };
    rest.namespaces.logins().update_user(tenant, name, &mut change).await?;
    if is_new && credentials.is_none() {
        return Err(RestError::bad_request("a new user needs a password or a password_hash"));
    }
    set_admin(rest, tenant, name, tags.iter().any(|it| it == ADMINISTRATOR)).await.map(|()| is_new)
}

async fn put(rest: &Rest, req: &Request, OwnTenant(tenant): &OwnTenant) -> RestResult<Stored> {
    store(rest, tenant, &name(req, "name")?, &body(req)?).await.map(Stored::of)
}

/// The rights go first, so that a later user of this name cannot inherit them.
async fn delete(rest: &Rest, req: &Request, OwnTenant(tenant): &OwnTenant) -> RestResult {
    let name = name(req, "name")?;
    rest.namespaces.logins().users(tenant).await?.get(&name).ok_or_else(not_found)?;
    set_admin(rest, tenant, &name, false).await?;
    for namespace in rest.namespaces.namespaces_of(tenant) {
        if !permissions::of(rest, &namespace, Some(&name)).is_empty() {
            permissions::replace(rest, &namespace, &name, Vec::new()).await?;
        }
    }
    rest.namespaces.logins().update_user(tenant, &name, &mut |user| user.credentials.clear()).await?;
    Ok(NoContent)
}
