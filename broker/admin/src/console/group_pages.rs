//! The pages about consumer groups, and the reset of their offsets.

use super::render::Outcome;
use super::topic_pages::choose_namespace;
use super::visit::{Visit, section};
use crate::paths;
use crate::response::{RestError, RestResult};
use axum::http::Method;
use geminga_common::names::{Domain, NamespaceName, TopicName, percent_encode};
use serde_json::{Value, json};

pub(super) async fn list(visit: &Visit<'_>) -> RestResult<Outcome> {
    let (known, namespace) = choose_namespace(visit)?;
    let groups = match &namespace {
        Some(namespace) => section(visit.get(&format!("{}/groups", paths::namespace(namespace))).await),
        None => json!({ "error": "You may not list any namespace. A topic's page shows its groups." }),
    };
    let namespace = namespace.as_ref().map_or("", NamespaceName::as_str);
    Ok(Outcome::Page("groups", json!({ "namespaces": known, "namespace": namespace, "groups": groups })))
}

/// The name is decoded twice, like that of a subscription.
pub(super) fn group_path(visit: &Visit<'_>, name: &str) -> RestResult<String> {
    visit.in_namespace(&format!("/groups/{}", percent_encode(&percent_encode(name))))
}

/// `result` is that of the reset that the request has run.
pub(super) async fn detail(visit: &Visit<'_>, result: Option<Value>) -> RestResult<Outcome> {
    let path = group_path(visit, visit.required("group")?)?;
    let explain_path = format!("{path}/explain");
    let (group, explain) = tokio::join!(visit.get(&path), visit.get(&explain_path));
    let data = json!({ "namespace": visit.namespace()?, "group": group?, "explain": section(explain), "result": result });
    Ok(Outcome::Page("group", data))
}

pub(super) async fn reset(visit: &Visit<'_>) -> RestResult<Outcome> {
    let missing = |what| RestError::invalid(format_args!("enter {what}"));
    let to = match visit.required("to")? {
        "time" => json!({ "time": visit.time("time")?.ok_or_else(|| missing("a time"))? }),
        "offset" => json!({ "offset": visit.number::<u64>("at")?.ok_or_else(|| missing("an offset"))? }),
        "shift" => {
            json!({ "shift": visit.number::<i64>("by")?.ok_or_else(|| missing("a number of messages"))? })
        }
        end => json!(end),
    };
    let topic = visit
        .field("only")
        .map(|local| Ok::<_, RestError>(TopicName::new(Domain::Persistent, visit.namespace()?, local)?));
    let body = json!({ "to": to, "topic": topic.transpose()?, "dryRun": visit.field("run").is_none() });
    let path = group_path(visit, visit.required("group")?)? + "/reset";
    let result = visit.call(Method::POST, &path, Some(body)).await?;
    if visit.field("run").is_none() {
        return detail(visit, Some(result)).await;
    }
    let counts = json!({ "skipped": result["skipped"], "repeated": result["repeated"] });
    Ok(visit.show_result("group", &["namespace", "group"], counts))
}

pub(super) async fn delete(visit: &Visit<'_>) -> RestResult<Outcome> {
    visit.call(Method::DELETE, &group_path(visit, visit.required("group")?)?, None).await?;
    Ok(visit.done("groups", &[], "deleted"))
}
