//! The data of the pages about consumer groups.

use super::render::Outcome;
use super::topic_pages::choose_namespace;
use super::visit::{Visit, section};
use crate::paths;
use crate::response::RestResult;
use geminga_common::names::{NamespaceName, percent_encode};
use serde_json::json;

pub(super) async fn list(visit: &Visit<'_>) -> RestResult<Outcome> {
    let (known, namespace) = choose_namespace(visit)?;
    let groups = match &namespace {
        Some(namespace) => section(visit.get(&format!("{}/groups", paths::namespace(namespace))).await),
        None => json!({ "error": "You may not list any namespace. A topic's page shows its groups." }),
    };
    let namespace = namespace.as_ref().map_or("", NamespaceName::as_str);
    Ok(Outcome::Page("groups", json!({ "namespaces": known, "namespace": namespace, "groups": groups })))
}

pub(super) async fn detail(visit: &Visit<'_>) -> RestResult<Outcome> {
    let namespace = NamespaceName::parse(visit.required("namespace")?)?;
    // The name is decoded twice, like that of a subscription.
    let name = percent_encode(&percent_encode(visit.required("group")?));
    let group = visit.get(&format!("{}/groups/{name}", paths::namespace(&namespace))).await?;
    Ok(Outcome::Page("group", json!({ "namespace": namespace, "group": group })))
}
