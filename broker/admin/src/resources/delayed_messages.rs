//! The delayed messages of a subscription: listing and cancelling. Pulsar has neither.

use super::subscriptions::{Subscription, found};
use super::topic_path;
use super::topics::refuse_partitioned;
use crate::query::{Query, QueryKind};
use crate::request::{Request, number};
use crate::response::{Json, NoContent, RestError, RestResult};
use crate::route::{DELETE, GET, Route};
use crate::state::Rest;
use geminga_api::{DelayedMessage, DelayedMessages};
use geminga_broker_auth::{Permission, TopicOperation};
use geminga_common::ids::{EntryId, LedgerId, Position};

const LIMIT: Query =
    Query::new("limit", QueryKind::Integer, "The most messages to list, 0 to 10000; default 100.");
const LIMIT_MAX: usize = 10_000;
const PER_PARTITION: &str = "Delayed messages belong to a partition; name one as TOPIC-partition-N";

pub(crate) fn routes() -> Vec<Route> {
    let at = |suffix: &str| topic_path(&format!("/subscription/{{subscription}}/delayedMessages{suffix}"));
    vec![
        Route::new(GET, at(""), Permission::Topic(TopicOperation::PeekMessages), list)
            .query(&[LIMIT])
            .doc("List the messages whose delivery time has not come (Geminga extension)"),
        Route::new(DELETE, at("/{ledger}/{entry}"), Permission::Topic(TopicOperation::Skip), cancel)
            .doc("Cancel a delayed message for this subscription (Geminga extension)"),
    ]
}

async fn list(
    rest: &Rest,
    req: &Request,
    Subscription { topic, name }: &Subscription,
) -> RestResult<Json<DelayedMessages>> {
    refuse_partitioned(rest, topic, PER_PARTITION)?;
    let limit =
        req.query(LIMIT).map_or(Some(100), |text| text.parse().ok()).filter(|limit| *limit <= LIMIT_MAX);
    let limit = limit
        .ok_or_else(|| RestError::bad_request(format!("limit must be a number from 0 to {LIMIT_MAX}")))?;
    let listed = found(rest, topic, name, rest.backend.delayed_messages(topic, name, limit).await)?;
    let message = |(deliver_at, at): (u64, Position)| DelayedMessage {
        ledger_id: at.ledger.0,
        entry_id: at.entry.0,
        deliver_at,
    };
    Ok(Json(DelayedMessages {
        total: listed.total,
        messages: listed.first.into_iter().map(message).collect(),
    }))
}

async fn cancel(rest: &Rest, req: &Request, Subscription { topic, name }: &Subscription) -> RestResult {
    refuse_partitioned(rest, topic, PER_PARTITION)?;
    let at = Position::new(LedgerId(number(req.param("ledger"))?), EntryId(number(req.param("entry"))?));
    if found(rest, topic, name, rest.backend.cancel_delayed(topic, name, at).await)? {
        return Ok(NoContent);
    }
    Err(RestError::not_found(format!(
        "Message {at} is not delayed: it is due, acknowledged or does not exist"
    )))
}
