//! ListGroups, DescribeGroups, ConsumerGroupDescribe and DeleteGroups.

use super::access::{code, coordinator_for, lookup_error, text};
use crate::acl_operations;
use crate::catalog::topic_name;
use crate::context::Context;
use crate::groups::state::assignor::{Partitions, by_topic};
use crate::groups::state::classic::Classic;
use crate::groups::state::consumer::Consumer;
use crate::groups::state::group::Membership;
use crate::groups::state::step::GroupResult;
use geminga_api::acls::Operation;
use geminga_api::groups::GroupState;
use geminga_broker_auth::{Permission, TopicOperation};
use geminga_broker_gateway::groups::{Deletion, Detail, GroupQuery};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::consumer_group_describe_response::{
    Assignment, DescribedGroup as ConsumerGroup, Member, TopicPartitions,
};
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, DeleteGroupsRequest, DeleteGroupsResponse,
    DescribeGroupsRequest, DescribeGroupsResponse, GroupId, ListGroupsRequest, ListGroupsResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::HashSet;

/// Removes repeated ids, with which a small request could ask for a huge response.
pub(super) fn distinct(mut ids: Vec<GroupId>) -> Vec<GroupId> {
    let mut seen = HashSet::new();
    ids.retain(|id| seen.insert(id.0.clone()));
    ids
}

/// Lists the groups of this broker. Clients ask every broker.
pub(crate) async fn list(cx: &Context, request: ListGroupsRequest) -> ListGroupsResponse {
    let query = GroupQuery { detail: Detail::State, ..GroupQuery::default() };
    let shards = cx.shared.groups.query_local(&cx.namespace, &query).await;
    let Ok(shards) = shards.into_iter().collect::<GroupResult<Vec<_>>>() else {
        return ListGroupsResponse::default()
            .with_error_code(ResponseError::CoordinatorLoadInProgress.code());
    };
    let [states, types] = [request.states_filter, request.types_filter]
        .map(|filter| filter.iter().map(|it| it.trim().to_ascii_lowercase()).collect::<HashSet<_>>());
    let passes = |filter: &HashSet<String>, value: &str| {
        filter.is_empty() || filter.contains(&value.to_ascii_lowercase())
    };
    let sees_all = cx.session.allows(Permission::Acl(Operation::Describe), &cx.namespace_resource());
    let groups = shards
        .into_iter()
        .flatten()
        .filter(|it| {
            passes(&states, it.state.name())
                && passes(&types, &it.group_type)
                && (sees_all || cx.allows_group(&it.name))
        })
        .map(|it| {
            ListedGroup::default()
                .with_group_id(GroupId(it.name.into()))
                .with_protocol_type(it.protocol_type.into())
                .with_group_state(it.state.name().into())
                .with_group_type(it.group_type.into())
        });
    ListGroupsResponse::default().with_groups(groups.collect())
}

/// Reads a group. `read` returns `None` for a group of the other protocol, which counts as not found.
async fn read<T>(cx: &Context, name: &str, read: fn(&Membership) -> Option<T>) -> GroupResult<T> {
    let coordinator = coordinator_for(cx, Operation::Describe, name).await?;
    let found =
        coordinator.run(name, |group, _| Ok(read(&group.membership).filter(|_| group.exists()))).await?;
    found.ok_or(ResponseError::GroupIdNotFound)
}

pub(super) fn not_found(id: &str, kind: &str) -> Option<StrBytes> {
    Some(format!("Group {id} not found among the {kind} groups.").into())
}

pub(crate) async fn describe(cx: &Context, request: DescribeGroupsRequest) -> DescribeGroupsResponse {
    let mut groups = Vec::new();
    for id in distinct(request.groups) {
        let found = read(cx, &id, |membership| match membership {
            Membership::Classic(classic) => Some(classic_group(classic)),
            Membership::Consumer(_) => None,
        });
        let dead = DescribedGroup::default().with_group_state("Dead".into());
        let mut group = match found.await {
            Ok(group) => group,
            Err(ResponseError::GroupIdNotFound) if cx.version < 6 => dead,
            Err(error @ ResponseError::GroupIdNotFound) => {
                dead.with_error_code(error.code()).with_error_message(not_found(&id, "classic"))
            }
            Err(error) => DescribedGroup::default().with_error_code(error.code()),
        };
        if request.include_authorized_operations && group.error_code == 0 {
            group.authorized_operations = acl_operations::on_group(cx, &id);
        }
        groups.push(group.with_group_id(id));
    }
    DescribeGroupsResponse::default().with_groups(groups)
}

/// The strategy, metadata and assignments are shown only while the group is stable.
fn classic_group(classic: &Classic) -> DescribedGroup {
    let is_stable = classic.state() == GroupState::Stable;
    let members = classic.members.values().map(|member| {
        let identity = &member.row.identity;
        let mut described = DescribedGroupMember::default()
            .with_member_id(text(&identity.id))
            .with_group_instance_id(identity.instance_id.as_deref().map(text))
            .with_client_id(text(&identity.client_id))
            .with_client_host(format!("/{}", identity.host).into());
        if is_stable {
            described.member_metadata = member.metadata(&classic.row.protocol).cloned().unwrap_or_default();
            described.member_assignment = member.row.assignment.clone();
        }
        described
    });
    DescribedGroup::default()
        .with_group_state(classic.state().name().into())
        .with_protocol_type(text(&classic.row.protocol_type))
        .with_protocol_data(text(if is_stable { &classic.row.protocol } else { "" }))
        .with_members(members.collect())
}

pub(crate) async fn consumer_describe(
    cx: &Context,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let mut groups = Vec::new();
    for id in distinct(request.group_ids) {
        let group = match describe_consumer_group::<false>(cx, &id).await {
            Ok(group) if request.include_authorized_operations => {
                group.with_authorized_operations(acl_operations::on_group(cx, &id))
            }
            Ok(group) => group,
            Err(error) => ConsumerGroup::default().with_error_code(error.code()).with_error_message(
                not_found(&id, "consumer").filter(|_| error == ResponseError::GroupIdNotFound),
            ),
        };
        groups.push(group.with_group_id(id));
    }
    ConsumerGroupDescribeResponse::default().with_groups(groups)
}

pub(super) async fn describe_consumer_group<const IS_SHARE: bool>(
    cx: &Context,
    name: &str,
) -> GroupResult<ConsumerGroup> {
    let found = read(cx, name, |membership| match membership {
        Membership::Consumer(consumer) if consumer.row.is_share == IS_SHARE => Some(consumer_group(consumer)),
        _ => None,
    });
    let mut group = found.await?;
    for member in &mut group.members {
        add_topic_names(cx, &mut member.assignment).await?;
        add_topic_names(cx, &mut member.target_assignment).await?;
    }
    Ok(group)
}

/// Deleted topics are left out. A topic that the client may not see is an error.
async fn add_topic_names(cx: &Context, assignment: &mut Assignment) -> GroupResult {
    for topic in std::mem::take(&mut assignment.topic_partitions) {
        match cx.topic_by_id(topic.topic_id).await.map_err(lookup_error) {
            Err(ResponseError::UnknownTopicOrPartition) => {}
            found => assignment.topic_partitions.push(topic.with_topic_name(TopicName(found?.name.clone()))),
        }
    }
    Ok(())
}

fn consumer_group(consumer: &Consumer) -> ConsumerGroup {
    let assignment = |partitions: &Partitions| {
        let topic = |(id, indexes)| TopicPartitions::default().with_topic_id(id).with_partitions(indexes);
        Assignment::default().with_topic_partitions(by_topic(partitions).into_iter().map(topic).collect())
    };
    let members = consumer.members.values().map(|member| {
        let identity = &member.identity;
        let subscription = &member.settings.subscription;
        Member::default()
            .with_member_id(text(&identity.id))
            .with_instance_id(identity.instance_id.as_deref().map(text))
            .with_rack_id(member.settings.rack.as_deref().map(text))
            .with_member_epoch(member.epochs.current)
            .with_client_id(text(&identity.client_id))
            .with_client_host(format!("/{}", identity.host).into())
            .with_subscribed_topic_names(subscription.names.iter().map(|it| TopicName(text(it))).collect())
            .with_subscribed_topic_regex(Some(text(&subscription.regex)).filter(|it| !it.is_empty()))
            .with_assignment(assignment(&member.assigned))
            .with_target_assignment(assignment(&member.target))
            .with_member_type(member.classic.is_none().into())
    });
    ConsumerGroup::default()
        .with_group_state(consumer.state().name().into())
        .with_group_epoch(consumer.row.epoch)
        .with_assignment_epoch(consumer.row.epoch)
        .with_assignor_name(consumer.assignor().name().into())
        .with_members(members.collect())
}

pub(crate) async fn delete(cx: &Context, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    let mut results = Vec::new();
    for id in distinct(request.groups_names) {
        let result = delete_group(cx, &id).await;
        results.push(DeletableGroupResult::default().with_group_id(id).with_error_code(code(&result)));
    }
    DeleteGroupsResponse::default().with_results(results)
}

async fn delete_group(cx: &Context, name: &str) -> GroupResult {
    let coordinator = coordinator_for(cx, Operation::Delete, name).await?;
    // Without an ACL for the deletion, the client must be allowed to consume all topics that have offsets.
    let checks_topics =
        !cx.session.allows(Permission::ExplicitAcl(Operation::Delete), &cx.group_resource(name));
    let deletion = coordinator.delete(name, |group| {
        let offsets = group.offsets.pending.values().chain([&group.offsets.committed]);
        let mut seen = HashSet::new();
        for topic in offsets
            .flatten()
            .map(|((topic, _), _)| topic)
            .chain(&group.shared_topics)
            .filter(|it| checks_topics && seen.insert(*it))
        {
            cx.check_topic(TopicOperation::Consume, &topic_name(&cx.namespace, topic)?)
                .map_err(|_| ResponseError::GroupAuthorizationFailed)?;
        }
        Ok(())
    });
    match deletion.await? {
        Deletion::Deleted => Ok(()),
        Deletion::NotFound => Err(ResponseError::GroupIdNotFound),
        Deletion::HasMembers => Err(ResponseError::NonEmptyGroup),
    }
}
