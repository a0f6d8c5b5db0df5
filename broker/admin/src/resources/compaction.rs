//! Compaction of a topic by hand, and its status.

use super::topic_path;
use super::topics::{each_target, or_unused, refuse_partitioned};
use crate::api::ApiError;
use crate::request::Request;
use crate::response::{Json, NoContent, RestResult};
use crate::route::{GET, PUT, Route};
use crate::state::Rest;
use geminga_api::{CompactionStatus, OperationState};
use geminga_broker_auth::{Permission, TopicOperation};
use geminga_broker_topic::snapshot::CompactionStatus as Status;
use geminga_common::names::TopicName;

pub(crate) fn routes() -> Vec<Route> {
    let path = topic_path("/compaction");
    let permission = Permission::Topic(TopicOperation::Compact);
    vec![
        Route::new(GET, &path, permission, status).doc("Get the status of the latest compaction"),
        Route::new(PUT, &path, permission, start).doc("Start a compaction"),
    ]
}

async fn status(rest: &Rest, _: &Request, topic: &TopicName) -> RestResult<Json<CompactionStatus>> {
    refuse_partitioned(rest, topic, "Compaction status of a partitioned topic is not allowed")?;
    let (status, last_error) =
        match or_unused(rest, topic, rest.backend.compaction_status(topic).await, Status::default)? {
            Status::NotRun => (OperationState::NotRun, String::new()),
            Status::Running => (OperationState::Running, String::new()),
            Status::Success => (OperationState::Success, String::new()),
            Status::Error(error) => (OperationState::Error, error),
        };
    Ok(Json(CompactionStatus { last_error, status }))
}

async fn start(rest: &Rest, _: &Request, topic: &TopicName) -> RestResult {
    let is_partitioned = rest.namespaces.partitioned(topic).is_some();
    each_target(rest, topic, |owners, target| async move {
        match owners.compact_topic(&target).await {
            // One partition that is being compacted already must not keep the others from starting.
            Err(ApiError::Conflict(_)) if is_partitioned => Ok(()),
            started => or_unused(rest, &target, started, || ()),
        }
    })
    .await?;
    Ok(NoContent)
}
