//! The users of the client's tenant. The tag `administrator` makes one an administrator of the tenant.

use super::extract::{OwnTenant, body, name, words};
use super::replies::{self, Answer, Stored, named, not_found};
use super::{permissions, route};
use crate::api::ApiError;
use crate::request::Request;
use crate::resources::users::{hash, is_administrator};
use crate::response::{NoContent, RestError, RestResult};
use crate::route::{DELETE, GET, PUT, Route};
use crate::state::Rest;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use geminga_api::users::ScramMechanism;
use geminga_broker_auth::{check_user_name, scram};
use geminga_broker_catalog::{Account, ScramCredential, User};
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
    let describe = |(name, user): (String, std::sync::Arc<User>)| {
        let is_admin = is_administrator(rest, tenant, &name);
        let mut tags = user.tags.clone();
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
    if req.has_param("name") { named(all, &name(req, "name")?) } else { replies::list(rest, req, all).await }
}

async fn without_permissions(rest: &Rest, req: &Request, OwnTenant(tenant): &OwnTenant) -> Answer {
    let granted: Vec<_> =
        rest.namespaces.namespaces_of(tenant).iter().flat_map(|it| permissions::of(rest, it, None)).collect();
    let names = BTreeSet::from_iter(granted.iter().map(|it| it["user"].as_str()));
    let mut users = all(rest, tenant).await?;
    users.retain(|it| !names.contains(&it["name"].as_str()));
    replies::list(rest, req, users).await
}

/// `None` if neither a password nor its hash is given. An empty one turns off login by password.
async fn credentials(
    rest: &Rest,
    tenant: &TenantName,
    given: &Value,
) -> RestResult<Option<BTreeMap<ScramMechanism, ScramCredential>>> {
    let text = |name: &str| match &given[name] {
        Value::Null => Ok(None),
        Value::String(text) => Ok(Some(text.as_str())),
        _ => Err(RestError::bad_request(format!("{name} must be a string"))),
    };
    let salted = match (text("password")?, text("password_hash")?) {
        (None, None) => return Ok(None),
        (None | Some(""), None | Some("")) => return Ok(Some([scram::without_password()].into())),
        (None | Some(""), Some(salted)) => BASE64_STANDARD.decode(salted).unwrap_or_default(),
        (Some(password), _) => return hash(rest, tenant, password.to_owned()).await.map(Some),
    };
    let hashed =
        rest.forwarder.core.tenant_pool().hash_password(tenant, move || scram::from_imported(&salted)).await;
    let hashed = hashed.map_err(|stopped| ApiError::Unavailable(stopped.to_string()))?;
    let invalid = || RestError::bad_request("password_hash must be RabbitMQ's SHA-256 or SHA-512 hash");
    Ok(Some([hashed.ok_or_else(invalid)?].into()))
}

/// `None` if they are not given.
fn tags(given: &Value) -> RestResult<Option<Vec<String>>> {
    let tags = match &given["tags"] {
        Value::Null => return Ok(None),
        Value::Array(all) if all.iter().all(Value::is_string) => words(&given["tags"]),
        text @ Value::String(_) => words(text),
        _ => return Err(RestError::bad_request("tags must be a string or a list of strings")),
    };
    if tags.iter().map(|it| it.len() + 1).sum::<usize>() > TAGS_BYTES_MAX {
        return Err(RestError::bad_request(format!(
            "the tags of a user have at most {TAGS_BYTES_MAX} bytes"
        )));
    }
    Ok(Some(tags))
}

/// Returns whether the user is new. An absent field keeps its value. The caller administers the tenant.
pub(super) async fn store(rest: &Rest, tenant: &TenantName, name: &str, given: &Value) -> RestResult<bool> {
    check_user_name(name).map_err(RestError::bad_request)?;
    let tags = tags(given)?;
    let credentials = credentials(rest, tenant, given).await?;
    let mut is_new = false;
    let mut change = |Account { user, is_admin }: &mut Account| {
        is_new = user.credentials.is_empty();
        if is_new || tags.is_some() {
            user.tags = tags.clone().unwrap_or_default();
            *is_admin = user.tags.iter().any(|tag| tag == ADMINISTRATOR);
        }
        if let Some(credentials) = &credentials {
            user.credentials.clone_from(credentials);
        }
    };
    rest.namespaces.logins().update_user(tenant, name, &mut change).await?;
    if is_new && credentials.is_none() {
        return Err(RestError::bad_request(
            "a new user needs a password or a password_hash, which may be empty",
        ));
    }
    Ok(is_new)
}

async fn put(rest: &Rest, req: &Request, OwnTenant(tenant): &OwnTenant) -> RestResult<Stored> {
    store(rest, tenant, &name(req, "name")?, &body(req)?).await.map(Stored::of)
}

/// The permissions go first, so that a later user of this name cannot inherit them.
async fn delete(rest: &Rest, req: &Request, OwnTenant(tenant): &OwnTenant) -> RestResult {
    let name = name(req, "name")?;
    rest.namespaces.logins().users(tenant).await?.get(&name).ok_or_else(not_found)?;
    for namespace in rest.namespaces.namespaces_of(tenant) {
        if !permissions::of(rest, &namespace, Some(&name)).is_empty() {
            permissions::replace(rest, &namespace, &name, Default::default()).await?;
        }
    }
    rest.namespaces.logins().update_user(tenant, &name, &mut |it| it.user.credentials.clear()).await?;
    Ok(NoContent)
}
