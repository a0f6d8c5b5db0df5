//! Topics: listing, creation, deletion and maintenance.

use super::namespaces::all_topics;
use super::{Properties, topic_path};
use crate::api::ApiError;
use crate::deletion::refuse_group_members;
use crate::fan_out::{FanOut, each};
use crate::query::Query;
use crate::request::Request;
use crate::response::{EmptyOk, Json, NoContent, RestError, RestResult, names};
use crate::route::{ANY, DELETE, GET, POST, PUT, Route};
use crate::state::Rest;
use futures::future::BoxFuture;
use geminga_api::MessageId;
use geminga_broker_auth::{NamespaceOperation, Permission, TopicOperation};
use geminga_broker_catalog::{DomainMode, NamespaceError, TopicRecord};
use geminga_common::names::{BundleRange, Domain, NamespaceName, TopicName, topic_hash};
use std::ops::Range;

pub(super) const FORCE: Query = Query::flag("force", "Disconnect clients instead of failing.");
pub(super) const DELETE_SCHEMA: Query =
    Query::flag("deleteSchema", "Has no effect: as in Pulsar, the schemas are always deleted.");
const DECIDED: Query = Query::flag(
    "decided",
    "For brokers: delete the topic only if the deletion of its partitioned topic or namespace is decided.",
);

pub(crate) fn routes() -> Vec<Route> {
    use NamespaceOperation::{CreateTopic, GetBundle, GetTopics};
    use Permission::{Namespace, TenantAdmin, Topic};
    use TopicOperation::{Delete, Terminate, Trim, Unload};
    let at = topic_path;
    let bundle = "/admin/v2/non-persistent/{tenant}/{namespace}/0x{range}";
    vec![
        Route::new(GET, super::topics_path(""), Namespace(GetTopics), list).doc("List topics and partitions"),
        Route::new(GET, bundle, Namespace(GetBundle), list_in_bundle)
            .doc("List the non-persistent topics in a hash range"),
        Route::new(PUT, at(""), Namespace(CreateTopic), create)
            .optional_body::<Properties>()
            .doc("Create a non-partitioned topic with optional properties"),
        Route::new(DELETE, at(""), Topic(Delete), delete)
            .query(&[FORCE, DELETE_SCHEMA, DECIDED])
            .doc("Delete a non-partitioned topic"),
        Route::new(GET, at("/deletionCheck"), Topic(Delete), check_deletion)
            .query(&[FORCE])
            .doc("Check that the owner of a topic or partition would delete it (Geminga extension)"),
        Route::other_methods::<TopicName>(at(""), Permission::Authenticated),
        Route::new(PUT, at("/unload"), Topic(Unload), unload).doc("Unload a topic"),
        Route::new(DELETE, at("/truncate"), TenantAdmin, truncate).doc("Delete all messages of a topic"),
        Route::new(POST, at("/trim"), Topic(Trim), trim).doc("Delete ledgers that are no longer needed"),
        Route::new(POST, at("/terminate"), Topic(Terminate), terminate_plain)
            .doc("Terminate a topic and return its last message id"),
    ]
}

/// Fallback routes that answer 404 for an unknown path below a topic, as in Pulsar.
pub(crate) fn unknown_paths() -> Vec<Route> {
    vec![Route::refuse::<TopicName>(
        ANY,
        topic_path("/*"),
        Permission::Authenticated,
        RestError::unknown_path(),
    )]
}

async fn list(rest: &Rest, req: &Request, namespace: &NamespaceName) -> RestResult<Json<Vec<String>>> {
    let mode =
        if req.domain()? == Domain::Persistent { DomainMode::Persistent } else { DomainMode::NonPersistent };
    Ok(names(all_topics(rest, namespace, mode).await?))
}

async fn list_in_bundle(
    rest: &Rest,
    req: &Request,
    namespace: &NamespaceName,
) -> RestResult<Json<Vec<String>>> {
    let text = req.param("range");
    let range = BundleRange::parse(text)
        .map_err(|_| RestError::precondition(format!("Invalid bundle range: {text}")))?;
    let mut topics = all_topics(rest, namespace, DomainMode::NonPersistent).await?;
    topics.retain(|topic| range.contains(topic_hash(topic)));
    Ok(names(topics))
}

async fn create(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult {
    rest.namespaces.live_policies(topic.namespace())?;
    let properties = req.properties()?;
    super::properties::check_topic_properties(&properties)?;
    let local = topic.local();
    match (topic.partition_index(), rest.namespaces.partition_count(topic)) {
        (None, Some(_)) => return Err(NamespaceError::TopicExists(topic.clone()).into()),
        (Some(_), None) => {
            return Err(RestError::precondition(format!(
                "Can't create topic {local} with \"-partition-\" followed by numeric value if there isn't a partitioned \
                 topic {} created.",
                topic.base_local()
            )));
        }
        (Some(index), Some(count)) if index >= count => {
            return Err(RestError::precondition(format!(
                "Can't create topic {local} with \"-partition-\" followed by a number smaller than number of partition of \
                 partitioned topic {}",
                topic.base_local()
            )));
        }
        (Some(_), Some(_)) => return Err(NamespaceError::TopicExists(topic.clone()).into()),
        (None, None) => {}
    }
    match rest.namespaces.reserve_topics(topic, 1).await {
        // At the namespace's topic limit Pulsar answers 409 here, but 412 for a partitioned topic. The
        // creation itself checks the limit again.
        Err(error @ NamespaceError::TooManyTopics(_)) => return Err(RestError::conflict(error.to_string())),
        other => drop(other?),
    }
    match rest.backend.create_topic(topic).await {
        Err(ApiError::Conflict(_)) => return Err(NamespaceError::TopicExists(topic.clone()).into()),
        other => other?,
    }
    if !properties.is_empty() {
        let set = |record: &mut TopicRecord| {
            record.properties = properties.clone();
            Ok(())
        };
        rest.namespaces.update_topic_record(topic, set).await?;
    }
    Ok(NoContent)
}

async fn check_deletion(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult {
    refuse_partitioned(rest, topic, "A deletion is checked per partition; name one as TOPIC-partition-N")?;
    rest.backend.check_deletion(topic, req.flag(FORCE)).await?;
    Ok(NoContent)
}

async fn delete(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult {
    if req.flag(DECIDED) {
        rest.backend.complete_deletion(topic).await?;
        return Ok(NoContent);
    }
    if partitions_of(rest, topic).is_some() {
        return Err(RestError::conflict(format!(
            "{topic} is a partitioned topic, instead of calling delete topic, please call delete-partitioned-topic."
        )));
    }
    if !req.flag(FORCE) && rest.namespaces.check_exists(topic).await.is_ok() {
        refuse_group_members(rest, topic.namespace(), Some(topic)).await?;
    }
    let deleted = rest.backend.delete_topic(topic, req.flag(FORCE)).await;
    or_unused(rest, topic, deleted, || ())?;
    rest.namespaces.incarnations().finish_deletion(topic).await?;
    Ok(NoContent)
}

async fn unload(rest: &Rest, _: &Request, topic: &TopicName) -> RestResult {
    each_target(rest, topic, |owners, target| async move {
        or_unused(rest, &target, owners.unload_topic(&target).await, || ())
    })
    .await?;
    Ok(NoContent)
}

async fn truncate(rest: &Rest, _: &Request, topic: &TopicName) -> RestResult {
    each_target(rest, topic, |owners, target| async move {
        or_unused(rest, &target, owners.truncate_topic(&target).await, || ())
    })
    .await?;
    Ok(NoContent)
}

async fn trim(rest: &Rest, _: &Request, topic: &TopicName) -> RestResult<EmptyOk> {
    each_target(rest, topic, |owners, target| async move {
        or_unused(rest, &target, owners.trim_topic(&target).await, || ())
    })
    .await?;
    Ok(EmptyOk)
}

async fn terminate_plain(rest: &Rest, _: &Request, topic: &TopicName) -> RestResult<Json<MessageId>> {
    refuse_partitioned(rest, topic, "Termination of a partitioned topic is not allowed")?;
    Ok(Json(FanOut::single(rest).terminate_topic(topic, is_partition(rest, topic)).await?))
}

/// Replaces a "topic not found" error with `unused()` if the topic is a partition of an existing partitioned
/// topic. Such a partition is not stored until its first use.
pub(super) fn or_unused<T>(
    rest: &Rest,
    topic: &TopicName,
    answer: Result<T, ApiError>,
    unused: impl FnOnce() -> T,
) -> Result<T, RestError> {
    match answer {
        Err(ApiError::TopicNotFound(_)) if is_partition(rest, topic) => Ok(unused()),
        other => Ok(other?),
    }
}

/// Whether the topic is a partition within its parent's partition count.
pub(super) fn is_partition(rest: &Rest, topic: &TopicName) -> bool {
    let count = rest.namespaces.partition_count(topic);
    topic.partition_index().zip(count).is_some_and(|(index, count)| index < count)
}

/// The partition count, if the topic is partitioned.
pub(super) fn partitions_of(rest: &Rest, topic: &TopicName) -> Option<u32> {
    rest.namespaces.partitioned(topic).map(|record| record.partitions)
}

/// The partitions with these indexes.
pub(super) fn partitions(topic: &TopicName, indexes: Range<u32>) -> Vec<TopicName> {
    indexes.map(|index| topic.partition(index)).collect()
}

/// Runs `operation` on the partitions of a partitioned topic, or else on the topic itself.
pub(super) fn each_target<'a, T: Send + 'static, F: Future<Output = RestResult<T>> + Send + 'a>(
    rest: &'a Rest,
    topic: &TopicName,
    operation: impl Fn(FanOut<'a>, TopicName) -> F + Send + 'a,
) -> BoxFuture<'a, RestResult<Vec<T>>> {
    each(targets(rest, topic), move |(owners, target)| operation(owners, target))
}

/// The type is erased for the compiler's sake: in a generic function, it needs ten seconds to prove that [`Rest`] is `Sync`.
fn targets<'a>(
    rest: &'a Rest,
    topic: &TopicName,
) -> Box<dyn Iterator<Item = (FanOut<'a>, TopicName)> + Send + 'a> {
    let (owners, targets) = match partitions_of(rest, topic) {
        Some(count) => (FanOut::new(rest), partitions(topic, 0..count)),
        None => (FanOut::single(rest), vec![topic.clone()]),
    };
    Box::new(targets.into_iter().map(move |target| (owners, target)))
}

/// Fails with 405 if the topic is partitioned. For operations that Pulsar refuses with that status.
pub(super) fn refuse_partitioned(rest: &Rest, topic: &TopicName, refusal: &str) -> Result<(), RestError> {
    match partitions_of(rest, topic) {
        Some(_) => Err(RestError::not_allowed(refusal)),
        None => Ok(()),
    }
}

/// Fails with 404 if the topic is partitioned. For operations that Pulsar refuses with that status.
pub(super) fn hide_partitioned(rest: &Rest, topic: &TopicName) -> RestResult<()> {
    match partitions_of(rest, topic) {
        Some(_) => Err(RestError::not_found(format!("Topic {topic} not found"))),
        None => Ok(()),
    }
}
