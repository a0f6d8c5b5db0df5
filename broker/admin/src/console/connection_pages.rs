//! The list of client connections, and closing one.

use super::render::Outcome;
use super::visit::{Visit, section};
use crate::paths;
use crate::response::RestResult;
use axum::http::Method;
use geminga_common::names::percent_encode;
use serde_json::json;

fn path(tenant: Option<&str>) -> String {
    let scope = tenant.map(|name| format!("/tenants/{}", percent_encode(name))).unwrap_or_default();
    format!("/admin/v2{scope}/connections")
}

pub(super) async fn list(visit: &Visit<'_>) -> RestResult<Outcome> {
    let tenants = visit.own_tenants()?;
    let first = tenants.first().filter(|_| !visit.is_operator()).map(|name| name.as_str());
    let tenant = visit.field("tenant").or(first);
    let query = paths::query(["protocol", "search"].map(|name| (name, visit.field(name))));
    let list = section(visit.get(&(path(tenant) + &query)).await);
    let tenants: Vec<_> = tenants.iter().map(|name| name.as_str()).collect();
    Ok(Outcome::Page(
        "connections",
        json!({ "tenants": tenants, "tenant": tenant.unwrap_or_default(), "list": list }),
    ))
}

pub(super) async fn close(visit: &Visit<'_>) -> RestResult<Outcome> {
    let target = format!("{}/{}", path(visit.field("tenant")), percent_encode(visit.required("id")?));
    visit.call(Method::DELETE, &target, None).await?;
    Ok(visit.done("connections", &["tenant", "protocol", "search"], "closed"))
}
