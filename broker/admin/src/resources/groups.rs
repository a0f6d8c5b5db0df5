//! Kafka consumer groups and their lag. Any broker answers, by asking the coordinators.
//!
//! A group is as visible as a subscription's stats, and deleting it needs access to the subscription of its name.

use super::{namespace_path, topic_path};
use crate::api::{ApiError, groups_unavailable};
use crate::extract::{KnownNamespace, KnownTopic};
use crate::query::{Query, QueryKind};
use crate::request::{Request, typed};
use crate::response::{Json, NoContent, RestError, RestResult};
use crate::route::{DELETE, GET, POST, Route};
use crate::state::Rest;
use geminga_api::groups::{GroupDetails, GroupStatus, GroupSummary, ResetRequest, ResetResult};
use geminga_broker_auth::{NamespaceOperation, Permission, Resource, TopicOperation};
use geminga_broker_gateway::groups::{Deletion, GroupQuery, ResetPlan, ResetRefusal};
use geminga_common::error::Code;
use geminga_common::names::{NamespaceName, SubscriptionName, TopicName};

/// A broker that combines the answers of partitions turns this off, and asks the coordinators once.
pub(super) const WITH_GROUPS: Query =
    Query::new("groups", QueryKind::Flag { default: true }, "Also check the topic's consumer groups.");

pub(crate) fn routes() -> Vec<Route> {
    let read = Permission::Namespace(NamespaceOperation::GetTopics);
    let one = namespace_path("/groups/{subscription}");
    vec![
        Route::new(GET, namespace_path("/groups"), read, list)
            .doc("List the Kafka consumer groups of a namespace (Geminga extension)"),
        Route::new(GET, &one, read, describe)
            .doc("Get the members, offsets and lag of a Kafka consumer group (Geminga extension)"),
        Route::new(DELETE, &one, Permission::Namespace(NamespaceOperation::Unsubscribe), delete)
            .doc("Delete a Kafka consumer group that has no members (Geminga extension)"),
        Route::new(
            POST,
            format!("{one}/reset"),
            Permission::Namespace(NamespaceOperation::ClearBacklog),
            reset,
        )
        .body::<ResetRequest>()
        .not_idempotent()
        .doc(
            "Reset the offsets of a Kafka group that has no members, or count the effect (Geminga extension)",
        ),
        Route::new(GET, topic_path("/groups"), Permission::Topic(TopicOperation::GetStats), list_of_topic)
            .doc("List the Kafka consumer groups of a topic, with their lag in it (Geminga extension)"),
    ]
}

fn not_found(group: &SubscriptionName) -> RestError {
    RestError::not_found(format!("{}: Consumer group {group} does not exist", Code::NOT_FOUND))
}

async fn summaries(
    rest: &Rest,
    namespace: &NamespaceName,
    topic: Option<TopicName>,
) -> RestResult<Json<Vec<GroupSummary>>> {
    let groups =
        rest.backend.0.groups().query(namespace, GroupQuery { topic, ..GroupQuery::default() }).await;
    let summary = |group: GroupStatus| GroupSummary {
        lag: group.lag(),
        topics: group.partitions.iter().map(|it| it.topic.base_local().to_owned()).collect(),
        members: group.members.len(),
        name: group.name,
        group_type: group.group_type,
        state: group.state,
    };
    Ok(Json(groups.map_err(groups_unavailable)?.into_iter().map(summary).collect()))
}

async fn list(rest: &Rest, _: &Request, namespace: &KnownNamespace) -> RestResult<Json<Vec<GroupSummary>>> {
    summaries(rest, &namespace.name, None).await
}

async fn list_of_topic(
    rest: &Rest,
    _: &Request,
    KnownTopic(topic): &KnownTopic,
) -> RestResult<Json<Vec<GroupSummary>>> {
    summaries(rest, topic.namespace(), Some(topic.clone())).await
}

async fn describe(rest: &Rest, req: &Request, namespace: &KnownNamespace) -> RestResult<Json<GroupDetails>> {
    let name = req.subscription()?;
    let query = GroupQuery { group: Some(name.as_str().to_owned()), ..GroupQuery::default() };
    let mut found =
        rest.backend.0.groups().query(&namespace.name, query).await.map_err(groups_unavailable)?;
    let status = found.pop().ok_or_else(|| not_found(&name))?;
    Ok(Json(GroupDetails { lag: status.lag(), status }))
}

async fn delete(rest: &Rest, req: &Request, namespace: &KnownNamespace) -> RestResult {
    let name = req.subscription()?;
    match rest.backend.0.groups().delete(&namespace.name, name.as_str()).await.map_err(groups_unavailable)? {
        Deletion::Deleted => Ok(NoContent),
        Deletion::NotFound => Err(not_found(&name)),
        Deletion::HasMembers => Err(RestError::precondition(format!(
            "Consumer group {name} has members. Stop its consumers first"
        ))),
    }
}

async fn reset(rest: &Rest, req: &Request, namespace: &KnownNamespace) -> RestResult<Json<ResetResult>> {
    let name = req.subscription()?;
    let ResetRequest { to, topic, dry_run } = typed(req.json_required()?)?;
    let groups = rest.backend.0.groups();
    let namespace = &namespace.name;
    let only = topic.as_deref().map(TopicName::parse).transpose()?;
    if let Some(other) = only.as_ref().filter(|it| it.namespace() != namespace) {
        return Err(RestError::invalid(format_args!("{other} is not in the group's namespace {namespace}")));
    }
    let precondition =
        |text| RestError::precondition(format!("{}: group {name} {text}", Code::PRECONDITION_FAILED));
    let refused = |refusal| match refusal {
        ResetRefusal::NotFound => not_found(&name),
        ResetRefusal::UnknownTopic(topic) => RestError::not_found(format!(
            "{}: {topic} does not exist, or Kafka clients cannot read it",
            Code::TOPIC_NOT_FOUND
        )),
        ResetRefusal::HasMembers => precondition("has members. Stop its consumers first"),
        ResetRefusal::Full => precondition("has a full coordinator. Delete unused groups first"),
    };
    let plan = groups.plan_reset(namespace, name.as_str(), only, to).await.map_err(groups_unavailable)?;
    let ResetPlan { members, changes } = plan.map_err(refused)?;
    if changes.is_empty() {
        return Err(precondition("has no offset to move. Name a topic, and a position other than a shift"));
    }
    for change in &changes {
        let resource = Resource::Subscription(change.topic.clone(), name.clone());
        let allowed = rest.session.check(Permission::Topic(TopicOperation::ResetCursor), &resource);
        allowed.map_err(|refusal| ApiError::Forbidden(refusal.to_string()))?;
    }
    if !dry_run {
        groups
            .reset(namespace, name.as_str(), changes.clone())
            .await
            .map_err(groups_unavailable)?
            .map_err(refused)?;
    }
    let skipped = changes.iter().map(|it| it.skipped).sum();
    let repeated = changes.iter().map(|it| it.repeated).sum();
    Ok(Json(ResetResult { dry_run, members, skipped, repeated, partitions: changes }))
}

/// The warning in the stats of a topic that has consumer groups and no retention.
pub(super) async fn retention_warning(rest: &Rest, req: &Request, topic: &TopicName) -> Option<String> {
    let is_at_risk = req.flag(WITH_GROUPS) && rest.backend.0.groups().is_read_without_retention(topic).await;
    is_at_risk.then(|| "consumer groups can miss messages, because the topic has no retention".to_owned())
}
