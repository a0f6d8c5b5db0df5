//! JoinGroup, SyncGroup, Heartbeat and LeaveGroup.

use super::access::{code, coordinator, identity, label, lookup_error};
use super::subscription::{RESOLVE_INTERVAL, look_up, resolve_readable};
use crate::context::Context;
use crate::groups::state::assignor::{Partitions, by_topic};
use crate::groups::state::classic::{Join, Resolved, SyncRequest};
use crate::groups::state::limits::{ID_BYTES_MAX, MEMBERS_MAX, PAYLOAD_BYTES_MAX, PROTOCOLS_MAX, TOPICS_MAX};
use crate::groups::state::payload;
use crate::groups::state::rows::{ClassicRow, Protocol, Subscription};
use crate::groups::state::step::{GroupResult, Reply, Sender};
use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::{
    HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
    LeaveGroupResponse, SyncGroupRequest, SyncGroupResponse,
};
use kafka_protocol::protocol::StrBytes;
use std::ops::RangeInclusive;

/// The defaults of Kafka's `group.min.session.timeout.ms` and `group.max.session.timeout.ms`.
const SESSION_TIMEOUT_MS: RangeInclusive<i32> = 6000..=1_800_000;

pub(crate) async fn join(cx: &Context, request: JoinGroupRequest) -> JoinGroupResponse {
    let mut id = request.member_id.clone();
    if id.is_empty() {
        // Clients recognize the former id of a static leader by this prefix.
        let prefix = label(request.group_instance_id.as_ref().unwrap_or(&cx.client_id));
        id = format!("{prefix}-{}", cx.shared.groups.random_id()).into();
    }
    let reply = match try_join(cx, &request, &id).await {
        Ok(reply) => reply,
        Err(error) => {
            return JoinGroupResponse::default()
                .with_error_code(error.code())
                .with_protocol_name((cx.version < 7).then(StrBytes::new))
                .with_member_id(if error == ResponseError::MemberIdRequired {
                    id
                } else {
                    request.member_id
                });
        }
    };
    let members = reply.members.into_iter().map(|(member, metadata)| {
        JoinGroupResponseMember::default()
            .with_member_id(member.id.into())
            .with_group_instance_id(member.instance_id.map(Into::into))
            .with_metadata(metadata)
    });
    JoinGroupResponse::default()
        .with_generation_id(reply.group.epoch)
        .with_protocol_type(Some(reply.group.protocol_type.into()))
        .with_protocol_name(Some(reply.group.protocol.into()))
        .with_leader(reply.group.leader.into())
        .with_skip_assignment(reply.skip_assignment)
        .with_member_id(id)
        .with_members(members.collect())
}

fn check_join(request: &JoinGroupRequest) -> GroupResult {
    if !SESSION_TIMEOUT_MS.contains(&request.session_timeout_ms) {
        return Err(ResponseError::InvalidSessionTimeout);
    }
    let mut names = [&request.member_id, &request.protocol_type]
        .into_iter()
        .chain(&request.group_instance_id)
        .chain(request.protocols.iter().map(|it| &it.name));
    if request.protocols.len() > PROTOCOLS_MAX || names.any(|name| name.len() > ID_BYTES_MAX) {
        return Err(ResponseError::InvalidRequest);
    }
    if request.protocols.iter().map(|it| it.name.len() + it.metadata.len()).sum::<usize>() > PAYLOAD_BYTES_MAX
    {
        return Err(ResponseError::MessageTooLarge);
    }
    Ok(())
}

async fn try_join(cx: &Context, request: &JoinGroupRequest, id: &str) -> GroupResult<Reply> {
    let coordinator = coordinator(cx, &request.group_id).await?;
    check_join(request)?;
    let session_timeout_ms = request.session_timeout_ms.unsigned_abs();
    let row = ClassicRow {
        identity: identity(cx, id, request.group_instance_id.as_deref()),
        session_timeout_ms,
        // Version 0 has one timeout for both.
        rebalance_timeout_ms: request.rebalance_timeout_ms.try_into().unwrap_or(session_timeout_ms),
        protocols: request
            .protocols
            .iter()
            .map(|it| Protocol { name: it.name.to_string(), metadata: Bytes::copy_from_slice(&it.metadata) })
            .collect(),
        assignment: Bytes::new(),
        converted: None,
    };
    let is_mixed =
        coordinator.run_now(&request.group_id, |it, _| Ok(it.consumer().is_ok() && it.has_members()))?;
    let resolved = if is_mixed { Some(resolve(cx, &row).await?) } else { None };
    let protocol_type = request.protocol_type.to_string();
    let is_new = request.member_id.is_empty();
    let join = Join { row, protocol_type, is_new, version: cx.version, resolved };
    coordinator.wait(&request.group_id, |group, ticket, step| group.join(join, ticket, step)).await
}

/// Translates the metadata of a member that joins a group of the consumer protocol.
async fn resolve(cx: &Context, row: &ClassicRow) -> GroupResult<Resolved> {
    let metadata = row.protocols.first().map_or(&[][..], |it| &it.metadata);
    let contents = payload::subscribed_topics(metadata).zip(payload::owned_partitions(metadata));
    let (names, owned) = contents.ok_or(ResponseError::InconsistentGroupProtocol)?;
    if names.len().max(owned.len()) > TOPICS_MAX {
        return Err(ResponseError::GroupMaxSizeReached);
    }
    let mut names: Vec<_> = names.into_iter().map(str::to_owned).collect();
    names.sort();
    let known = look_up(cx, owned.iter().map(|it| it.0.to_owned()).collect()).await?;
    let by_id = owned.iter().filter_map(|(name, indexes)| Some((known[*name]?.0, indexes)));
    let owned = by_id.flat_map(|(id, indexes)| indexes.iter().map(move |index| (id, *index))).collect();
    let topics = resolve_readable(cx, &names).await?;
    let role = label(&cx.session.principal().to_string());
    Ok(Resolved { subscription: Subscription { names, role, ..Subscription::default() }, topics, owned })
}

/// Encodes the coordinator's assignment for a classic member. Deleted topics are left out.
async fn encode_assignment(cx: &Context, partitions: &Partitions) -> GroupResult<Bytes> {
    let mut topics = Vec::new();
    for (id, indexes) in by_topic(partitions) {
        match cx.shared.catalog.by_id(&cx.namespace, id).await.map_err(lookup_error) {
            Err(ResponseError::UnknownTopicOrPartition) => {}
            // SyncGroup has no error for a short outage.
            found => topics.push((found.map_err(|_| ResponseError::CoordinatorNotAvailable)?, indexes)),
        }
    }
    Ok(payload::assignment(
        &topics.iter().map(|(info, indexes)| (info.name.as_str(), indexes.clone())).collect(),
    ))
}

pub(crate) async fn sync(cx: &Context, request: SyncGroupRequest) -> SyncGroupResponse {
    match try_sync(cx, &request).await {
        Ok(reply) => SyncGroupResponse::default()
            .with_protocol_type(Some(reply.group.protocol_type.into()))
            .with_protocol_name(Some(reply.group.protocol.into()))
            .with_assignment(reply.assignment),
        Err(error) => SyncGroupResponse::default().with_error_code(error.code()),
    }
}

async fn try_sync(cx: &Context, request: &SyncGroupRequest) -> GroupResult<Reply> {
    let coordinator = coordinator(cx, &request.group_id).await?;
    let instance_id = request.group_instance_id.as_deref();
    let sync = SyncRequest {
        sender: Sender { id: &request.member_id, instance_id, epoch: request.generation_id },
        protocol_type: request.protocol_type.as_deref(),
        protocol: request.protocol_name.as_deref(),
        assignments: request
            .assignments
            .iter()
            .map(|it| (it.member_id.as_str(), &it.assignment[..]))
            .collect(),
    };
    let mut reply =
        coordinator.wait(&request.group_id, |group, ticket, step| group.sync(&sync, ticket, step)).await?;
    if let Some(partitions) = &reply.partitions {
        reply.assignment = encode_assignment(cx, partitions).await?;
    }
    Ok(reply)
}

pub(crate) async fn heartbeat(cx: &Context, request: HeartbeatRequest) -> HeartbeatResponse {
    let instance_id = request.group_instance_id.as_deref();
    let sender = Sender { id: &request.member_id, instance_id, epoch: request.generation_id };
    HeartbeatResponse::default().with_error_code(code(&try_heartbeat(cx, &request.group_id, sender).await))
}

async fn try_heartbeat(cx: &Context, name: &str, sender: Sender<'_>) -> GroupResult {
    let due = coordinator(cx, name).await?.run_now(name, |group, step| {
        let member =
            group.heartbeat(sender, step.now)?.filter(|it| step.now >= it.resolved_at + RESOLVE_INTERVAL);
        Ok(member.map(|it| {
            it.resolved_at = step.now;
            (it.settings.subscription.names.clone(), it.topics.clone())
        }))
    })?;
    // In a group of the consumer protocol, no leader watches for new topics and partitions.
    if let Some((names, topics)) = due
        && resolve_readable(cx, &names).await.is_ok_and(|now| now != *topics)
    {
        return Err(ResponseError::RebalanceInProgress);
    }
    Ok(())
}

pub(crate) async fn leave(cx: &Context, request: LeaveGroupRequest) -> LeaveGroupResponse {
    let members = match cx.version {
        ..3 => vec![MemberIdentity::default().with_member_id(request.member_id)],
        _ => request.members,
    };
    let response = LeaveGroupResponse::default();
    match try_leave(cx, &request.group_id, members).await {
        Ok(members) if cx.version >= 3 => response.with_members(members),
        Ok(members) => response.with_error_code(members.first().map_or(0, |it| it.error_code)),
        Err(error) => response.with_error_code(error.code()),
    }
}

async fn try_leave(
    cx: &Context,
    name: &str,
    members: Vec<MemberIdentity>,
) -> GroupResult<Vec<MemberResponse>> {
    let coordinator = coordinator(cx, name).await?;
    if members.len() > MEMBERS_MAX {
        return Err(ResponseError::InvalidRequest);
    }
    let left = coordinator.run(name, |group, step| {
        let leave = |member: MemberIdentity| {
            let result = group.leave(&member.member_id, member.group_instance_id.as_deref(), step);
            MemberResponse::default()
                .with_member_id(member.member_id)
                .with_group_instance_id(member.group_instance_id)
                .with_error_code(code(&result))
        };
        Ok(members.into_iter().map(leave).collect())
    });
    left.await
}
