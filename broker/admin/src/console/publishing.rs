//! The form that publishes a message, encoded so that the topic's consumers can read it.

use super::actions::done;
use super::render::Outcome;
use super::topic_pages::heading;
use super::visit::Visit;
use crate::paths;
use crate::response::{RestError, RestResult};
use axum::http::{Method, StatusCode};
use geminga_api::produce::{OPERATOR_PRODUCER, ProduceResponse};
use geminga_api::registry::SubjectVersion;
use geminga_api::schemas::SchemaInfo;
use geminga_broker_schema::converts_schemas;
use geminga_common::names::{TopicName, percent_encode};
use serde::de::DeserializeOwned;
use serde_json::json;
use std::collections::BTreeMap;

async fn if_found<T: DeserializeOwned>(visit: &Visit<'_>, target: &str) -> RestResult<Option<T>> {
    match visit.read(target).await {
        // The second status is that of a topic whose name is not allowed in a subject.
        Err(error) if [StatusCode::NOT_FOUND, StatusCode::UNPROCESSABLE_ENTITY].contains(&error.status) => {
            Ok(None)
        }
        found => found.map(Some),
    }
}

/// The latest schema of the topic's Pulsar clients.
async fn schema(visit: &Visit<'_>, topic: &TopicName) -> RestResult<Option<SchemaInfo>> {
    let name = paths::topic_name(&topic.base());
    if_found(visit, &format!("/admin/v2/schemas/{}/schema", name.split_once('/').unwrap_or_default().1)).await
}

/// The latest version of the subject for the topic's `value` or `key`.
async fn subject(visit: &Visit<'_>, topic: &TopicName, part: &str) -> RestResult<Option<SubjectVersion>> {
    if !topic.is_persistent() {
        return Ok(None);
    }
    let name = percent_encode(&format!("{}-{part}", topic.base_local()));
    if_found(visit, &format!("/registry/{}/subjects/{name}/versions/latest", topic.namespace())).await
}

pub(super) async fn form(visit: &Visit<'_>) -> RestResult<Outcome> {
    let (topic, heading) = heading(visit).await?;
    let data = json!({
        "topic": heading,
        "schema": schema(visit, &topic).await?,
        "subject": subject(visit, &topic, "value").await?,
        "keySubject": subject(visit, &topic, "key").await?,
        "converts": converts_schemas(visit.metadata()?.namespaces(), &topic),
    });
    Ok(Outcome::Page("publish", data))
}

pub(super) async fn publish(visit: &Visit<'_>) -> RestResult<Outcome> {
    let topic = visit.topic()?;
    let lines = visit.field("properties").unwrap_or_default().lines().filter(|line| !line.trim().is_empty());
    let pairs: Option<BTreeMap<_, _>> =
        lines.map(|line| line.split_once('=').map(|(name, value)| (name.trim(), value))).collect();
    let properties =
        pairs.ok_or_else(|| RestError::bad_request("Write each property on its own line, as name=value."))?;
    // Browsers send the line breaks of a text area as CRLF.
    let payload = visit.field("value").unwrap_or_default().replace("\r\n", "\n");
    let mut request =
        json!({ "messages": [{ "payload": payload, "key": visit.field("key"), "properties": properties }] });
    request["producerName"] = format!("{OPERATOR_PRODUCER}console").into();
    match (visit.field("encoding"), schema(visit, &topic).await?) {
        (Some("subject"), _) => request["useSubject"] = true.into(),
        (None | Some("schema"), Some(schema)) => request["schemaVersion"] = schema.version.into(),
        // The subject is newer than the form.
        (None, None) if subject(visit, &topic, "value").await?.is_some() => {
            request["useSubject"] = true.into()
        }
        _ => request["valueSchema"] = json!(r#"{"type":"BYTES"}"#),
    }
    let answer =
        visit.call(Method::POST, &format!("/topics/{}", paths::topic_name(&topic)), Some(request)).await?;
    let answer: ProduceResponse = crate::request::typed(answer)?;
    match answer.message_publish_results.into_iter().find_map(|result| result.error_msg) {
        Some(reason) => Err(RestError::new(StatusCode::SERVICE_UNAVAILABLE, reason)),
        None => Ok(done("publish", &topic, "published")),
    }
}
