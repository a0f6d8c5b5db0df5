//! REST routes that read single messages and message ids of a non-partitioned topic or one partition.

use super::topic_path;
use super::topics::{hide_partitioned, or_unused, refuse_partitioned};
use crate::api::{PartialPosition, Target};
use crate::message;
use crate::position::PositionBody;
use crate::query::{Query, QueryKind};
use crate::request::{Request, number};
use crate::response::{Json, Payload, RestError, RestResult, message_id};
use crate::route::{GET, PUT, Route};
use crate::state::Rest;
use geminga_api::MessageId;
use geminga_broker_auth::{Permission, TopicOperation};
use geminga_common::ids::{EntryId, LedgerId, Position};
use geminga_common::names::TopicName;

const INITIAL_POSITION: Query = Query::new(
    "initialPosition",
    QueryKind::OneOf(&["earliest", "latest"]),
    "The end to count from; latest by default.",
);
const MESSAGE_POSITION: Query =
    Query::new("messagePosition", QueryKind::Integer, "The entry to return, from 1.");
const INDEX: Query =
    Query::new("index", QueryKind::Integer, "The number of the message in its topic, from 0.");

pub(crate) fn routes() -> Vec<Route> {
    let at = topic_path;
    let peek = Permission::Topic(TopicOperation::PeekMessages);
    let backlog = Permission::Topic(TopicOperation::GetBacklogSize);
    vec![
        Route::new(GET, at("/lastMessageId"), peek, last_id).doc("Get the id of the last message"),
        Route::new(GET, at("/messageid/{timestamp}"), peek, id_by_time)
            .doc("Get the id of the first message published at or after a time"),
        Route::new(GET, at("/getMessageIdByIndex"), peek, id_by_index)
            .query(&[INDEX])
            .doc("Get the id of the entry that holds the message with this index"),
        Route::new(GET, at("/examinemessage"), peek, examine)
            .query(&[INITIAL_POSITION, MESSAGE_POSITION])
            .doc("Read the n-th entry from either end"),
        Route::new(GET, at("/ledger/{ledger}/entry/{entry}"), peek, read).doc("Read an entry by its id"),
        Route::new(PUT, at("/backlogSize"), backlog, backlog_size)
            .body::<PositionBody>()
            .doc("Get the stored bytes after a message"),
    ]
}

async fn last_id(rest: &Rest, _: &Request, topic: &TopicName) -> RestResult<Json<MessageId>> {
    hide_partitioned(rest, topic)?;
    let last = or_unused(rest, topic, rest.backend.last_message_id(topic).await, PartialPosition::default)?;
    Ok(Json(message_id(last)))
}

async fn id_by_time(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult<Json<MessageId>> {
    let since: i64 = number(req.param("timestamp"))?;
    refuse_partitioned(
        rest,
        topic,
        "Get message ID by timestamp on a partitioned topic is not allowed, please try do it on specific topic partition",
    )?;
    Ok(Json(id_in(topic, rest.backend.find_by_time(topic, u64::try_from(since).unwrap_or(0)).await?)))
}

async fn id_by_index(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult<Json<MessageId>> {
    refuse_partitioned(
        rest,
        topic,
        "Get message id by index on a partitioned topic is not allowed, please try do it on specific topic partition",
    )?;
    let index = req.query(INDEX).ok_or_else(|| RestError::bad_request("the parameter index is missing"))?;
    let index = index.parse().map_err(|_| RestError::not_found(format!("Invalid message index: {index}")))?;
    Ok(Json(id_in(topic, rest.backend.find_by_index(topic, index).await?.into())))
}

/// A message id with the topic's partition index.
fn id_in(topic: &TopicName, position: PartialPosition) -> MessageId {
    MessageId {
        partition_index: topic.partition_index().map_or(-1, u32::cast_signed),
        ..message_id(position)
    }
}

async fn examine(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult<Payload> {
    refuse_partitioned(rest, topic, "Examine messages on a partitioned topic is not allowed")?;
    let from_start = req.query(INITIAL_POSITION) == Some("earliest");
    let nth = req.query(MESSAGE_POSITION).map_or(Ok(1), number::<i64>)?;
    match rest.backend.examine(topic, from_start, u64::try_from(nth).unwrap_or(1).max(1)).await? {
        Some(entry) => message::show_in_background(rest, entry).await,
        None => Err(RestError::precondition("Could not examine messages due to the total message is zero")),
    }
}

async fn read(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult<Payload> {
    refuse_partitioned(rest, topic, "GetMessageById is not allowed on partitioned-topic")?;
    let at = Position::new(LedgerId(number(req.param("ledger"))?), EntryId(number(req.param("entry"))?));
    message::show_in_background(rest, rest.backend.read_entry(topic, at).await?).await
}

async fn backlog_size(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult<Json<u64>> {
    refuse_partitioned(rest, topic, "Get backlog size on a partitioned topic is not allowed")?;
    let from = match PositionBody::required(req)?.start() {
        Target::At { position, .. } => PartialPosition::from(position),
        Target::Earliest => PartialPosition::default(),
        _ => return Err(RestError::bad_request("the body must be a message id or \"earliest\"")),
    };
    Ok(Json(rest.backend.backlog_bytes_from(topic, from).await?))
}
