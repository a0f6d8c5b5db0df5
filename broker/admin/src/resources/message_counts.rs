//! The number of messages in a topic or a backlog. Stats count entries, and a batch is one entry.

use super::subscriptions::{MUST_EXIST, Subscription, found, require_message};
use super::topic_path;
use super::topics::{or_unused, refuse_partitioned};
use crate::query::{Query, QueryKind};
use crate::request::Request;
use crate::response::{Json, RestError, RestResult};
use crate::route::{GET, Route};
use crate::state::Rest;
use geminga_api::MessageCount;
use geminga_broker_auth::{Permission, TopicOperation};
use geminga_broker_topic::BacklogRange;
use geminga_common::ids::{EntryId, LedgerId, Position};
use geminga_common::names::TopicName;

const ENTRIES: Query = Query::new("entries", QueryKind::Integer, "Count only the oldest this many entries.");
const TIME: Query =
    Query::new("beforeTime", QueryKind::Integer, "Stop at this publish time, in milliseconds since 1970.");
const LEDGER: Query = Query::new("beforeLedger", QueryKind::Integer, "Stop at a message of this ledger.");
const ENTRY: Query = Query::new("beforeEntry", QueryKind::Integer, "The entry of that message; default 0.");
const INDEX: Query = Query::new("beforeIndex", QueryKind::Integer, "Its index in the batch; default 0.");
const PER_PARTITION: &str = "Messages are counted per partition; name one as TOPIC-partition-N";

pub(crate) fn routes() -> Vec<Route> {
    let backlog = topic_path("/subscription/{subscription}/messageCount");
    vec![
        Route::new(
            GET,
            topic_path("/messageCount"),
            Permission::Topic(TopicOperation::GetBacklogSize),
            stored,
        )
        .doc("Count the stored messages (Geminga extension)"),
        Route::new(GET, backlog, Permission::Topic(TopicOperation::Consume), unacked)
            .query(&[ENTRIES, TIME, LEDGER, ENTRY, INDEX, MUST_EXIST])
            .doc("Count the unacknowledged messages (Geminga extension)"),
    ]
}

async fn stored(rest: &Rest, _: &Request, topic: &TopicName) -> RestResult<Json<MessageCount>> {
    refuse_partitioned(rest, topic, PER_PARTITION)?;
    let none = || MessageCount { messages: 0, entries: 0, exact: true };
    Ok(Json(or_unused(rest, topic, rest.backend.count_messages(topic, None).await, none)?))
}

async fn unacked(
    rest: &Rest,
    req: &Request,
    Subscription { topic, name }: &Subscription,
) -> RestResult<Json<MessageCount>> {
    refuse_partitioned(rest, topic, PER_PARTITION)?;
    let before = match (number(req, TIME)?, number(req, LEDGER)?, number(req, ENTRY)?, number(req, INDEX)?) {
        (None, None, None, None) => None,
        (Some(time), None, None, None) => {
            let at = found(rest, topic, name, rest.backend.find_by_time(topic, time).await)?;
            Some((Position::new(at.ledger.unwrap_or(LedgerId(0)), at.entry.unwrap_or(EntryId(0))), 0))
        }
        (None, Some(ledger), entry, index) => {
            let at = Position::new(LedgerId(ledger), EntryId(entry.unwrap_or(0)));
            if req.flag(MUST_EXIST) {
                require_message(rest, topic, at, index.unwrap_or(0)).await?;
            }
            Some((at, index.unwrap_or(0)))
        }
        _ => {
            return Err(RestError::bad_request(
                "pass either beforeTime, or beforeLedger with its entry and index",
            ));
        }
    };
    let range = BacklogRange { before, entries: number(req, ENTRIES)? };
    Ok(Json(found(rest, topic, name, rest.backend.count_messages(topic, Some((name, range))).await)?))
}

fn number<T: std::str::FromStr>(req: &Request, parameter: Query) -> RestResult<Option<T>> {
    let invalid = |_| RestError::bad_request(format!("{} must be a whole number, 0 or more", parameter.name));
    req.query(parameter).map(|text| text.parse().map_err(invalid)).transpose()
}
