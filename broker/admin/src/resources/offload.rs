//! Manual offload of a topic to the object store.

use super::offload_policies::NO_STORE;
use super::topic_path;
use super::topics::{or_unused, refuse_partitioned};
use crate::api::{PartialPosition, Target};
use crate::extract::Extract;
use crate::position::PositionBody;
use crate::request::Request;
use crate::response::{Json, NoContent, RestError, RestResult, message_id};
use crate::route::{GET, PUT, Route};
use crate::state::Rest;
use geminga_api::{OffloadProgress, OperationState};
use geminga_broker_auth::{Permission, TopicOperation};
use geminga_broker_topic::snapshot::OffloadStatus;
use geminga_broker_topic::{AdminRequest, snapshot};
use geminga_common::ids::EntryId;
use geminga_common::names::TopicName;

pub(crate) fn routes() -> Vec<Route> {
    let path = topic_path("/offload");
    let permission = Permission::Topic(TopicOperation::Offload);
    vec![
        Route::new(PUT, &path, permission, start)
            .body::<PositionBody>()
            .doc("Offload the closed ledgers before a message; needs an object store"),
        Route::new(GET, &path, permission, progress).doc("Get the progress of a manual offload"),
        Route::other_methods::<OffloadTopic>(&path, permission),
    ]
}

/// The topic of an offload request, checked to be a non-partitioned topic or a single partition.
struct OffloadTopic(TopicName);

impl Extract for OffloadTopic {
    async fn extract(rest: &Rest, req: &Request) -> RestResult<Self> {
        let topic = req.topic()?;
        refuse_partitioned(
            rest,
            &topic,
            "Offload of a partitioned topic is not allowed, please try do it on specific topic partition",
        )?;
        Ok(Self(topic))
    }
}

async fn start(rest: &Rest, req: &Request, OffloadTopic(topic): &OffloadTopic) -> RestResult {
    if rest.backend.0.tier().is_none() {
        return Err(RestError::not_implemented(NO_STORE));
    }
    let Target::At { position, .. } = PositionBody::required(req)?.start() else {
        return Err(RestError::bad_request("the body must be the message id to offload up to"));
    };
    rest.backend.offload_topic(topic, position).await?;
    Ok(NoContent)
}

async fn progress(
    rest: &Rest,
    _: &Request,
    OffloadTopic(topic): &OffloadTopic,
) -> RestResult<Json<OffloadProgress>> {
    let report = rest.backend.request(topic, None, AdminRequest::OffloadStatus).await;
    let (status, snapshot::OffloadProgress { requested, left, wait }) =
        or_unused(rest, topic, report, || (OffloadStatus::NotRun, Default::default()))?;
    let (status, last_error, first) = match status {
        OffloadStatus::NotRun => (OperationState::NotRun, String::new(), None),
        OffloadStatus::Running => (OperationState::Running, String::new(), None),
        OffloadStatus::Success(first) => (OperationState::Success, String::new(), Some(first)),
        OffloadStatus::Error(error) => (OperationState::Error, error, None),
    };
    let first = first.map(|ledger| message_id(PartialPosition { ledger, entry: ledger.map(|_| EntryId(0)) }));
    Ok(Json(OffloadProgress {
        bytes: requested.bytes,
        first_unoffloaded_message: first,
        last_error,
        ledgers: requested.ledgers,
        offloaded_bytes: requested.bytes.saturating_sub(left.bytes),
        offloaded_ledgers: requested.ledgers.saturating_sub(left.ledgers),
        status,
        wait_reason: wait,
    }))
}
