//! The data of the pages about MQTT sessions, and AMQP queues and exchanges.

use super::render::Outcome;
use super::topic_pages::choose_namespace;
use super::visit::{PAGE_ROWS, Visit, section};
use crate::paths;
use crate::response::RestResult;
use geminga_common::names::{NamespaceName, percent_encode};
use serde_json::json;

/// A page of the REST collection `route`, with one more row at which the next page starts.
pub(super) async fn list(visit: &Visit<'_>, template: &'static str, route: &str) -> RestResult<Outcome> {
    let (known, namespace) = choose_namespace(visit)?;
    let query =
        format!("from={}&limit={}", percent_encode(visit.field("start").unwrap_or_default()), PAGE_ROWS + 1);
    let rows = match &namespace {
        Some(namespace) => {
            section(visit.get(&format!("{}/{route}?{query}", paths::namespace(namespace))).await)
        }
        None => json!({ "error": "You may not list any namespace." }),
    };
    let namespace = namespace.as_ref().map_or("", NamespaceName::as_str);
    Ok(Outcome::Page(template, json!({ "namespaces": known, "namespace": namespace, "rows": rows })))
}
