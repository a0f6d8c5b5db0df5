//! The quota and the usage of a tenant. Pulsar has neither.

use super::applied_policies::object;
use crate::extract::Extract;
use crate::request::{Request, typed};
use crate::response::{Json, NoContent, RestError, RestResult};
use crate::route::{DELETE, GET, POST, Route};
use crate::state::Rest;
use geminga_api::quotas::{FullUsage, TenantQuota};
use geminga_broker_auth::Permission;
use geminga_broker_catalog::NamespaceError;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::names::TenantName;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

pub(crate) fn routes() -> Vec<Route> {
    use Permission::{SuperUser, TenantAdmin};
    let quota = "/admin/v2/tenants/{tenant}/quota";
    let used = "/admin/v2/tenants/{tenant}/usage";
    vec![
        Route::new(GET, quota, TenantAdmin, get).doc("Get the quota of a tenant"),
        Route::new(POST, quota, SuperUser, set).body::<TenantQuota>().doc("Replace the quota of a tenant"),
        Route::new(DELETE, quota, SuperUser, remove).doc("Remove the quota of a tenant"),
        Route::other_methods::<()>(quota, TenantAdmin),
        Route::new(GET, used, TenantAdmin, usage).doc("Get the usage of a tenant in the whole cluster"),
        Route::other_methods::<()>(used, TenantAdmin),
    ]
}

/// A tenant that exists.
pub(super) struct KnownTenant(pub(super) TenantName);

impl Extract for KnownTenant {
    async fn extract(rest: &Rest, req: &Request) -> RestResult<Self> {
        let tenant = req.tenant()?;
        rest.namespaces.tenant(&tenant).ok_or_else(|| RestError::not_found("Tenant does not exist"))?;
        Ok(Self(tenant))
    }
}

/// Returns the fields of a body that are not null, after checking that they form a valid `T`. An unknown
/// field is refused, because a misspelt limit would silently be no limit.
pub(super) fn limit_fields<T: Serialize + DeserializeOwned>(req: &Request) -> RestResult<Map<String, Value>> {
    let mut given: Map<String, Value> = typed(req.json_required()?)?;
    given.retain(|_, value| !value.is_null());
    let known = object(&typed::<T>(given.clone().into())?);
    match given.keys().find(|name| !known.contains_key(*name)) {
        Some(name) => Err(RestError::bad_request(format!("invalid request body: unknown field {name}"))),
        None => Ok(given),
    }
}

async fn get(rest: &Rest, _: &Request, KnownTenant(tenant): &KnownTenant) -> RestResult<Json<TenantQuota>> {
    Ok(Json(rest.namespaces.quotas().of_tenant(tenant)))
}

async fn set(rest: &Rest, req: &Request, KnownTenant(tenant): &KnownTenant) -> RestResult {
    let quota: TenantQuota = typed(limit_fields::<TenantQuota>(req)?.into())?;
    if quota.max_namespaces.or(quota.max_metadata_bytes).is_some() {
        super::require_level(rest, Level::TENANT_ISOLATION, "a quota for metadata").await?;
    }
    rest.namespaces.quotas().set_for_tenant(tenant, quota).await?;
    Ok(NoContent)
}

async fn remove(rest: &Rest, _: &Request, KnownTenant(tenant): &KnownTenant) -> RestResult {
    rest.namespaces.quotas().set_for_tenant(tenant, TenantQuota::default()).await?;
    Ok(NoContent)
}

async fn usage(rest: &Rest, _: &Request, KnownTenant(tenant): &KnownTenant) -> RestResult<Json<FullUsage>> {
    Ok(Json(FullUsage {
        usage: rest.backend.tenant_usage(tenant).await?,
        namespaces: Some(rest.namespaces.namespaces_of(tenant).len() as u64),
        metadata_bytes: Some(
            rest.namespaces.metadata_quota().used(tenant).await.map_err(NamespaceError::from)?,
        ),
        limits: rest.namespaces.quotas().metadata_limits(tenant),
    }))
}
