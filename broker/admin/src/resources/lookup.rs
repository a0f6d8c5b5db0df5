//! HTTP lookup: the broker and the bundle that serve a topic.

use super::bundles::range_of;
use crate::query::{Query, QueryKind};
use crate::request::Request;
use crate::response::{Json, RestError, RestResult, Text};
use crate::route::{GET, Route};
use crate::state::Rest;
use geminga_broker_auth::{Permission, TopicOperation};
use geminga_common::names::TopicName;
use schemars::JsonSchema;
use serde::Serialize;

const LISTENER: Query = Query::new("listenerName", QueryKind::Text, "The advertised listener to return.");

pub(crate) fn routes() -> Vec<Route> {
    let path = "/lookup/v2/topic/{domain}/{tenant}/{namespace}/{topic}";
    let permission = Permission::Topic(TopicOperation::Lookup);
    vec![
        Route::new(GET, path, permission, lookup)
            .query(&[LISTENER])
            .doc("Find the broker that serves a topic"),
        Route::new(GET, format!("{path}/bundle"), permission, bundle).doc("Get the bundle of a topic"),
        Route::refuse::<()>(GET, "/lookup/v2/topic/*", Permission::Authenticated, RestError::unknown_path()),
        Route::other_methods::<()>("/lookup/v2/topic/*", Permission::Authenticated),
    ]
}

/// The addresses of the broker that serves a topic.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct LookupData {
    /// As in Pulsar 5.
    broker_id: String,
    broker_url: String,
    /// Empty without TLS. Old C++ clients require this field.
    broker_url_ssl: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    broker_url_tls: Option<String>,
    http_url: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    http_url_tls: Option<String>,
    native_url: String,
}

async fn lookup(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult<Json<LookupData>> {
    let rule = rest.namespaces.auto_creation(topic.namespace())?;
    if !rule.allowed && topic.is_persistent() {
        rest.namespaces.check_exists(topic).await?;
    }
    let listener = req.query(LISTENER).or_else(|| req.headers.get("X-Pulsar-ListenerName")?.to_str().ok());
    let served = rest.backend.lookup(topic, listener).await?;
    Ok(Json(LookupData {
        broker_id: served.broker_id,
        broker_url: served.broker_url.clone(),
        broker_url_ssl: served.broker_url_tls.clone().unwrap_or_default(),
        broker_url_tls: served.broker_url_tls,
        http_url: served.http_url,
        http_url_tls: served.http_url_tls,
        native_url: served.broker_url,
    }))
}

async fn bundle(rest: &Rest, _: &Request, topic: &TopicName) -> RestResult<Text> {
    Ok(Text(range_of(rest, topic)))
}
