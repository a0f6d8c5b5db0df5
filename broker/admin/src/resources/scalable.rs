//! Pulsar's scalable topics. Each is a partitioned topic, so most routes use the handlers of those.

use super::subscriptions::{self, Subscription};
use super::topics::FORCE;
use super::{Properties, namespace_path, partitions, permissions};
use crate::extract::{Extract, KnownNamespace, LiveTopic};
use crate::position::PositionBody;
use crate::query::{Query, QueryKind};
use crate::request::Request;
use crate::response::{Json, NoContent, RestError, RestResult};
use crate::route::{ANY, DELETE, GET, POST, PUT, Route};
use crate::state::Rest;
use geminga_api::scalable::{HashRange, ScalableTopicMetadata, SegmentInfo};
use geminga_broker_auth::{NamespaceOperation, Permission, TopicOperation};
use geminga_broker_catalog::PartitionedTopicMetadata;
use geminga_broker_catalog::scalable::{self, Segment};
use geminga_common::names::TopicName;
use std::sync::Arc;

const PROPERTY: Query =
    Query::new("property", QueryKind::Text, "Only topics with this property, as key=value. May be repeated.");
const SEGMENTS: Query = Query::new("numInitialSegments", QueryKind::Integer, "The partitions: 1 by default.");
const TIMESTAMP: Query = Query::new("timestamp", QueryKind::Integer, "In milliseconds since 1970.");

const FIXED_SEGMENTS: &str =
    "changing segments. A scalable topic is a partitioned topic here; add partitions instead";

pub(crate) fn routes() -> Vec<Route> {
    use NamespaceOperation::{CreateTopic, GetTopics};
    use Permission::{Authenticated, Namespace, Topic};
    use TopicOperation as T;
    let all = "/admin/v2/scalable/{tenant}/{namespace}";
    let at = |suffix: &str| format!("{all}/{{topic}}{suffix}");
    let subscription = |suffix: &str| at(&format!("/subscriptions/{{subscription}}{suffix}"));
    let unsupported =
        |pattern: String, feature| Route::unsupported::<()>(ANY, pattern, Authenticated, feature);
    vec![
        Route::new(GET, all, Namespace(GetTopics), list).query(&[PROPERTY]).doc("List scalable topics"),
        Route::new(PUT, at(""), Namespace(CreateTopic), create)
            .query(&[SEGMENTS])
            .optional_body::<Properties>()
            .doc("Create a scalable topic with optional properties"),
        Route::new(GET, at(""), Topic(T::GetMetadata), metadata).doc("Get the segments and properties"),
        Route::new(DELETE, at(""), Topic(T::Delete), delete).query(&[FORCE]).doc("Delete a scalable topic"),
        Route::new(PUT, subscription(""), Topic(T::Subscribe), subscribe)
            .doc("Create a subscription at the earliest message, unless it exists"),
        Route::new(DELETE, subscription(""), Topic(T::Unsubscribe), subscriptions::delete)
            .query(&[FORCE])
            .doc("Delete a subscription"),
        Route::new(POST, subscription("/seek"), Topic(T::ResetCursor), seek)
            .query(&[TIMESTAMP])
            .doc("Move the cursor to a publish time"),
        Route::new(POST, subscription("/skip-all"), Topic(T::Skip), subscriptions::skip_all)
            .doc("Clear the backlog"),
        Route::new(GET, at("/permissions"), Topic(T::GetPermission), permissions::of_topic)
            .doc("Get the grants that apply to a topic"),
        Route::new(POST, at("/permissions/{role}"), Topic(T::GrantPermission), permissions::grant_on_topic)
            .body::<permissions::Actions>()
            .doc("Replace a role's grants on a topic"),
        Route::new(
            DELETE,
            at("/permissions/{role}"),
            Topic(T::RevokePermission),
            permissions::revoke_on_topic,
        )
        .doc("Revoke a role's grants on a topic"),
        unsupported(at("/split|merge|rebucket|autoScalePolicy/*"), FIXED_SEGMENTS),
        unsupported(namespace_path("/scalableTopicAutoScalePolicy"), FIXED_SEGMENTS),
        unsupported("/admin/v2/segments/*".to_owned(), FIXED_SEGMENTS),
        unsupported(at("/migrate"), "migration. The v5 API can use the topic as it is"),
        unsupported(at("/stats|segments/*"), "the stats of segments. Use partitioned-stats of the same name"),
    ]
}

/// A scalable topic that exists.
struct ScalableTopic {
    name: TopicName,
    record: Arc<PartitionedTopicMetadata>,
}

impl Extract for ScalableTopic {
    async fn extract(rest: &Rest, req: &Request) -> RestResult<Self> {
        let LiveTopic(name) = LiveTopic::extract(rest, req).await?;
        rest.namespaces.catch_up(&name).await;
        let missing = || RestError::not_found(format!("Scalable topic not found: {}", scalable::name(&name)));
        let record =
            rest.namespaces.partitioned(&name).filter(|it| scalable::is_marked(it)).ok_or_else(missing)?;
        Ok(Self { name, record })
    }
}

async fn list(rest: &Rest, req: &Request, namespace: &KnownNamespace) -> RestResult<Json<Vec<String>>> {
    let mut filters = Properties::new();
    for text in req.query_values(PROPERTY)?.iter().filter(|text| !text.is_empty()) {
        let pair = text.split_once('=').filter(|(key, value)| !key.is_empty() && !value.is_empty());
        let wrong =
            || RestError::precondition(format!("property filter must be in the form key=value, got: {text}"));
        let (key, value) = pair.ok_or_else(wrong)?;
        filters.insert(key.to_owned(), value.to_owned());
    }
    Ok(Json(scalable::list(&rest.namespaces, &namespace.name, &filters).iter().map(scalable::name).collect()))
}

async fn create(rest: &Rest, req: &Request, LiveTopic(topic): &LiveTopic) -> RestResult {
    let count = req.query(SEGMENTS).unwrap_or("1").parse().ok().filter(|count| *count >= 1);
    let count = count.ok_or_else(|| RestError::precondition("numInitialSegments must be >= 1"))?;
    partitions::create_with(rest, topic, count, scalable::marked(req.properties()?)).await
}

async fn metadata(_: &Rest, _: &Request, topic: &ScalableTopic) -> RestResult<Json<ScalableTopicMetadata>> {
    let describe = |segment: Segment| SegmentInfo {
        segment_id: segment.id,
        hash_range: HashRange { start: *segment.hashes.start(), end: *segment.hashes.end() },
        state: "ACTIVE".to_owned(),
        parent_ids: Vec::new(),
        child_ids: Vec::new(),
        created_at_epoch: 0,
        sealed_at_epoch: -1,
        legacy_topic_name: segment.topic.to_string(),
        entry_bucket_splits: Vec::new(),
    };
    let count = topic.record.partitions;
    let segments = scalable::segments(&topic.name, count, 0..).map(|it| (it.id, describe(it))).collect();
    let mut properties = topic.record.properties.clone();
    properties.remove(scalable::MARK);
    Ok(Json(ScalableTopicMetadata { epoch: 0, next_segment_id: count, segments, properties }))
}

async fn delete(rest: &Rest, req: &Request, topic: &ScalableTopic) -> RestResult {
    partitions::delete(rest, req, &topic.name).await
}

async fn subscribe(rest: &Rest, req: &Request, topic: &ScalableTopic) -> RestResult {
    let subscription = Subscription { topic: topic.name.clone(), name: req.subscription()? };
    subscriptions::create_at(rest, &subscription, &PositionBody::earliest(Properties::new()), false).await?;
    Ok(NoContent)
}

async fn seek(rest: &Rest, req: &Request, subscription: &Subscription) -> RestResult {
    let time = req.query(TIMESTAMP).and_then(|text| text.parse().ok());
    let time = time.ok_or_else(|| RestError::bad_request("timestamp must be a whole number"))?;
    subscriptions::seek(rest, subscription, time).await
}
