//! Partitioned topics: their partition count, creation, growth and deletion.

use super::properties::check_topic_properties;
use super::topics::{DELETE_SCHEMA, FORCE, or_unused, partitions, partitions_of};
use super::{Properties, topic_path};
use crate::api::ApiError;
use crate::deletion::delete_all;
use crate::extract::KnownNamespace;
use crate::fan_out::{FanOut, each};
use crate::maps::JsonMap;
use crate::position::PositionBody;
use crate::query::Query;
use crate::request::{Request, typed};
use crate::response::{Json, NoContent, RestError, RestResult, names};
use crate::route::{DELETE, GET, POST, PUT, Route};
use crate::state::Rest;
use axum::http::StatusCode;
use geminga_api::{MessageId, PartitionedTopicMetadata};
use geminga_broker_auth::{NamespaceOperation, Permission, PolicyOperation, TopicOperation};
use geminga_broker_catalog::reserved::{COORDINATOR_TOPIC, GROWING_PROPERTY, MQTT_COUNT_PROPERTY};
use geminga_broker_catalog::{self as catalog, DeletionScope, NamespaceError, lenient_json};
use geminga_common::names::{SubscriptionName, TopicName};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

const MORE_THAN_0: &str = "Number of partitions should be more than 0";

const AUTO_CREATE: Query =
    Query::flag("checkAllowAutoCreation", "Apply the topic auto-creation policy if the topic is missing.");

pub(crate) fn routes() -> Vec<Route> {
    use NamespaceOperation::{CreateTopic, GetTopics};
    use Permission::{Namespace, Topic, TopicPolicy};
    use TopicOperation::{Delete, Lookup, Terminate};
    let path = topic_path("/partitions");
    vec![
        Route::new(GET, super::topics_path("/partitioned"), Namespace(GetTopics), list)
            .doc("List partitioned topics"),
        Route::new(GET, &path, Topic(Lookup), metadata).query(&[AUTO_CREATE]).doc("Get the partition count"),
        Route::new(PUT, &path, Namespace(CreateTopic), create)
            .body::<u32>()
            .doc("Create a partitioned topic"),
        Route::new(POST, &path, TopicPolicy(PolicyOperation::Write("partitions")), grow)
            .body::<u32>()
            .doc("Increase the partition count"),
        Route::new(DELETE, &path, Topic(Delete), delete)
            .query(&[FORCE, DELETE_SCHEMA])
            .doc("Delete a partitioned topic"),
        Route::other_methods::<TopicName>(&path, Topic(Lookup)),
        Route::new(POST, topic_path("/createMissedPartitions"), Namespace(CreateTopic), create_missed)
            .doc("Check that a partitioned topic exists; partitions are created on first use"),
        Route::new(POST, topic_path("/terminate/partitions"), Topic(Terminate), terminate)
            .doc("Terminate all partitions and return their last message ids"),
    ]
}

async fn list(rest: &Rest, req: &Request, namespace: &KnownNamespace) -> RestResult<Json<Vec<String>>> {
    let domain = req.domain()?;
    let topics = rest.namespaces.partitioned_topics(&namespace.name).into_iter().map(|(topic, _)| topic);
    Ok(names(topics.filter(|topic| topic.domain() == domain)))
}

/// Adds partitions and copies the existing subscriptions to them, as in Pulsar, so that subscribers miss no
/// messages. Repeating the request with the same count completes an interrupted one.
async fn grow(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult {
    let wanted = req.integer()?;
    let no_topic = || RestError::conflict(format!("Topic {topic} is not the partitioned topic."));
    rest.namespaces.catch_up(topic).await;
    rest.namespaces.live_policies(topic.namespace())?;
    let current = partitions_of(rest, topic).ok_or_else(no_topic)?;
    let wanted = u32::try_from(wanted).unwrap_or(0);
    let is_used_by_mqtt =
        rest.namespaces.partitioned(topic).is_some_and(|it| it.properties.contains_key(MQTT_COUNT_PROPERTY));
    if is_used_by_mqtt && wanted > current {
        return Err(RestError::precondition(format!(
            "MQTT uses {topic}, and would neither write nor read new partitions"
        )));
    }
    let interrupted =
        rest.namespaces.partitioned(topic).is_some_and(|it| it.properties.contains_key(GROWING_PROPERTY));
    let is_marked_here = wanted > current && !interrupted;
    if is_marked_here {
        let mark = |properties: &mut Properties| {
            properties.entry(GROWING_PROPERTY.into()).or_insert_with(|| current.to_string());
        };
        rest.namespaces.change_partitioned_properties(topic, mark).await?;
    }
    let grown = add_partitions(rest, topic, current, wanted, is_marked_here).await;
    if grown.is_ok() || (is_marked_here && partitions_of(rest, topic) == Some(current)) {
        let clear = |properties: &mut Properties| drop(properties.remove(GROWING_PROPERTY));
        rest.namespaces.change_partitioned_properties(topic, clear).await?;
    }
    grown
}

async fn add_partitions(
    rest: &Rest,
    topic: &TopicName,
    current: u32,
    wanted: u32,
    are_current_complete: bool,
) -> RestResult {
    rest.namespaces.grow_partitioned(topic, wanted).await?;
    if topic.is_persistent() {
        // List the subscriptions only after the new count is stored, so that none is missed: a later
        // subscriber sees the new partitions and subscribes to them itself.
        let subscriptions = &subscriptions(rest, topic, current).await?;
        let lacking = if are_current_complete { current..wanted } else { 0..wanted };
        each(partitions(topic, lacking), |partition| async move {
            for (name, (start, is_replicated)) in subscriptions {
                match FanOut::new(rest).create_subscription(&partition, name, start).await {
                    Ok(()) | Err(ApiError::Conflict(_)) => {}
                    Err(error) => return Err(error.into()),
                }
                if *is_replicated {
                    FanOut::new(rest).set_replicated(&partition, name, true).await?;
                }
            }
            Ok(())
        })
        .await?;
    }
    Ok(NoContent)
}

/// The durable subscriptions of the first `count` partitions, each with its properties and whether it is replicated.
/// They start at the earliest message, because a producer may already use a new partition.
async fn subscriptions(
    rest: &Rest,
    topic: &TopicName,
    count: u32,
) -> Result<BTreeMap<SubscriptionName, (PositionBody, bool)>, RestError> {
    let owners = FanOut::new(rest);
    let listings = each(partitions(topic, 0..count), |partition| async move {
        Ok((or_unused(rest, &partition, owners.subscriptions(&partition).await, Vec::new)?, partition))
    });
    let mut all = BTreeMap::new();
    for (names, partition) in listings.await? {
        let mut stats = None;
        for name in names {
            let wrong = |error: geminga_common::names::NameError| {
                RestError::from(ApiError::Internal(error.to_string()))
            };
            let Entry::Vacant(new) = all.entry(SubscriptionName::parse(&name).map_err(wrong)?) else {
                continue;
            };
            if stats.is_none() {
                stats = Some(owners.topic_stats(&partition, Default::default()).await?);
            }
            // The stats need only the right to describe the topic. They lack a subscription that was just deleted.
            if let Some(it) = stats.as_ref().and_then(|it| it.subscriptions.get(&name)) {
                new.insert((PositionBody::earliest(it.subscription_properties.clone()), it.replicated));
            }
        }
    }
    Ok(all)
}

/// The metadata of a topic, if it is partitioned.
pub(super) fn stored_metadata(rest: &Rest, topic: &TopicName) -> Option<PartitionedTopicMetadata> {
    let record = rest.namespaces.partitioned(topic)?;
    Some(PartitionedTopicMetadata {
        partitions: record.partitions,
        deleted: record.deleted,
        properties: record.properties.clone(),
    })
}

async fn metadata(
    rest: &Rest,
    req: &Request,
    topic: &TopicName,
) -> RestResult<Json<PartitionedTopicMetadata>> {
    rest.namespaces.live_policies(topic.namespace())?;
    if let Some(metadata) = stored_metadata(rest, topic) {
        return Ok(Json(metadata));
    }
    let partitions =
        if (req.flag(AUTO_CREATE) && rest.session.may_auto_create(topic)) || *topic == *COORDINATOR_TOPIC {
            rest.namespaces.partition_metadata(topic, true).await?
        } else {
            rest.namespaces.check_exists(topic).await?;
            0
        };
    Ok(Json(PartitionedTopicMetadata { partitions, ..Default::default() }))
}

/// Creates a partitioned topic. The body is the partition count as a number or a quoted number or, with
/// Pulsar's content type for partition metadata, an object with the count and properties.
async fn create(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult {
    rest.namespaces.live_policies(topic.namespace())?;
    let value = req.json_or_plain_text()?;
    let (count, properties) = if req.is_partitioned_metadata() && value.is_object() {
        let count = value.get("partitions").and_then(lenient_json::integer).unwrap_or(0);
        let properties = value.get("properties").filter(|p| !p.is_null()).cloned();
        (count, properties.map(typed).transpose()?.unwrap_or_default())
    } else {
        let wrong = || RestError::bad_request(format!("{value} is not a whole number"));
        (lenient_json::integer(&value).ok_or_else(wrong)?, Default::default())
    };
    if topic.partition_index().is_some() {
        return Err(NamespaceError::PartitionOfPartition(topic.clone()).into());
    }
    if count <= 0 {
        return Err(RestError::new(StatusCode::NOT_ACCEPTABLE, MORE_THAN_0));
    }
    create_with(rest, topic, count, properties).await
}

/// `count` is positive.
pub(super) async fn create_with(
    rest: &Rest,
    topic: &TopicName,
    count: i64,
    properties: Properties,
) -> RestResult {
    let count = u32::try_from(count).unwrap_or(u32::MAX);
    check_topic_properties(&properties)?;
    let created_ms = Some(rest.clock.wall_ms());
    let record = catalog::PartitionedTopicMetadata::new(count, created_ms, properties);
    rest.namespaces.create_partitioned_record(topic, &record, None).await?;
    Ok(NoContent)
}

/// Deletes all partitions of a topic, or none.
pub(super) async fn delete(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult {
    rest.namespaces.catch_up(topic).await;
    if partitions_of(rest, topic).is_none() {
        rest.namespaces.live_policies(topic.namespace())?;
        if rest.namespaces.topic_stored(topic).await? {
            return Err(RestError::conflict(format!(
                "{topic} is a non-partitioned topic. Instead of calling delete-partitioned-topic please call delete."
            )));
        }
        return Err(RestError::not_found(format!("Topic {topic} not found.")));
    }
    delete_all(rest, DeletionScope::Partitioned(topic), req.flag(FORCE)).await?;
    Ok(NoContent)
}

/// Pulsar's "create missed partitions" call. It only checks that the topic exists, because partitions are
/// created on first use.
async fn create_missed(rest: &Rest, _: &Request, topic: &TopicName) -> RestResult {
    match partitions_of(rest, topic) {
        Some(_) => Ok(NoContent),
        None => Err(RestError::not_found(format!("Topic {topic} does not exist"))),
    }
}

async fn terminate(rest: &Rest, _: &Request, topic: &TopicName) -> RestResult<Json<JsonMap<MessageId>>> {
    let Some(count) = partitions_of(rest, topic) else {
        rest.namespaces.check_exists(topic).await?;
        return Err(RestError::not_allowed(
            "Termination of a non-partitioned topic is not allowed using partitioned-terminate, please use terminate commands",
        ));
    };
    let ends = each(partitions(topic, 0..count), |partition| async move {
        Ok(FanOut::new(rest).terminate_topic(&partition, true).await?)
    });
    Ok(Json(ends.await?.into_iter().enumerate().map(|(index, end)| (index.to_string(), end)).collect()))
}
