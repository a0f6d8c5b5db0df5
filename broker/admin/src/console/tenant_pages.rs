//! The pages about tenants, with the forms for their administrators, quotas and namespaces, and the page of mirrors.

use super::render::Outcome;
use super::visit::{PAGE_ROWS, Visit, section};
use crate::concurrent::join_all;
use crate::paths;
use crate::response::{RestError, RestResult};
use axum::http::Method;
use geminga_api::policies::format_size;
use geminga_api::tenants::TenantInfo;
use geminga_api::units::parse_count;
use geminga_common::config::ByteSize;
use geminga_common::names::{NamespaceName, TenantName};
use serde_json::{Map, Value, json};

/// Each quota's field in the REST API and in the form, its label, and whether it is a size.
const QUOTAS: [(&str, &str, bool); 9] = [
    ("maxStorageBytes", "Storage", true),
    ("maxTopics", "Partitions", false),
    ("maxConnections", "Connections", false),
    ("publishRateInMsgs", "Messages in per second", false),
    ("publishRateInBytes", "Bytes in per second", true),
    ("dispatchRateInMsgs", "Messages out per second", false),
    ("dispatchRateInBytes", "Bytes out per second", true),
    ("maxNamespaces", "Namespaces", false),
    ("maxMetadataBytes", "Metadata", true),
];
/// Each of them asks its source for its offsets.
const MIRRORS_PER_PAGE: usize = 10;

async fn summary(visit: &Visit<'_>, name: &TenantName) -> RestResult<Value> {
    let get = async |suffix: &str| section(visit.get(&format!("{}/{suffix}", paths::tenant(name))).await);
    let namespaces = visit.metadata()?.namespaces().namespaces_of(name);
    Ok(
        json!({ "name": name.as_str(), "usage": get("usage").await, "quota": get("quota").await, "namespaces": namespaces }),
    )
}

pub(super) async fn list(visit: &Visit<'_>) -> RestResult<Outcome> {
    let names = visit.own_tenants()?;
    let rows: Vec<_> =
        names.iter().skip(visit.offset()).take(PAGE_ROWS).map(|name| summary(visit, name)).collect();
    let rows = join_all(rows).await.into_iter().collect::<RestResult<Vec<_>>>()?;
    Ok(Outcome::Page("tenants", json!({ "total": names.len(), "tenants": rows })))
}

pub(super) async fn detail(visit: &Visit<'_>) -> RestResult<Outcome> {
    let name = visit.tenant()?;
    // This refuses other users, before the names of the namespaces are shown.
    let quota = visit.get(&format!("{}/quota", paths::tenant(&name))).await?;
    let field = |(field, label, is_size): (&str, &str, bool)| {
        let value =
            quota[field].as_u64().map(|limit| if is_size { format_size(limit) } else { limit.to_string() });
        json!({ "name": field, "label": label, "value": value, "isSize": is_size })
    };
    let info = if visit.is_operator() { Some(visit.get(&paths::tenant(&name)).await?) } else { None };
    Ok(Outcome::Page(
        "tenant",
        json!({ "tenant": summary(visit, &name).await?, "quotas": QUOTAS.map(field), "info": info }),
    ))
}

/// Creates the tenant, or with the field `exists` replaces its administrators.
pub(super) async fn save(visit: &Visit<'_>) -> RestResult<Outcome> {
    let path = paths::tenant(&visit.tenant()?);
    let (method, mut info) = match visit.field("exists") {
        Some(_) => (Method::POST, visit.read(&path).await?),
        None => {
            let cluster = visit.metadata()?.namespaces().defaults().cluster.clone();
            (Method::PUT, TenantInfo { allowed_clusters: [cluster].into(), ..TenantInfo::default() })
        }
    };
    let roles =
        visit.field("roles").unwrap_or_default().lines().map(str::trim).filter(|role| !role.is_empty());
    info.admin_roles = roles.map(str::to_owned).collect();
    visit.call(method, &path, Some(json!(info))).await?;
    Ok(visit.done("tenant", &["tenant"], "saved"))
}

pub(super) async fn delete(visit: &Visit<'_>) -> RestResult<Outcome> {
    visit.call(Method::DELETE, &paths::tenant(&visit.tenant()?), None).await?;
    Ok(visit.done("tenants", &[], "deleted"))
}

pub(super) async fn set_quota(visit: &Visit<'_>) -> RestResult<Outcome> {
    let mut quota = Map::new();
    for (field, label, is_size) in QUOTAS {
        let Some(text) = visit.field(field).map(str::trim) else { continue };
        let limit = match is_size {
            true => text.parse::<ByteSize>().map(ByteSize::bytes).map_err(|error| error.to_string()),
            false => parse_count(text),
        };
        let positive =
            |limit| if limit > 0 { Ok(limit) } else { Err("leave it empty for no limit".to_owned()) };
        let invalid = |reason| RestError::invalid(format_args!("invalid quota \"{label}\": {reason}"));
        quota.insert(field.to_owned(), limit.and_then(positive).map_err(invalid)?.into());
    }
    visit
        .call(Method::POST, &format!("{}/quota", paths::tenant(&visit.tenant()?)), Some(quota.into()))
        .await?;
    Ok(visit.done("tenant", &["tenant"], "saved"))
}

pub(super) async fn create_namespace(visit: &Visit<'_>) -> RestResult<Outcome> {
    let namespace = NamespaceName::new(visit.tenant()?, visit.required("name")?)?;
    visit.call(Method::PUT, &paths::namespace(&namespace), None).await?;
    Ok(visit.done("tenant", &["tenant"], "namespace"))
}

pub(super) async fn delete_namespace(visit: &Visit<'_>) -> RestResult<Outcome> {
    let namespace = visit.namespace()?;
    visit.call(Method::DELETE, &paths::namespace(&namespace), None).await?;
    let query = paths::query([("tenant", Some(namespace.tenant().as_str())), ("done", Some("deleted"))]);
    Ok(Outcome::redirect(format!("/console/tenant{query}")))
}

pub(super) async fn mirrors(visit: &Visit<'_>) -> RestResult<Outcome> {
    let names: Vec<NamespaceName> = visit.read("/admin/v2/mirrors").await?;
    let status = async |name: &NamespaceName| json!({ "namespace": name, "status": section(visit.get(&format!("{}/mirror", paths::namespace(name))).await) });
    let shown: Vec<_> = names.iter().skip(visit.offset()).take(MIRRORS_PER_PAGE).map(status).collect();
    let data = json!({ "total": names.len(), "perPage": MIRRORS_PER_PAGE, "mirrors": join_all(shown).await });
    Ok(Outcome::Page("mirrors", data))
}
