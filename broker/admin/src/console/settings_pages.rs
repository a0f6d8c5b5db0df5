//! The policies of a topic or a namespace, with the source of each value, and the forms that change or delete them.

use super::actions::done;
use super::render::Outcome;
use super::topic_pages::heading;
use super::visit::Visit;
use crate::resources::has_initial_value;
use crate::response::{RestError, RestResult};
use crate::{human, paths};
use axum::http::{Method, StatusCode};
use geminga_api::policies::{POLICIES, Policy, PolicyLoss, Removal};
use geminga_broker_catalog::TableRecords;
use geminga_broker_catalog::kafka_configs::COPIED_RETENTION;
use geminga_common::names::{NamespaceName, TopicName};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// `owner` is the path of a topic or a namespace, and `path` the last segment of the policy's own.
async fn read(
    visit: &Visit<'_>,
    owner: &str,
    policy: &Policy,
    path: &str,
    query: &str,
) -> RestResult<Option<Value>> {
    Ok(policy.value_in(&visit.get(&format!("{owner}/{}{query}", policy.read_path(path))).await?))
}

/// Also returns whether the namespace has set the value. Some routes answer with a default instead of nothing.
async fn read_namespace(
    visit: &Visit<'_>,
    namespace: &NamespaceName,
    policy: &Policy,
    path: &str,
) -> RestResult<(Option<Value>, bool)> {
    let value = read(visit, &paths::namespace(namespace), policy, path, "").await?;
    let stored = visit.metadata()?.namespaces().policies(namespace);
    let is_set = value.is_some() && stored.is_some_and(|stored| !has_initial_value(&stored, path));
    Ok((value, is_set))
}

fn row(policy: &Policy, value: Option<&Value>, source: &str, is_removable: bool) -> Value {
    json!({
        "name": policy.name,
        "value": value.map(|value| policy.format(value)),
        "syntax": policy.syntax(),
        "source": source,
        "isRemovable": is_removable,
    })
}

async fn topic_row(visit: &Visit<'_>, topic: &TopicName, policy: &Policy, path: &str) -> RestResult<Value> {
    let owner = paths::topic(topic);
    if let Some(own) = read(visit, &owner, policy, path, "").await? {
        return Ok(row(policy, Some(&own), "topic", true));
    }
    let applied = read(visit, &owner, policy, path, "?applied=true").await?;
    let is_from_namespace = match policy.namespace_path.filter(|_| applied.is_some()) {
        Some(path) => read_namespace(visit, topic.namespace(), policy, path).await?.1,
        None => false,
    };
    Ok(row(policy, applied.as_ref(), if is_from_namespace { "namespace" } else { "default" }, false))
}

/// A policy that this topic cannot have, such as retention without storage, gets no row.
fn add(rows: &mut Vec<Value>, row: RestResult<Value>) -> RestResult<()> {
    match row {
        Err(error) if error.status == StatusCode::METHOD_NOT_ALLOWED => Ok(()),
        row => row.map(|row| rows.push(row)),
    }
}

pub(super) async fn of_topic(visit: &Visit<'_>) -> RestResult<Outcome> {
    let (topic, heading) = heading(visit).await?;
    if topic.partition_index().is_some() {
        let query = paths::query([("topic", Some(topic.base().as_str()))]);
        return Ok(Outcome::redirect(format!("/console/settings{query}")));
    }
    let mut rows = Vec::new();
    for (policy, path) in POLICIES.iter().filter_map(|policy| Some((policy, policy.topic_path?))) {
        add(&mut rows, topic_row(visit, &topic, policy, path).await)?;
    }
    // The reads above have shown that the user may see the topic's policies.
    let metadata = visit.metadata()?;
    let record = metadata.namespaces().topic_record(&topic);
    let mut kafka_configs = record.map(|record| record.kafka_configs.clone()).unwrap_or_default();
    kafka_configs.remove(COPIED_RETENTION.name);
    let data = json!({
        "topic": heading,
        "settings": rows,
        "kafkaConfigs": kafka_configs,
        "hasTable": TableRecords(metadata.namespaces()).get(&topic).is_some(),
    });
    Ok(Outcome::Page("settings", data))
}

pub(super) async fn of_namespace(visit: &Visit<'_>) -> RestResult<Outcome> {
    let namespace = visit.namespace()?;
    let mut rows = Vec::new();
    for (policy, path) in POLICIES.iter().filter_map(|policy| Some((policy, policy.namespace_path?))) {
        let (value, is_set) = read_namespace(visit, &namespace, policy, path).await?;
        let is_removable = is_set && !matches!(policy.namespace_removal, Removal::Never);
        rows.push(row(policy, value.as_ref(), if is_set { "namespace" } else { "default" }, is_removable));
    }
    Ok(Outcome::Page(
        "namespace",
        json!({ "namespace": namespace, "tenant": namespace.tenant().as_str(), "settings": rows }),
    ))
}

/// Sets or removes a policy of the form's topic, or else of its namespace.
pub(super) async fn change(visit: &Visit<'_>) -> RestResult<Outcome> {
    let name = visit.required("policy")?;
    let unknown = || RestError::invalid(format_args!("there is no policy {name:?} at this level"));
    let policy = POLICIES.iter().find(|policy| policy.name == name).ok_or_else(unknown)?;
    let topic = visit.field("topic").map(TopicName::parse).transpose()?;
    let (owner, path, is_put, removal) = match &topic {
        Some(topic) => (paths::topic(topic), policy.topic_path, policy.topic_put, Removal::Delete),
        None => {
            (visit.in_namespace("")?, policy.namespace_path, policy.namespace_put, policy.namespace_removal)
        }
    };
    let query = paths::query([("backlogQuotaType", policy.quota_type)]);
    let target = format!("{owner}/{}{query}", path.ok_or_else(unknown)?);
    let setter = if is_put { Method::PUT } else { Method::POST };
    let invalid =
        |reason| RestError::invalid(format_args!("invalid {name}: {reason}. Write {}", policy.syntax()));
    let (method, body) = match (visit.field("remove"), removal) {
        (None, _) => (setter, Some(policy.parse(visit.required("value")?).map_err(invalid)?)),
        (_, Removal::Delete) => (Method::DELETE, None),
        (_, Removal::SetNull) => (setter, Some(Value::Null)),
        (_, Removal::Never) => return Err(invalid("every namespace has this policy".to_owned())),
    };
    if visit.field("confirmed").is_none()
        && let Some(loss) = loss(visit, &owner, policy, body.as_ref()).await?
    {
        return Ok(question(visit, policy, body.as_ref(), &loss));
    }
    visit.call(method, &target, body).await?;
    Ok(topic.map_or_else(|| visit.done("namespace", &[], "saved"), |topic| done("settings", &topic, "saved")))
}

/// The messages that a change would drop, in words. `None` if there are none.
async fn loss(
    visit: &Visit<'_>,
    owner: &str,
    policy: &Policy,
    value: Option<&Value>,
) -> RestResult<Option<String>> {
    if !policy.may_drop_messages() {
        return Ok(None);
    }
    let value = value.map(Value::to_string);
    let query = paths::query([("policy", Some(policy.name)), ("value", value.as_deref())]);
    Ok(match visit.read(&format!("{owner}/policyLoss{query}")).await {
        Ok(PolicyLoss { rows: rows @ 1.., .. }) => {
            Some(format!("up to {} of tables", human::count(rows, "row")))
        }
        Ok(PolicyLoss { messages: 0, exact: true, .. }) => None,
        Ok(PolicyLoss { messages, exact: true, .. }) => Some(human::count(messages, "message")),
        Ok(PolicyLoss { messages, exact: false, .. }) => {
            Some(format!("at least {}", human::count(messages, "message")))
        }
        Err(error) if error.status.is_server_error() => {
            Some(format!("an unknown number of messages ({})", error.reason))
        }
        Err(error) => return Err(error),
    })
}

/// The page that sends the same form again if the user agrees.
fn question(visit: &Visit<'_>, policy: &Policy, value: Option<&Value>, loss: &str) -> Outcome {
    let owner = visit.field("topic").or(visit.field("namespace")).unwrap_or_default();
    let action = match value.filter(|value| !value.is_null()) {
        Some(value) => format!("set {} of {owner} to {}", policy.name, policy.format(value)),
        None => format!("remove {} from {owner}", policy.name),
    };
    let names = ["namespace", "topic", "policy", "value", "remove"];
    let fields: BTreeMap<_, _> =
        names.into_iter().filter_map(|name| Some((name, visit.field(name)?))).collect();
    Outcome::Page("confirm", json!({ "action": action, "loss": loss, "fields": fields }))
}

pub(super) async fn delete_topic(visit: &Visit<'_>) -> RestResult<Outcome> {
    let topic = visit.topic()?;
    let is_partitioned =
        topic.partition_index().is_none() && visit.metadata()?.namespaces().partitioned(&topic).is_some();
    let suffix = if is_partitioned { "/partitions" } else { "" };
    let query = paths::query([("force", visit.field("force").map(|_| "true"))]);
    visit.call(Method::DELETE, &format!("{}{suffix}{query}", paths::topic(&topic)), None).await?;
    let query = paths::query([("namespace", Some(topic.namespace().as_str())), ("done", Some("deleted"))]);
    Ok(Outcome::redirect(format!("/console/topics{query}")))
}
