//! The users of a tenant, and the revoked tokens of the cluster. Pulsar has neither.

use super::tenant_quotas::KnownTenant;
use crate::extract::Extract;
use crate::request::{Request, typed};
use crate::response::{Json, NoContent, RestError, RestResult};
use crate::route::{DELETE, GET, POST, PUT, Route};
use crate::state::Rest;
use geminga_api::acls::Acl;
use geminga_api::users::{
    NewPassword, NewSecret, Revocation, RevokedToken, ScramMechanism, UserRights, UserSummary,
};
use geminga_broker_auth::{Credentials, Permission, check_user_name, revocation, scram, user_role};
use geminga_broker_catalog::{Account, NamespaceError, ScramCredential, User};
use geminga_common::metadata::cluster_level::Level;
use geminga_common::names::{TenantName, percent_decode};
use std::collections::{BTreeMap, BTreeSet};

const PASSWORD_BYTES_MAX: usize = 512;
const ACCESS_KEYS_MAX: usize = 8;
/// A revoked token's record outlives the token by this long, because the clocks of brokers may differ.
const CLOCK_SKEW_MS: u64 = 24 * 3600 * 1000;

pub(crate) fn routes() -> Vec<Route> {
    use Permission::{SuperUser, TenantAdmin};
    let all = "/admin/v2/tenants/{tenant}/users";
    let one = "/admin/v2/tenants/{tenant}/users/{name}";
    let key = "/admin/v2/tenants/{tenant}/users/{name}/accessKeys/{id}";
    let rights = "/admin/v2/tenants/{tenant}/users/{name}/rights";
    let tokens = "/admin/v2/revokedTokens";
    let token = "/admin/v2/revokedTokens/{id}";
    vec![
        Route::new(GET, all, TenantAdmin, list).doc("List the users of a tenant"),
        Route::other_methods::<()>(all, TenantAdmin),
        Route::new(PUT, one, TenantAdmin, create).body::<NewPassword>().doc("Create a user"),
        Route::new(POST, one, TenantAdmin, update)
            .body::<NewPassword>()
            .doc("Replace the password of a user"),
        Route::new(DELETE, one, TenantAdmin, delete).doc("Delete a user, and end its connections"),
        Route::other_methods::<()>(one, TenantAdmin),
        Route::new(GET, rights, TenantAdmin, list_rights)
            .doc("List what a user of this name may do in its tenant, whether or not it exists"),
        Route::new(PUT, key, TenantAdmin, set_key)
            .body::<NewSecret>()
            .doc("Add or replace an access key, with which RocketMQ clients sign"),
        Route::new(DELETE, key, TenantAdmin, delete_key).doc("Delete an access key, and end its connections"),
        Route::other_methods::<()>(key, TenantAdmin),
        Route::new(GET, tokens, SuperUser, list_revoked).doc("List the revoked tokens, by id"),
        Route::new(POST, tokens, SuperUser, revoke)
            .body::<Revocation>()
            .doc("Revoke a token, and end its connections"),
        Route::other_methods::<()>(tokens, SuperUser),
        Route::new(DELETE, token, SuperUser, restore).doc("Make a revoked token valid again"),
        Route::other_methods::<()>(token, SuperUser),
    ]
}

/// A user of an existing tenant. The user need not exist.
struct UserName(TenantName, String);

impl Extract for UserName {
    async fn extract(rest: &Rest, req: &Request) -> RestResult<Self> {
        let name = percent_decode(req.param("name")).unwrap_or_default();
        check_user_name(&name).map_err(RestError::precondition)?;
        Ok(Self(KnownTenant::extract(rest, req).await?.0, name))
    }
}

async fn list(
    rest: &Rest,
    _: &Request,
    KnownTenant(tenant): &KnownTenant,
) -> RestResult<Json<Vec<UserSummary>>> {
    let users = rest.namespaces.logins().users(tenant).await?.into_iter().map(|(name, user)| UserSummary {
        role: user_role(tenant, &name),
        is_administrator: Some(is_administrator(rest, tenant, &name)),
        access_keys: user.access_keys.keys().cloned().collect(),
        name,
        iterations: user.passwords().map(|(mechanism, it)| (mechanism, it.iterations)).collect(),
    });
    Ok(Json(users.collect()))
}

pub(super) fn is_administrator(rest: &Rest, tenant: &TenantName, user: &str) -> bool {
    rest.namespaces.tenant(tenant).is_some_and(|record| record.is_administered_by(tenant, user))
}

async fn list_rights(
    rest: &Rest,
    _: &Request,
    UserName(tenant, name): &UserName,
) -> RestResult<Json<UserRights>> {
    let role = user_role(tenant, name);
    let mut acls = BTreeMap::new();
    for namespace in rest.namespaces.namespaces_of(tenant) {
        let Some(policies) = rest.namespaces.policies(&namespace) else { continue };
        let is_own = |acl: &Acl| acl.role == *name || acl.role == role;
        let mut own = BTreeSet::from_iter(policies.auth_policies.clone().remove(is_own));
        own.extend(rest.namespaces.acls().of(&namespace).all().iter().filter(|acl| is_own(acl)).cloned());
        if !own.is_empty() {
            acls.insert(namespace.to_string(), own.into_iter().collect());
        }
        // A tenant can have thousands of namespaces.
        tokio::task::yield_now().await;
    }
    Ok(Json(UserRights { is_administrator: is_administrator(rest, tenant, name), acls }))
}

async fn hashed(rest: &Rest, req: &Request, tenant: &TenantName) -> RestResult<User> {
    // The parser's error could quote the password.
    let credentials = match typed(req.json_required()?) {
        Ok(NewPassword { password: Some(password), mosquitto_hash: None }) => {
            hash(rest, tenant, password).await?
        }
        Ok(NewPassword { password: None, mosquitto_hash: Some(text) }) => {
            super::require_level(rest, Level::MIGRATION, "a hash of Mosquitto").await?;
            let hashed = rest
                .forwarder
                .core
                .tenant_pool()
                .hash_password(tenant, move || scram::from_mosquitto(&text))
                .await;
            let hashed = hashed.map_err(|stopped| crate::api::ApiError::Unavailable(stopped.to_string()))?;
            let rule = "the hash must start with $6$, or with $7$ and at most 16384 rounds. Set the password instead";
            [hashed.ok_or_else(|| RestError::precondition(rule))?].into()
        }
        _ => return Err(RestError::bad_request(r#"the body must be {"password": "…"}"#)),
    };
    Ok(User { credentials, ..User::default() })
}

/// Checks and hashes a new password.
pub(super) async fn hash(
    rest: &Rest,
    tenant: &TenantName,
    password: String,
) -> RestResult<BTreeMap<ScramMechanism, ScramCredential>> {
    if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) || password.contains(char::is_control) {
        return Err(RestError::precondition(
            "a password must have 1 to 512 bytes, without control characters",
        ));
    }
    let hashed = rest
        .forwarder
        .core
        .tenant_pool()
        .hash_password(tenant, move || scram::from_password(password.as_bytes()))
        .await;
    let credentials = hashed.map_err(|stopped| crate::api::ApiError::Unavailable(stopped.to_string()))?;
    Ok(credentials.into())
}

/// Replaces a user if it exists, or if it does not, as `must_exist` says.
async fn replace(rest: &Rest, UserName(tenant, name): &UserName, must_exist: bool, new: User) -> RestResult {
    let mut exists = false;
    let mut change = |Account { user, .. }: &mut Account| {
        exists = !user.credentials.is_empty();
        if exists == must_exist {
            user.credentials.clone_from(&new.credentials);
        }
    };
    rest.namespaces.logins().update_user(tenant, name, &mut change).await?;
    match (exists, must_exist) {
        (true, false) => Err(RestError::conflict("User already exists")),
        (false, true) => Err(RestError::not_found("User does not exist")),
        _ => Ok(NoContent),
    }
}

async fn create(rest: &Rest, req: &Request, user: &UserName) -> RestResult {
    replace(rest, user, false, hashed(rest, req, &user.0).await?).await
}

async fn update(rest: &Rest, req: &Request, user: &UserName) -> RestResult {
    replace(rest, user, true, hashed(rest, req, &user.0).await?).await
}

async fn delete(rest: &Rest, _: &Request, user: &UserName) -> RestResult {
    replace(rest, user, true, User::default()).await
}

/// Sets the secret of the request's access key, or with `None` deletes the key.
async fn change_key(
    rest: &Rest,
    req: &Request,
    UserName(tenant, name): &UserName,
    secret: Option<String>,
) -> RestResult {
    let id = percent_decode(req.param("id")).unwrap_or_default();
    if check_user_name(&id).is_err() || id.contains(',') || Credentials::is_token(id.as_bytes()) {
        return Err(RestError::precondition(
            "an access key follows the rules for a user's name, has no comma and is not a token",
        ));
    }
    let secret = match secret {
        Some(text) => Some(rest.namespaces.secrets().protect(text).await.map_err(NamespaceError::from)?),
        None => None,
    };
    let logins = rest.namespaces.logins();
    let mut result = Ok(NoContent);
    if secret.is_some()
        && logins
            .users(tenant)
            .await?
            .iter()
            .any(|(other, it)| other != name && it.access_keys.contains_key(&id))
    {
        return Err(RestError::conflict("Another user has this access key"));
    }
    let mut change = |account: &mut Account| {
        let User { credentials, access_keys: keys, .. } = &mut account.user;
        result = match &secret {
            _ if credentials.is_empty() => Err(RestError::not_found("User does not exist")),
            None => keys
                .remove(&id)
                .map(|_| NoContent)
                .ok_or_else(|| RestError::not_found("The user has no such access key")),
            Some(_) if keys.len() >= ACCESS_KEYS_MAX && !keys.contains_key(&id) => {
                Err(RestError::precondition(format!("a user has at most {ACCESS_KEYS_MAX} access keys")))
            }
            Some(secret) => {
                keys.insert(id.clone(), secret.clone());
                Ok(NoContent)
            }
        };
    };
    logins.update_user(tenant, name, &mut change).await?;
    result
}

async fn set_key(rest: &Rest, req: &Request, user: &UserName) -> RestResult {
    let given = typed::<NewSecret>(req.json_required()?)
        .ok()
        .filter(|it| (1..=PASSWORD_BYTES_MAX).contains(&it.secret.len()));
    let given = given
        .ok_or_else(|| RestError::bad_request(r#"the body must be {"secret": "…"}, with 1 to 512 bytes"#))?;
    change_key(rest, req, user, Some(given.secret)).await
}

async fn delete_key(rest: &Rest, req: &Request, user: &UserName) -> RestResult {
    change_key(rest, req, user, None).await
}

async fn list_revoked(rest: &Rest, _: &Request, _: &()) -> RestResult<Json<BTreeMap<String, RevokedToken>>> {
    Ok(Json(rest.namespaces.logins().revoked_tokens()))
}

async fn revoke(rest: &Rest, req: &Request, _: &()) -> RestResult<Json<String>> {
    let invalid = || RestError::bad_request(r#"the body must be {"token": "…"}, with a JSON Web Token"#);
    let Revocation { token } = typed(req.json_required()?).map_err(|_| invalid())?;
    let (id, record) = revocation(token.as_bytes()).map_err(|_| invalid())?;
    rest.namespaces.logins().revoke(&id, &record, rest.clock.wall_ms().saturating_sub(CLOCK_SKEW_MS)).await?;
    Ok(Json(id))
}

async fn restore(rest: &Rest, req: &Request, _: &()) -> RestResult {
    let logins = rest.namespaces.logins();
    let id = req.param("id");
    if !logins.is_revoked(|| id.to_owned()) {
        return Err(RestError::not_found("No token with this id is revoked"));
    }
    logins.restore(id).await?;
    Ok(NoContent)
}
