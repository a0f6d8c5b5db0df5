//! Subscriptions of a topic, or of all partitions of a partitioned topic.

use super::topics::{
    FORCE, each_target, is_partition, or_unused, partitions, partitions_of, refuse_partitioned,
};
use super::{Properties, topic_path};
use crate::api::{ApiError, StatsOptions, Target};
use crate::deletion::delete_subscription;
use crate::extract::{Extract, LiveTopic};
use crate::fan_out::FanOut;
use crate::maps::{CollectMap as _, JsonMap};
use crate::message;
use crate::position::PositionBody;
use crate::query::Query;
use crate::request::{Request, number};
use crate::response::{Json, NoContent, Payload, RestError, RestResult};
use crate::route::{ANY, DELETE, GET, POST, PUT, Route};
use crate::state::Rest;
use futures::future::BoxFuture;
use geminga_broker_auth::{Permission, TopicOperation};
use geminga_broker_catalog::{NamespaceError, lenient_json};
use geminga_broker_topic::UNCLAIMED_SUBSCRIPTION;
use geminga_common::error::Code;
use geminga_common::ids::Position;
use geminga_common::names::{SubscriptionName, TopicName};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeSet;

pub(super) const MUST_EXIST: Query =
    Query::flag("mustExist", "Refuse the id of a message that the topic does not have (Geminga extension).");
const REPLICATED: Query = Query::flag("replicated", "Let the subscription follow in other clusters.");

pub(crate) fn routes() -> Vec<Route> {
    use Permission::Topic;
    use TopicOperation::{
        Consume, ExpireMessages, GetSubscriptions, Lookup, PeekMessages, ResetCursor, Skip, Subscribe,
        Unsubscribe,
    };
    let at = |suffix: &str| topic_path(&format!("/subscription/{{subscription}}{suffix}"));
    let all = topic_path("/subscriptions");
    let expire_all_path = topic_path("/all_subscription/expireMessages/{seconds}");
    let replicated = at("/replicatedSubscriptionStatus");
    let unknown = topic_path("/subscription|all_subscription/*");
    vec![
        Route::new(GET, &all, Topic(GetSubscriptions), list).doc("List subscriptions"),
        Route::other_methods::<LiveTopic>(&all, Topic(Lookup)),
        Route::new(POST, expire_all_path, Topic(ExpireMessages), expire_all)
            .doc("Expire old messages on all subscriptions"),
        Route::new(PUT, at(""), Topic(Subscribe), create)
            .query(&[REPLICATED])
            .optional_body::<PositionBody>()
            .doc("Create a subscription"),
        Route::new(DELETE, at(""), Topic(Unsubscribe), delete).query(&[FORCE]).doc("Delete a subscription"),
        Route::other_methods::<Subscription>(at(""), Topic(Lookup)),
        Route::new(POST, at("/skip_all"), Topic(Skip), skip_all).doc("Clear the backlog"),
        Route::new(POST, at("/skip/{count}"), Topic(Skip), skip).not_idempotent().doc("Skip entries"),
        Route::new(POST, at("/expireMessages/{seconds}"), Topic(ExpireMessages), expire)
            .doc("Expire old messages"),
        Route::new(POST, at("/expireMessages"), Topic(ExpireMessages), expire_to)
            .body::<PositionBody>()
            .doc("Expire messages up to a position"),
        Route::new(POST, at("/resetcursor/{timestamp}"), Topic(ResetCursor), reset_to_time)
            .doc("Move the cursor to a publish time"),
        Route::new(POST, at("/resetcursor"), Topic(ResetCursor), reset_to_position)
            .query(&[MUST_EXIST])
            .body::<PositionBody>()
            .doc("Move the cursor to a position"),
        Route::new(GET, at("/position/{position}"), Topic(PeekMessages), peek)
            .doc("Peek at an entry; creates the subscription if it is missing"),
        Route::new(POST, at("/analyzeBacklog"), Topic(Consume), analyze)
            .optional_body::<PositionBody>()
            .doc("Count the backlog, optionally from a message on"),
        Route::new(GET, at("/properties"), Topic(Consume), properties).doc("Get the properties"),
        Route::new(PUT, at("/properties"), Topic(Subscribe), set_properties)
            .body::<Properties>()
            .doc("Replace the properties"),
        Route::new(GET, &replicated, Topic(Consume), is_replicated)
            .doc("Get whether the subscription is replicated, for each partition"),
        Route::new(POST, &replicated, Topic(Subscribe), set_replicated)
            .body::<bool>()
            .doc("Turn the replication of the subscription on or off"),
        Route::refuse::<Subscription>(ANY, at("/*"), Topic(Lookup), RestError::unknown_path()),
        Route::refuse::<LiveTopic>(ANY, unknown, Topic(Lookup), RestError::unknown_path()),
    ]
}

/// The topic and subscription that a request path names. The namespace exists, as for a [`LiveTopic`], but
/// the topic and the subscription need not.
pub(super) struct Subscription {
    pub(super) topic: TopicName,
    pub(super) name: SubscriptionName,
}

impl Extract for Subscription {
    async fn extract(rest: &Rest, req: &Request) -> RestResult<Self> {
        let LiveTopic(topic) = LiveTopic::extract(rest, req).await?;
        Ok(Self { topic, name: req.subscription()? })
    }
}

/// The result of scanning a backlog. There are no entry filters, so every entry is accepted.
#[derive(Default, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct BacklogReport {
    /// Whether the scan stopped at its limit.
    aborted: bool,
    entries: u64,
    filter_accepted_entries: u64,
    filter_accepted_messages: u64,
    filter_rejected_entries: u64,
    filter_rejected_messages: u64,
    filter_rescheduled_entries: u64,
    filter_rescheduled_messages: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    first_message_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_message_id: Option<String>,
    marker_messages: u64,
    messages: u64,
}

/// Runs `operation` on the topic or on its partitions, and returns the results of those that have the
/// subscription. Fails with 404 if none has it.
fn where_subscribed<'a, T: Send + 'static, F: Future<Output = Result<T, ApiError>> + Send + 'a>(
    rest: &'a Rest,
    Subscription { topic, name }: &'a Subscription,
    operation: impl Fn(FanOut<'a>, TopicName) -> F + Send + 'a,
) -> BoxFuture<'a, RestResult<Vec<T>>> {
    let answers = each_target(rest, topic, move |owners, target| {
        let may_be_unused = is_partition(owners.rest, &target);
        let answer = operation(owners, target);
        async move {
            match answer.await {
                Err(ApiError::SubscriptionNotFound { .. }) => Ok(None),
                Err(ApiError::TopicNotFound(_)) if may_be_unused => Ok(None),
                other => Ok(Some(other?)),
            }
        }
    });
    Box::pin(async {
        let found: Vec<T> = answers.await?.into_iter().flatten().collect();
        if found.is_empty() { Err(missing(topic, name)) } else { Ok(found) }
    })
}

fn missing(topic: &TopicName, name: &SubscriptionName) -> RestError {
    ApiError::SubscriptionNotFound { topic: topic.clone(), subscription: name.clone() }.into()
}

/// Converts the broker's result to a REST result. For a partition that was never used, "topic not found"
/// becomes "subscription not found".
pub(super) fn found<T>(
    rest: &Rest,
    topic: &TopicName,
    name: &SubscriptionName,
    answer: Result<T, ApiError>,
) -> Result<T, RestError> {
    match answer {
        Err(ApiError::TopicNotFound(_)) if is_partition(rest, topic) => Err(missing(topic, name)),
        other => Ok(other?),
    }
}

async fn list(rest: &Rest, _: &Request, LiveTopic(topic): &LiveTopic) -> RestResult<Json<BTreeSet<String>>> {
    let names = each_target(rest, topic, |owners, target| async move {
        or_unused(rest, &target, owners.subscriptions(&target).await, Vec::new)
    });
    Ok(Json(names.await?.into_iter().flatten().collect()))
}

async fn create(rest: &Rest, req: &Request, subscription: &Subscription) -> RestResult {
    let body = PositionBody::of(req)?.unwrap_or_else(PositionBody::latest);
    if !create_at(rest, subscription, &body, req.flag(REPLICATED)).await? {
        return Err(RestError::conflict("Subscription already exists for topic"));
    }
    Ok(NoContent)
}

/// Creates the subscription on every partition that lacks it, and the topic too if auto-creation is allowed.
/// Returns whether any lacked it.
pub(super) async fn create_at(
    rest: &Rest,
    Subscription { topic, name }: &Subscription,
    body: &PositionBody,
    is_replicated: bool,
) -> RestResult<bool> {
    if rest.namespaces.must_be_partitioned(topic) {
        rest.namespaces.partition_metadata(topic, rest.session.may_auto_create(topic)).await?;
    }
    let partitioned = partitions_of(rest, topic).is_some();
    if !partitioned {
        match rest.namespaces.check_load(topic) {
            Err(NamespaceError::Resolve(_)) => {
                return Err(RestError::precondition("Topic does not exist and cannot be auto-created"));
            }
            other => other?,
        }
        let rule = rest.namespaces.auto_creation(topic.namespace())?;
        if !rule.allowed || !rest.session.may_auto_create(topic) {
            rest.namespaces.check_exists(topic).await?;
        }
    }
    let created = each_target(rest, topic, |owners, target| async move {
        match owners.create_subscription(&target, name, body).await {
            Err(ApiError::Conflict(_)) => Ok(false),
            Ok(()) if is_replicated => Ok(owners.set_replicated(&target, name, true).await.map(|()| true)?),
            other => Ok(other.map(|()| true)?),
        }
    });
    Ok(created.await?.contains(&true))
}

pub(super) async fn delete(
    rest: &Rest,
    req: &Request,
    Subscription { topic, name }: &Subscription,
) -> RestResult {
    let force = req.flag(FORCE);
    let Some(count) = partitions_of(rest, topic) else {
        found(rest, topic, name, rest.backend.delete_subscription(topic, name, force).await)?;
        return Ok(NoContent);
    };
    let is_deleted = delete_subscription(rest, partitions(topic, 0..count), name, force).await?;
    if is_deleted { Ok(NoContent) } else { Err(missing(topic, name)) }
}

async fn is_replicated(
    rest: &Rest,
    _: &Request,
    subscription: &Subscription,
) -> RestResult<Json<JsonMap<bool>>> {
    let found = where_subscribed(rest, subscription, |owners, topic| async move {
        match owners
            .topic_stats(&topic, StatsOptions::default())
            .await?
            .subscriptions
            .get(subscription.name.as_str())
        {
            Some(stats) => Ok((topic.to_string(), stats.replicated)),
            None => Err(ApiError::SubscriptionNotFound { topic, subscription: subscription.name.clone() }),
        }
    });
    Ok(Json(found.await?.into_iter().collect()))
}

async fn set_replicated(rest: &Rest, req: &Request, subscription: &Subscription) -> RestResult {
    let on = lenient_json::boolean(&req.json_required()?);
    let on = on.ok_or_else(|| RestError::bad_request("the body must be true or false"))?;
    where_subscribed(rest, subscription, |owners, target| async move {
        owners.set_replicated(&target, &subscription.name, on).await
    })
    .await?;
    Ok(NoContent)
}

pub(super) async fn skip_all(rest: &Rest, _: &Request, subscription: &Subscription) -> RestResult {
    where_subscribed(rest, subscription, |owners, target| async move {
        owners.skip_all(&target, &subscription.name).await
    })
    .await?;
    Ok(NoContent)
}

async fn skip(rest: &Rest, req: &Request, Subscription { topic, name }: &Subscription) -> RestResult {
    refuse_partitioned(rest, topic, "Skip messages on a partitioned topic is not allowed")?;
    // As in Pulsar, a negative count skips nothing and a count beyond 32 bits answers 404.
    let count: i32 = number(req.param("count"))?;
    found(rest, topic, name, rest.backend.skip(topic, name, u64::try_from(count).unwrap_or(0)).await)?;
    Ok(NoContent)
}

async fn reset_to_time(rest: &Rest, req: &Request, subscription: &Subscription) -> RestResult {
    seek(rest, subscription, number(req.param("timestamp"))?).await
}

pub(super) async fn seek(rest: &Rest, subscription: &Subscription, publish_ms: i64) -> RestResult {
    let since = u64::try_from(publish_ms).unwrap_or(0);
    where_subscribed(rest, subscription, |owners, target| async move {
        owners.reset_to_time(&target, &subscription.name, since).await
    })
    .await?;
    Ok(NoContent)
}

async fn reset_to_position(
    rest: &Rest,
    req: &Request,
    Subscription { topic, name }: &Subscription,
) -> RestResult {
    refuse_partitioned(rest, topic, "Reset-cursor at position is not allowed for partitioned-topic")?;
    let to = PositionBody::required(req)?.start();
    if let (true, Target::At { position, batch_index, .. }) = (req.flag(MUST_EXIST), &to) {
        require_message(rest, topic, *position, batch_index.unwrap_or(0)).await?;
    }
    found(rest, topic, name, rest.backend.reset_cursor(topic, name, to).await)?;
    Ok(NoContent)
}

async fn expire_to(rest: &Rest, req: &Request, Subscription { topic, name }: &Subscription) -> RestResult {
    refuse_partitioned(rest, topic, "Expire message at position is not supported for partitioned-topic")?;
    let end = PositionBody::required(req)?.expiry_end(topic)?;
    found(rest, topic, name, rest.backend.expire_to(topic, name, end).await)?;
    Ok(NoContent)
}

fn expiry_seconds(req: &Request) -> RestResult<u64> {
    let seconds: i64 = number(req.param("seconds"))?;
    u64::try_from(seconds).map_err(|_| RestError::precondition("Expire time must not be negative"))
}

async fn expire(rest: &Rest, req: &Request, subscription: &Subscription) -> RestResult {
    let seconds = expiry_seconds(req)?;
    let name = &subscription.name;
    let idle = where_subscribed(rest, subscription, |owners, target| async move {
        Ok((!owners.expire_by_age(&target, name, seconds).await?).then(|| not_issued(&target, name)))
    });
    unless_expired(idle.await?)
}

/// Each item is the refusal of one subscription that had nothing to expire. The request is refused only if none had.
fn unless_expired(idle: Vec<Option<RestError>>) -> RestResult {
    let refusals: Option<Vec<_>> = idle.into_iter().collect();
    refusals.and_then(|mut all| all.pop()).map_or(Ok(NoContent), Err)
}

fn not_issued(topic: &TopicName, name: &SubscriptionName) -> RestError {
    RestError::conflict(format!(
        "Expire message by timestamp not issued on topic {topic} for subscription {name} due to ongoing message expiration not \
         finished or subscription almost catch  up. If it's performed on a partitioned topic operation might succeeded on \
         other partitions, please check stats of individual partition."
    ))
}

async fn expire_all(rest: &Rest, req: &Request, LiveTopic(topic): &LiveTopic) -> RestResult {
    let seconds = expiry_seconds(req)?;
    let idle = each_target(rest, topic, |owners, target| async move {
        let names = or_unused(rest, &target, owners.subscriptions(&target).await, Vec::new)?;
        let mut idle = Vec::new();
        for name in names.iter().filter_map(|text| SubscriptionName::parse(text).ok()) {
            let has_expired = owners.expire_by_age(&target, &name, seconds).await?;
            idle.push((!has_expired).then(|| not_issued(&target, &name)));
        }
        Ok(idle)
    });
    unless_expired(idle.await?.into_iter().flatten().collect())
}

/// A seek to a mistyped id would otherwise go to the next message or to the end, and drop the backlog before it.
pub(super) async fn require_message(
    rest: &Rest,
    topic: &TopicName,
    at: Position,
    index: u32,
) -> RestResult<()> {
    let entry = or_unused(rest, topic, rest.backend.entry(topic, at).await, || None)?;
    if entry.is_some_and(|read| index < read.entry.header.messages.max(1)) {
        return Ok(());
    }
    let id = if index == 0 { at.to_string() } else { format!("{at} with the index {index}") };
    Err(RestError::precondition(format!(
        "{}: {topic} has no message {id}. Use an id that browsing the topic shows",
        Code::INVALID_POSITION
    )))
}

/// Returns the n-th entry of the backlog. A missing subscription is created at the earliest message, as in
/// Pulsar.
async fn peek(
    rest: &Rest,
    req: &Request,
    Subscription { topic, name }: &Subscription,
) -> RestResult<Payload> {
    refuse_partitioned(rest, topic, "Peek messages on a partitioned topic is not allowed")?;
    let nth = u64::try_from(number::<i64>(req.param("position"))?).ok().filter(|n| *n > 0);
    let nth = nth.ok_or_else(|| RestError::precondition("Message positions count from 1"))?;
    match rest.backend.peek(topic, name, nth).await {
        Err(ApiError::SubscriptionNotFound { .. }) => {}
        Err(ApiError::TopicNotFound(_)) if is_partition(rest, topic) => {}
        other => return message::show_in_background(rest, other?).await,
    }
    // A new subscription would take over the placeholder, and the first real one would miss its messages.
    match rest.backend.peek(topic, &UNCLAIMED_SUBSCRIPTION, nth).await {
        Err(ApiError::SubscriptionNotFound { .. } | ApiError::TopicNotFound(_)) => {}
        other => return message::show_in_background(rest, other?).await,
    }
    match rest.backend.create_subscription(topic, name, Target::Earliest, Default::default()).await {
        Ok(()) | Err(ApiError::Conflict(_)) => {
            message::show_in_background(rest, rest.backend.peek(topic, name, nth).await?).await
        }
        Err(error) => Err(error.into()),
    }
}

async fn analyze(
    rest: &Rest,
    req: &Request,
    Subscription { topic, name }: &Subscription,
) -> RestResult<Json<BacklogReport>> {
    refuse_partitioned(rest, topic, "Analyze backlog on a partitioned topic is not allowed")?;
    let from = match PositionBody::of(req)?.map(|body| body.start()) {
        Some(Target::At { position, .. }) => Some(position),
        None | Some(Target::Earliest) => None,
        Some(_) => return Err(RestError::bad_request("the body must be a message id or \"earliest\"")),
    };
    let scan = found(rest, topic, name, rest.backend.analyze_backlog(topic, name, from).await)?;
    Ok(Json(BacklogReport {
        aborted: scan.aborted,
        entries: scan.entries,
        filter_accepted_entries: scan.entries - scan.rejected_entries,
        filter_accepted_messages: scan.messages - scan.rejected_messages,
        filter_rejected_entries: scan.rejected_entries,
        filter_rejected_messages: scan.rejected_messages,
        first_message_id: scan.span.map(|(first, _)| first.to_string()),
        last_message_id: scan.span.map(|(_, last)| last.to_string()),
        marker_messages: scan.markers,
        messages: scan.messages,
        ..BacklogReport::default()
    }))
}

async fn properties(rest: &Rest, _: &Request, subscription: &Subscription) -> RestResult<Json<Properties>> {
    let all = where_subscribed(rest, subscription, |owners, target| async move {
        owners.subscription_properties(&target, &subscription.name).await
    });
    Ok(Json(all.await?.into_iter().flatten().collect_map()))
}

async fn set_properties(rest: &Rest, req: &Request, subscription: &Subscription) -> RestResult {
    if !req.has_body() {
        return Err(RestError::bad_request("The request entity cannot be empty."));
    }
    let new = &req.properties()?;
    where_subscribed(rest, subscription, |owners, target| async move {
        owners.set_subscription_properties(&target, &subscription.name, new).await
    })
    .await?;
    Ok(NoContent)
}
