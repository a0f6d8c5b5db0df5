//! ConsumerGroupHeartbeat.

use super::access::{coordinator, identity, label};
use super::subscription::{self, RESOLVE_INTERVAL};
use crate::context::Context;
use crate::groups::state::assignor::{Assignor, Partitions, by_topic};
use crate::groups::state::consumer::{Heartbeat, Progress};
use crate::groups::state::consumer_member::{JOIN_EPOCH, STATIC_LEAVE_EPOCH};
use crate::groups::state::group::Group;
use crate::groups::state::limits::{ID_BYTES_MAX, PARTITIONS_MAX, TOPIC_NAMES_BYTES_MAX, TOPICS_MAX};
use crate::groups::state::migration;
use crate::groups::state::rows::Settings;
use crate::groups::state::step::{GroupResult, Sender};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::consumer_group_heartbeat_response::{Assignment, TopicPartitions};
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest as Request, ConsumerGroupHeartbeatResponse as Response,
};
use std::sync::Arc;

/// The interval of a member that waits for partitions or must release some.
const RECONCILING_INTERVAL_MS: u32 = 500;

pub(crate) async fn consumer_heartbeat(cx: &Context, mut request: Request) -> Response {
    if cx.version == 0 && request.member_epoch == JOIN_EPOCH && request.member_id.is_empty() {
        request.member_id = cx.shared.groups.random_id().to_string().into();
    }
    let refuse = |error: ResponseError, reason: Option<&'static str>| {
        Response::default().with_error_code(error.code()).with_error_message(reason.map(Into::into))
    };
    if let Some(reason) = defect(&request) {
        return refuse(ResponseError::InvalidRequest, Some(reason));
    }
    match handle(cx, &request).await {
        Ok((progress, interval_ms)) => Response::default()
            .with_member_id(Some(request.member_id))
            .with_member_epoch(progress.epoch)
            .with_heartbeat_interval_ms(if progress.is_reconciled {
                interval_ms
            } else {
                interval_ms.min(RECONCILING_INTERVAL_MS)
            } as i32)
            .with_assignment(progress.assignment.as_ref().map(assignment)),
        Err(error) => refuse(error, advice(error)),
    }
}

fn advice(error: ResponseError) -> Option<&'static str> {
    Some(match error {
        ResponseError::GroupIdNotFound => {
            "It is a share group, or has classic members that cannot change to the consumer protocol. That needs \
             assignments without data of their own."
        }
        ResponseError::UnsupportedAssignor => "The assignors are uniform and range.",
        ResponseError::InvalidRegularExpression => "The regular expression is invalid or too large.",
        ResponseError::GroupMaxSizeReached => {
            "The group has too many members, topics or partitions, or the namespace has too much group state."
        }
        _ => return None,
    })
}

fn has_all_fields(request: &Request) -> bool {
    request.rebalance_timeout_ms >= 0
        && request.topic_partitions.is_some()
        && (request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some())
}

/// Why a request is invalid, if it is.
fn defect(request: &Request) -> Option<&'static str> {
    let mut ids = [&request.group_id.0, &request.member_id]
        .into_iter()
        .chain(&request.instance_id)
        .chain(&request.rack_id);
    let names = request.subscribed_topic_names.as_deref().unwrap_or_default();
    let owned: u64 = request.topic_partitions.iter().flatten().map(|it| it.partitions.len() as u64).sum();
    if ids.any(|id| id.is_empty() || id.len() > ID_BYTES_MAX) {
        return Some("The group id, member id, instance id or rack is empty or too long.");
    }
    let name_bytes: usize = names.iter().map(|name| name.len()).sum();
    if names.len() > TOPICS_MAX || name_bytes > TOPIC_NAMES_BYTES_MAX || owned > PARTITIONS_MAX {
        return Some("The request has too many topics or partitions.");
    }
    match request.member_epoch {
        JOIN_EPOCH if !has_all_fields(request) || owned > 0 => {
            Some("A member joins with a subscription, a rebalance timeout and an empty list of partitions.")
        }
        STATIC_LEAVE_EPOCH if request.instance_id.is_none() => Some("Member epoch -2 needs an instance id."),
        ..STATIC_LEAVE_EPOCH => Some("The member epoch is below -2."),
        _ => None,
    }
}

/// Also returns the heartbeat interval.
async fn handle(cx: &Context, request: &Request) -> GroupResult<(Progress, u32)> {
    let name = request.group_id.as_str();
    let epoch = request.member_epoch;
    let id = request.member_id.as_str();
    let instance_id = request.instance_id.as_deref();
    let coordinator = coordinator(cx, name).await?;
    if request.server_assignor.as_ref().is_some_and(|it| Assignor::parse(it).is_none()) {
        return Err(ResponseError::UnsupportedAssignor);
    }
    if epoch < JOIN_EPOCH {
        coordinator
            .run(name, |group, step| group.consumer()?.leave(Sender { id, instance_id, epoch }, step))
            .await?;
        return Ok((Progress { epoch, assignment: None, is_reconciled: true }, 0));
    }
    let (known, is_due) = match epoch {
        JOIN_EPOCH => (Settings::default(), true),
        _ => coordinator.run_now(name, |group, step| {
            let member = group.consumer()?.find(id, instance_id)?;
            Ok((member.settings.clone(), step.now >= member.resolved_at + RESOLVE_INTERVAL))
        })?,
    };
    let settings = updated(cx, known.clone(), request);
    let is_unchanged = epoch != JOIN_EPOCH && settings == known;
    let mut topics = None;
    if is_due || !is_unchanged {
        topics = match subscription::resolve(cx, &settings.subscription).await {
            // A member keeps its topics while the metadata store is unavailable.
            Err(ResponseError::CoordinatorLoadInProgress) if is_unchanged => None,
            resolved => Some(Arc::new(resolved?)),
        };
    }
    let owned = request.topic_partitions.as_ref().map(|topics| {
        topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic_id, *index)))
            .collect()
    });
    let identity = identity(cx, id, instance_id);
    let is_complete = has_all_fields(request);
    let beat = Heartbeat { identity, epoch, settings, topics, owned, is_complete, classic: None };
    let classic_topics =
        |group: &mut Group| group.classic().map(|it| migration::topic_names(it)).unwrap_or_default();
    let known = match epoch {
        JOIN_EPOCH => {
            let names = coordinator.run_now(name, |group, _| Ok(classic_topics(group)))?;
            Some(subscription::look_up(cx, names.into_iter().collect()).await?)
        }
        _ => None,
    };
    let applied = coordinator.run(name, |group, step| {
        known.iter().try_for_each(|known| group.upgrade(known, step))?;
        Ok((group.consumer_heartbeat(beat, step)?, group.times().heartbeat_ms))
    });
    applied.await
}

/// A request leaves out the fields that have not changed.
fn updated(cx: &Context, mut settings: Settings, request: &Request) -> Settings {
    let subscription = &mut settings.subscription;
    subscription.role = label(&cx.session.principal().to_string());
    if let Some(names) = &request.subscribed_topic_names {
        subscription.names = names.iter().map(|name| name.as_str().to_owned()).collect();
        subscription.names.sort();
        subscription.names.dedup();
    }
    if let Some(regex) = &request.subscribed_topic_regex {
        subscription.regex = regex.to_string();
    }
    Settings {
        rebalance_timeout_ms: request
            .rebalance_timeout_ms
            .try_into()
            .unwrap_or(settings.rebalance_timeout_ms),
        assignor: request.server_assignor.as_deref().map(str::to_owned).or(settings.assignor),
        rack: request.rack_id.as_deref().map(str::to_owned).or(settings.rack),
        subscription: settings.subscription,
    }
}

fn assignment(partitions: &Partitions) -> Assignment {
    let topic = |(id, indexes)| TopicPartitions::default().with_topic_id(id).with_partitions(indexes);
    Assignment::default().with_topic_partitions(by_topic(partitions).into_iter().map(topic).collect())
}
