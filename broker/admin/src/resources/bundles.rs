//! Bundles: their boundaries and their topics.

use super::namespace_path;
use super::namespaces::all_topics;
use crate::extract::{Extract, KnownNamespace};
use crate::maps::JsonMap;
use crate::record_schemas::Stored;
use crate::request::Request;
use crate::response::{Json, RestError, RestResult};
use crate::route::{DELETE, GET, Route};
use crate::state::Rest;
use geminga_broker_auth::{NamespaceOperation, Permission};
use geminga_broker_catalog::{BundlesData, DomainMode};
use geminga_common::names::{BundleRange, Bundles, NamespaceName, TopicName, topic_hash};
use schemars::JsonSchema;
use serde::Serialize;

pub(crate) fn routes() -> Vec<Route> {
    use NamespaceOperation::{DeleteBundle, GetBundle};
    use Permission::Namespace;
    let at = namespace_path;
    vec![
        Route::new(GET, at("/bundles"), Namespace(GetBundle), get).doc("Get the bundle boundaries"),
        Route::new(GET, at("/{bundle}/topicHashPositions"), Namespace(GetBundle), hash_positions)
            .doc("Get the hashes of a bundle's topics"),
        Route::unsupported::<Scope>(
            DELETE,
            at("/{bundle}"),
            Namespace(DeleteBundle),
            "deleting a single bundle",
        ),
    ]
}

/// A namespace, narrowed to one of its bundles if the path names one.
pub(super) struct Scope {
    name: NamespaceName,
    range: Option<BundleRange>,
}

impl Extract for Scope {
    async fn extract(rest: &Rest, req: &Request) -> RestResult<Self> {
        let name = req.namespace()?;
        Ok(Self { range: bundle_in_path(rest, req, &name)?, name })
    }
}

/// The hash of each topic in a bundle.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct TopicHashPositions {
    bundle: String,
    namespace: String,
    topic_hash_positions: JsonMap<u32>,
}

/// The bundle that the path names, if any. Fails with 412 if the namespace has no such bundle.
pub(super) fn bundle_in_path(
    rest: &Rest,
    req: &Request,
    name: &NamespaceName,
) -> RestResult<Option<BundleRange>> {
    if !req.has_param("bundle") {
        return Ok(None);
    }
    let text = req.param("bundle");
    let wrong = || RestError::precondition(format!("Invalid bundle range: {text}"));
    let range = BundleRange::parse(text).map_err(|_| wrong())?;
    let policies = rest.namespaces.live_policies(name)?;
    let bundles =
        policies.bundles.bounds().and_then(|bounds| Bundles::from_bounds(bounds).ok()).ok_or_else(wrong)?;
    if bundles.ranges().any(|known| known == range) { Ok(Some(range)) } else { Err(wrong()) }
}

/// The hash range of the bundle that contains a topic.
pub(super) fn range_of(rest: &Rest, topic: &TopicName) -> String {
    let stored = rest.namespaces.policies(topic.namespace()).and_then(|policies| policies.bundles.bounds());
    let bundles = stored.and_then(|bounds| Bundles::from_bounds(bounds).ok());
    bundles.unwrap_or_else(|| Bundles::default_of(1)).bundle_of(topic).range.to_string()
}

pub(super) async fn persistent_topics(rest: &Rest, scope: &Scope) -> RestResult<Vec<TopicName>> {
    rest.namespaces.live_policies(&scope.name)?;
    let topics = all_topics(rest, &scope.name, DomainMode::Persistent).await?.into_iter();
    Ok(topics.filter(|topic| scope.range.is_none_or(|range| range.contains(topic_hash(topic)))).collect())
}

async fn get(_: &Rest, _: &Request, namespace: &KnownNamespace) -> RestResult<Json<Stored<BundlesData>>> {
    Ok(Json(Stored(namespace.policies.bundles.clone())))
}

async fn hash_positions(rest: &Rest, req: &Request, scope: &Scope) -> RestResult<Json<TopicHashPositions>> {
    let topics = persistent_topics(rest, scope).await?;
    Ok(Json(TopicHashPositions {
        bundle: req.param("bundle").to_owned(),
        namespace: scope.name.to_string(),
        topic_hash_positions: topics.iter().map(|topic| (topic.to_string(), topic_hash(topic))).collect(),
    }))
}
