//! The checks and conversions that the handlers share.

use crate::catalog::TopicInfo;
use crate::context::Context;
use crate::groups::coordinator::GroupCoordinator;
use crate::groups::state::limits::ID_BYTES_MAX;
use crate::groups::state::rows::Identity;
use crate::groups::state::step::GroupResult;
use geminga_api::acls::Operation;
use geminga_broker_auth::TopicOperation;
use geminga_broker_gateway::idle::Held;
use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;
use std::net::SocketAddr;
use std::sync::Arc;

/// Longer client ids are cut, so that a member id with this prefix stays within [`ID_BYTES_MAX`].
const LABEL_CHARS_MAX: usize = 240;

/// Authorizes the client as a member of a group, and returns the group's coordinator.
pub(super) async fn coordinator(cx: &Context, group: &str) -> GroupResult<Held<GroupCoordinator>> {
    coordinator_for(cx, Operation::Read, group).await
}

pub(super) async fn coordinator_for(
    cx: &Context,
    operation: Operation,
    group: &str,
) -> GroupResult<Held<GroupCoordinator>> {
    if group.is_empty() || group.len() > ID_BYTES_MAX {
        return Err(ResponseError::InvalidGroupId);
    }
    cx.check_group(operation, group)?;
    cx.shared.groups.local_coordinator(&cx.namespace, group).await
}

/// Maps the error of a topic lookup to one that clients expect from a coordinator.
pub(super) fn lookup_error(error: ResponseError) -> ResponseError {
    match error {
        ResponseError::TopicAuthorizationFailed => error,
        ResponseError::UnknownTopicOrPartition
        | ResponseError::UnknownTopicId
        | ResponseError::InvalidTopicException => ResponseError::UnknownTopicOrPartition,
        _ => ResponseError::CoordinatorLoadInProgress,
    }
}

/// A topic that the client may consume.
pub(super) async fn readable_topic(cx: &Context, name: &str) -> GroupResult<Arc<TopicInfo>> {
    let info = cx.topic(name).await.map_err(lookup_error)?;
    cx.check_topic(TopicOperation::Consume, &info.topic)?;
    Ok(info)
}

pub(super) fn label(text: &str) -> String {
    text.chars().take(LABEL_CHARS_MAX).collect()
}

pub(super) fn identity(cx: &Context, id: &str, instance_id: Option<&str>) -> Identity {
    let address = cx.client.address();
    Identity {
        id: id.to_owned(),
        instance_id: instance_id.map(str::to_owned),
        client_id: label(&cx.client_id),
        host: address
            .trim_start_matches('/')
            .parse::<SocketAddr>()
            .map_or_else(|_| label(address), |it| it.ip().to_string()),
    }
}

pub(super) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

pub(super) fn code<T>(result: &GroupResult<T>) -> i16 {
    result.as_ref().err().map_or(0, |error| error.code())
}
