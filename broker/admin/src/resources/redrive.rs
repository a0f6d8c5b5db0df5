//! The route that redrives dead letters. One request works on one partition.
//!
//! `next` lists, separated by commas, the place to continue at and the ends that the remaining partitions had
//! when the redrive began. Without those ends, a consumer that still fails would keep a redrive going forever.
//! If a destination has a backlog quota, a space and the room that it has left follow, as JSON.

use super::browse::require_persistent;
use super::topic_path;
use super::topics::{each_target, or_unused, partitions_of, refuse_partitioned};
use crate::api::{ApiError, StatsOptions};
use crate::browse::{
    Cursor, MESSAGES_MAX, PageRequest, Redrive, Redriven, Rooms, SCAN_TIME_MAX, Selection, Start,
};
use crate::extract::KnownTopic;
use crate::fan_out::FanOut;
use crate::request::Request;
use crate::response::{Json, NoContent, RestError, RestResult};
use crate::route::{POST, Route};
use crate::state::Rest;
use futures::future::BoxFuture;
use geminga_api::{RedriveRequest, RedriveResult};
use geminga_broker_auth::{Permission, TopicOperation};
use geminga_common::error::Code;
use geminga_common::ids::Position;
use geminga_common::names::{SubscriptionName, TopicName};
use geminga_common::tasks::OnFailure;
use tokio::sync::oneshot;

pub(crate) fn routes() -> Vec<Route> {
    let path = topic_path("/subscription/{subscription}/redrive");
    vec![
        Route::new(POST, path, Permission::Topic(TopicOperation::Consume), redrive)
            .optional_body::<RedriveRequest>()
            .not_idempotent()
            .doc("Publish dead letters to their original topics and acknowledge them (Geminga extension)"),
        Route::new(
            POST,
            topic_path("/subscription/{subscription}/redriven"),
            Permission::Topic(TopicOperation::Consume),
            record,
        )
        .body::<Vec<Redriven>>()
        .doc("Acknowledge dead letters that the partition's previous owner has redriven (Geminga extension)"),
    ]
}

async fn record(rest: &Rest, req: &Request, KnownTopic(topic): &KnownTopic) -> RestResult {
    require_persistent(topic)?;
    refuse_partitioned(rest, topic, "message ids belong to one partition. Name it")?;
    let all: Vec<Redriven> = req.body_as()?.unwrap_or_default();
    if !Redriven::are_valid(&all) {
        return Err(RestError::bad_request(format!(
            "{}: name at most {MESSAGES_MAX} messages of batches, each with an index below its batch's size",
            Code::BAD_REQUEST
        )));
    }
    FanOut::single(rest).record_redriven(topic, &req.subscription()?, &all).await?;
    Ok(NoContent)
}

/// The end of each partition.
async fn ends(rest: &Rest, topic: &TopicName) -> RestResult<Vec<Cursor>> {
    let selection = &Selection::default();
    let start = Start::Latest;
    let nothing = &PageRequest {
        start,
        since_ms: None,
        selection,
        subscription: None,
        limit: 0,
        value_bytes_max: 0,
        decodes: false,
        scan_time: SCAN_TIME_MAX,
    };
    each_target(rest, topic, |owners, target| async move {
        let end = owners.browse(&target, "?from=latest&limit=0", nothing).await.map(|page| page.next);
        let end = or_unused(rest, &target, end, || Cursor::start(target.partition_index()).to_string())?;
        Cursor::in_topic(&end, &target, None)
    })
    .await
}

/// The place to start at, the end in its partition, and the ends of the partitions after it.
async fn plan(
    rest: &Rest,
    topic: &TopicName,
    request: &RedriveRequest,
) -> RestResult<(Cursor, Cursor, Vec<Cursor>)> {
    let parse = |text| Cursor::in_topic(text, topic, partitions_of(rest, topic));
    let places = match (&request.id, &request.from) {
        (Some(id), _) => {
            let from = parse(id)?;
            let position = Position::new(from.position.ledger, from.position.entry.next());
            vec![from, Cursor { position, index: 0, ..from }]
        }
        (None, Some(next)) => next.split(',').map(parse).collect::<RestResult<_>>()?,
        (None, None) => {
            let ends = ends(rest, topic).await?;
            ends.first().map(|end| Cursor::start(end.partition)).into_iter().chain(ends).collect()
        }
    };
    match &places[..] {
        [from, end, later @ ..] if from.partition == end.partition => Ok((*from, *end, later.to_vec())),
        _ => Err(invalid_from()),
    }
}

fn invalid_from() -> RestError {
    RestError::bad_request(format!("{}: from must be `next` of an earlier answer", Code::BAD_REQUEST))
}

/// Removes the rooms from a value of `next`.
fn take_rooms(next: &mut Option<String>) -> RestResult<Rooms> {
    let Some((places, rooms)) = next.as_deref().and_then(|next| next.split_once(' ')) else {
        return Ok(Rooms::new());
    };
    let rooms = serde_json::from_str(rooms).map_err(|_| invalid_from())?;
    *next = Some(places.to_owned());
    Ok(rooms)
}

fn with_rooms(places: String, rooms: &Rooms) -> String {
    if rooms.is_empty() { places } else { format!("{places} {}", serde_json::json!(rooms)) }
}

async fn redrive(
    rest: &Rest,
    req: &Request,
    KnownTopic(topic): &KnownTopic,
) -> RestResult<Json<RedriveResult>> {
    require_persistent(topic)?;
    let mut request: RedriveRequest = req.body_as()?.unwrap_or_default();
    let rooms = take_rooms(&mut request.from)?;
    let subscription = req.subscription()?;
    let limit = request.limit.map_or(MESSAGES_MAX, |limit| limit as usize);
    if !(1..=MESSAGES_MAX).contains(&limit) {
        return Err(RestError::bad_request(format!(
            "{}: limit must be 1 to {MESSAGES_MAX}",
            Code::BAD_REQUEST
        )));
    }
    let (from, end, later) = plan(rest, topic, &request).await?;
    let partition = from.partition.map_or_else(|| topic.clone(), |index| topic.base().partition(index));
    let target = (rest.clone(), partition.clone(), subscription.clone());
    let owners = rest.clone();
    let job = Redrive {
        backend: rest.backend.clone(),
        session: rest.session.clone(),
        running: rest.redrives.clone(),
        gateway: rest.gateway(req),
        topic: partition.clone(),
        subscription: subscription.clone(),
        selection: Selection::parse(request.key.as_deref(), request.filter.as_deref())?,
        from,
        until: end.position,
        is_single: request.id.is_some(),
        limit,
        to: request.to.as_deref().map(TopicName::parse).transpose()?,
        to_subscription: request.to_subscription.as_deref().map(SubscriptionName::parse).transpose()?,
        rooms: rooms.clone(),
        is_dry_run: request.dry_run,
        read_stats: Box::new(move |partition| {
            let rest = owners.clone();
            let options =
                StatsOptions { exclude_publishers: true, exclude_consumers: true, ..Default::default() };
            Box::pin(async move { FanOut::new(&rest).topic_stats(&partition, options).await })
        }),
        record: Box::new(move |all| {
            let (rest, topic, name) = target.clone();
            Box::pin(async move { FanOut::new(&rest).record_redriven(&topic, &name, &all).await })
        }),
    };
    let mut result = match rest.backend.topic(&partition).await {
        Ok(_) => run_to_end(rest, Box::pin(job.run())).await?,
        Err(ApiError::NotOwner(owner)) if partition != *topic => {
            let request =
                RedriveRequest { from: Some(with_rooms(format!("{from},{end}"), &rooms)), ..request };
            FanOut::new(rest).redrive_on(&owner, &partition, &subscription, &request).await?
        }
        Err(error) => {
            or_unused(rest, &partition, Err(error), || RedriveResult { rooms, ..Default::default() })?
        }
    };
    let start = match result.next.as_deref().and_then(|next| next.split(',').next()) {
        Some(place) => Some(format!("{place},{end}")),
        None => later.first().map(|end| Cursor::start(end.partition).to_string()),
    };
    result.next = start.map(|start| later.iter().fold(start, |text, end| text + "," + &end.to_string()));
    result.next = result.next.map(|places| with_rooms(places, &result.rooms));
    Ok(Json(result))
}

/// Runs a redrive in its own task, for which a shutdown waits. If it were cancelled, also with the client's connection, the
/// messages that it has sent would not be acknowledged.
pub(super) async fn run_to_end<T: Send + 'static>(
    rest: &Rest,
    job: BoxFuture<'static, RestResult<T>>,
) -> RestResult<T> {
    let stopped = || ApiError::Unavailable(format!("{}: the broker is stopping", Code::SHUTTING_DOWN));
    let delay = rest.backend.1.delay_shutdown().await.ok_or_else(stopped)?;
    let (done, result) = oneshot::channel();
    rest.forwarder.core.tasks().spawn("redrive", OnFailure::Log, async move {
        drop(done.send(job.await));
        drop(delay);
    });
    result.await.map_err(|_| stopped())?
}
