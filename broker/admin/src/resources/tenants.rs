//! REST routes that list, read, create, update and delete tenants.

use super::namespaces::{FORCE, RECURSIVE};
use super::replication;
use crate::deletion::delete_all;
use crate::request::Request;
use crate::response::{Json, NoContent, RestError, RestResult, names};
use crate::route::{DELETE, GET, POST, PUT, Route};
use crate::state::Rest;
use geminga_api::tenants::TenantInfo;
use geminga_broker_auth::Permission;
use geminga_broker_catalog::{DeletionScope, NamespaceError, Tenant};
use geminga_common::names::TenantName;

pub(crate) fn routes() -> Vec<Route> {
    use Permission::SuperUser;
    let all = "/admin/v2/tenants";
    let one = "/admin/v2/tenants/{tenant}";
    vec![
        Route::new(GET, all, SuperUser, list).doc("List tenants"),
        Route::other_methods::<()>(all, SuperUser),
        Route::new(GET, one, SuperUser, get).doc("Get a tenant"),
        Route::new(PUT, one, SuperUser, create).body::<TenantInfo>().doc("Create a tenant"),
        Route::new(POST, one, SuperUser, update).body::<TenantInfo>().doc("Update a tenant"),
        Route::new(DELETE, one, SuperUser, delete).query(&[FORCE, RECURSIVE]).doc("Delete a tenant"),
        Route::other_methods::<()>(one, SuperUser),
    ]
}

async fn list(rest: &Rest, _: &Request, _: &()) -> RestResult<Json<Vec<String>>> {
    Ok(names(rest.namespaces.tenants()))
}

async fn get(rest: &Rest, _: &Request, tenant: &TenantName) -> RestResult<Json<TenantInfo>> {
    let record =
        rest.namespaces.tenant(tenant).ok_or_else(|| RestError::not_found("Tenant does not exist"))?;
    let allowed_clusters = replication::to_public(rest, &record.allowed_clusters);
    Ok(Json(TenantInfo { admin_roles: record.admin_roles.clone(), allowed_clusters }))
}

async fn create(rest: &Rest, req: &Request, tenant: &TenantName) -> RestResult {
    rest.namespaces.create_tenant(tenant, &checked(rest, req)?).await?;
    Ok(NoContent)
}

async fn update(rest: &Rest, req: &Request, tenant: &TenantName) -> RestResult {
    let record = checked(rest, req)?;
    for namespace in rest.namespaces.namespaces_of(tenant) {
        replication::check_still_allowed(rest, &namespace, &record.allowed_clusters)?;
    }
    rest.namespaces.update_tenant(tenant, &record).await?;
    Ok(NoContent)
}

async fn delete(rest: &Rest, req: &Request, _: &()) -> RestResult {
    let tenant = req.tenant()?;
    if req.flag(RECURSIVE) {
        delete_all(rest, DeletionScope::Tenant(&tenant), req.flag(FORCE)).await?;
    } else if req.flag(FORCE) {
        return Err(RestError::not_allowed("Broker doesn't allow forced deletion of tenants"));
    }
    match rest.namespaces.delete_tenant(&tenant).await {
        Err(NamespaceError::TenantNotFound(_)) => Err(RestError::not_found("Tenant doesn't exist")),
        other => Ok(other.map(|()| NoContent)?),
    }
}

fn checked(rest: &Rest, req: &Request) -> Result<Tenant, RestError> {
    let record: Option<TenantInfo> = req.body_as()?;
    let record = record.ok_or_else(|| RestError::precondition("TenantInfo is null"))?;
    if record.allowed_clusters.is_empty() {
        return Err(RestError::precondition("Clusters cannot be null"));
    }
    if record.allowed_clusters.iter().any(|cluster| !rest.namespaces.clusters().exists(cluster)) {
        return Err(RestError::precondition("Clusters do not exist"));
    }
    if record.admin_roles.iter().any(|role| role.trim().is_empty() || role.trim() != role) {
        return Err(RestError::precondition("AdminRoles contains whitespace in the beginning or end."));
    }
    let allowed_clusters = replication::to_stored(rest, &record.allowed_clusters);
    Ok(Tenant { admin_roles: record.admin_roles, allowed_clusters, ..Tenant::default() })
}
