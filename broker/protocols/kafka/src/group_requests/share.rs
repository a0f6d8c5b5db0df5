//! ShareGroupHeartbeat and ShareGroupDescribe.

use super::access::{coordinator, identity, label, lookup_error};
use super::admin::{describe_consumer_group, distinct, not_found};
use super::subscription::{self, RESOLVE_INTERVAL};
use crate::acl_operations;
use crate::context::Context;
use crate::groups::state::assignor::{Partitions, Topics, by_topic};
use crate::groups::state::consumer::{Heartbeat, Progress};
use crate::groups::state::consumer_member::JOIN_EPOCH;
use crate::groups::state::limits::{ID_BYTES_MAX, TOPIC_NAMES_BYTES_MAX, TOPICS_MAX};
use crate::groups::state::rows::Settings;
use crate::groups::state::step::{GroupResult, Sender};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    ShareGroupDescribeRequest, ShareGroupDescribeResponse, ShareGroupHeartbeatRequest as Request,
    ShareGroupHeartbeatResponse as Response, consumer_group_describe_response as consumer,
    share_group_describe_response as described, share_group_heartbeat_response as beat,
};
use std::sync::Arc;

const LEAVE_EPOCH: i32 = -1;

pub(crate) async fn share_heartbeat(cx: &Context, request: Request) -> Response {
    let refuse = |error: ResponseError, reason: Option<&'static str>| {
        Response::default().with_error_code(error.code()).with_error_message(reason.map(Into::into))
    };
    if let Some(reason) = defect(&request) {
        return refuse(ResponseError::InvalidRequest, Some(reason));
    }
    let assignment = |partitions: &Partitions| {
        let topic =
            |(id, indexes)| beat::TopicPartitions::default().with_topic_id(id).with_partitions(indexes);
        beat::Assignment::default()
            .with_topic_partitions(by_topic(partitions).into_iter().map(topic).collect())
    };
    match handle(cx, &request).await {
        Ok((progress, interval_ms)) => Response::default()
            .with_member_id(Some(request.member_id))
            .with_member_epoch(progress.epoch)
            .with_heartbeat_interval_ms(interval_ms as i32)
            .with_assignment(progress.assignment.as_ref().map(assignment)),
        Err(error @ ResponseError::GroupIdNotFound) => refuse(error, Some("The group is not a share group.")),
        Err(error) => refuse(error, None),
    }
}

/// Why a request is invalid, if it is.
fn defect(request: &Request) -> Option<&'static str> {
    let mut ids = [&request.group_id.0, &request.member_id].into_iter().chain(&request.rack_id);
    let names = request.subscribed_topic_names.as_deref().unwrap_or_default();
    if ids.any(|id| id.is_empty() || id.len() > ID_BYTES_MAX) {
        return Some("The group id, member id or rack is empty or too long.");
    }
    if names.len() > TOPICS_MAX || names.iter().map(|name| name.len()).sum::<usize>() > TOPIC_NAMES_BYTES_MAX
    {
        return Some("The request has too many topics.");
    }
    match request.member_epoch {
        JOIN_EPOCH if names.is_empty() => Some("A member joins with at least one topic."),
        epoch if epoch < LEAVE_EPOCH => Some("The member epoch is below -1."),
        _ => None,
    }
}

/// Also returns the heartbeat interval.
async fn handle(cx: &Context, request: &Request) -> GroupResult<(Progress, u32)> {
    let name = request.group_id.as_str();
    let id = request.member_id.as_str();
    let epoch = request.member_epoch;
    let coordinator = coordinator(cx, name).await?;
    // A member whose group has expired joins again after this error.
    let unknown = |_| ResponseError::UnknownMemberId;
    if epoch == LEAVE_EPOCH {
        let sender = Sender { id, instance_id: None, epoch };
        coordinator.run(name, |group, step| group.share().map_err(unknown)?.leave(sender, step)).await?;
        return Ok((Progress { epoch, assignment: None, is_reconciled: true }, 0));
    }
    let (known, is_due) = match epoch {
        JOIN_EPOCH => (Settings::default(), true),
        _ => coordinator.run_now(name, |group, step| {
            let member = group.share().map_err(unknown)?.find(id, None)?;
            Ok((member.settings.clone(), step.now >= member.resolved_at + RESOLVE_INTERVAL))
        })?,
    };
    let settings = updated(cx, known.clone(), request);
    let resolved = match is_due || settings != known {
        false => None,
        true => match resolve(cx, &settings).await {
            // A member keeps its topics while the metadata store is unavailable.
            Err(ResponseError::CoordinatorLoadInProgress) if settings == known => None,
            resolved => Some(resolved?),
        },
    };
    let (topics, names) = resolved.map(|(topics, names)| (Arc::new(topics), names)).unzip();
    let identity = identity(cx, id, None);
    let is_complete = request.subscribed_topic_names.is_some();
    let beat = Heartbeat {
        identity,
        epoch,
        settings,
        topics,
        owned: Some(Partitions::new()),
        is_complete,
        classic: None,
    };
    let applied = coordinator.run(name, |group, step| {
        let progress = group.share_heartbeat(beat, step)?;
        names.iter().flatten().try_for_each(|topic| group.add_shared_topic(topic, step))?;
        Ok((progress, group.times().heartbeat_ms))
    });
    applied.await
}

/// A request leaves out the fields that have not changed.
fn updated(cx: &Context, mut settings: Settings, request: &Request) -> Settings {
    settings.subscription.role = label(&cx.session.principal().to_string());
    if let Some(names) = &request.subscribed_topic_names {
        settings.subscription.names = names.iter().map(|name| name.as_str().to_owned()).collect();
        settings.subscription.names.sort();
        settings.subscription.names.dedup();
    }
    Settings { rack: request.rack_id.as_deref().map(str::to_owned).or(settings.rack), ..settings }
}

/// The topics of a member that exist, with their names. `__consumer_offsets` has no subscriptions.
async fn resolve(cx: &Context, settings: &Settings) -> GroupResult<(Topics, Vec<String>)> {
    let mut topics = subscription::resolve(cx, &settings.subscription).await?;
    let mut names = Vec::new();
    for id in topics.keys().copied().collect::<Vec<_>>() {
        match cx.shared.catalog.by_id(&cx.namespace, id).await.map_err(lookup_error) {
            Ok(info) if !info.is_internal => names.push(info.name.to_string()),
            Ok(_) | Err(ResponseError::UnknownTopicOrPartition) => drop(topics.remove(&id)),
            Err(error) => return Err(error),
        }
    }
    Ok((topics, names))
}

pub(crate) async fn share_describe(
    cx: &Context,
    request: ShareGroupDescribeRequest,
) -> ShareGroupDescribeResponse {
    let mut groups = Vec::new();
    for id in distinct(request.group_ids) {
        let group = match describe_consumer_group::<true>(cx, &id).await.map(share_group) {
            Ok(group) if request.include_authorized_operations => {
                group.with_authorized_operations(acl_operations::on_group(cx, &id))
            }
            Ok(group) => group,
            Err(error) => {
                described::DescribedGroup::default().with_error_code(error.code()).with_error_message(
                    not_found(&id, "share").filter(|_| error == ResponseError::GroupIdNotFound),
                )
            }
        };
        groups.push(group.with_group_id(id));
    }
    ShareGroupDescribeResponse::default().with_groups(groups)
}

fn share_group(group: consumer::DescribedGroup) -> described::DescribedGroup {
    let topic = |it: consumer::TopicPartitions| {
        described::TopicPartitions::default()
            .with_topic_id(it.topic_id)
            .with_topic_name(it.topic_name)
            .with_partitions(it.partitions)
    };
    let member = |it: consumer::Member| {
        let topics = it.assignment.topic_partitions.into_iter().map(topic).collect();
        described::Member::default()
            .with_member_id(it.member_id)
            .with_rack_id(it.rack_id)
            .with_member_epoch(it.member_epoch)
            .with_client_id(it.client_id)
            .with_client_host(it.client_host)
            .with_subscribed_topic_names(it.subscribed_topic_names)
            .with_assignment(described::Assignment::default().with_topic_partitions(topics))
    };
    described::DescribedGroup::default()
        .with_group_state(group.group_state)
        .with_group_epoch(group.group_epoch)
        .with_assignment_epoch(group.assignment_epoch)
        .with_assignor_name(group.assignor_name)
        .with_members(group.members.into_iter().map(member).collect())
}
