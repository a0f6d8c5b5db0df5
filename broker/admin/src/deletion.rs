//! Deletes topics, namespaces and subscriptions that span several owners: it asks all of them before it changes anything.

use crate::api::{ApiError, StatsOptions, groups_unavailable};
use crate::fan_out::{FanOut, each};
use crate::response::{RestError, RestResult, Retry};
use crate::state::Rest;
use geminga_api::groups::{GroupPartition, GroupStatus};
use geminga_broker_catalog::{Deleted, DeletionScope, Deletions, DomainMode, NamespaceError};
use geminga_broker_gateway::groups::GroupQuery;
use geminga_common::error::Code;
use geminga_common::names::{NamespaceName, SubscriptionName, TopicName};

/// Deletes everything in the scope. If an owner refuses or cannot be asked, nothing changes.
pub(crate) async fn delete_all(rest: &Rest, scope: DeletionScope<'_>, force: bool) -> RestResult<()> {
    let deletions = Deletions(&rest.namespaces);
    let decided = if force {
        check(rest, scope, true).await?;
        deletions.decide(scope).await?
    } else {
        deletions.decide_after(scope, Box::pin(check(rest, scope, false))).await?
    };
    for name in &decided {
        complete(rest, name).await.map_err(|error| {
            let code = Code::SERVICE_NOT_READY;
            let text = format!(
                "{code}: the deletion has begun, and the brokers will complete it by themselves. It is delayed by: {}",
                error.reason
            );
            RestError::unavailable(Retry::Never, text)
        })?;
    }
    Ok(())
}

async fn check(rest: &Rest, scope: DeletionScope<'_>, force: bool) -> RestResult<()> {
    let deletions = Deletions(&rest.namespaces);
    let names = match scope {
        DeletionScope::Tenant(tenant) => {
            rest.namespaces.load_namespaces_of(tenant).await?.into_iter().map(Deleted::Namespace).collect()
        }
        DeletionScope::Namespace(name) => vec![Deleted::Namespace(name.clone())],
        DeletionScope::Partitioned(name) => vec![Deleted::Topic(name.clone())],
    };
    for name in names.iter().filter(|name| !deletions.may_be_decided(name)) {
        let (namespace, only, topics) = match name {
            Deleted::Namespace(name) => (name, None, rest.namespaces.topics(name, DomainMode::All).await?),
            Deleted::Topic(name) => {
                rest.namespaces.catch_up(name).await;
                let count = rest.namespaces.partitioned(name).map_or(0, |record| record.partitions);
                (name.namespace(), Some(name), (0..count).map(|index| name.partition(index)).collect())
            }
        };
        if !force {
            refuse_group_members(rest, namespace, only).await?;
        }
        each(topics, |topic| async move {
            match FanOut::new(rest).check_deletion(&topic, force).await {
                Err(ApiError::Busy(reason) | ApiError::Precondition(reason)) => {
                    Err(RestError::precondition(format!("{reason} ({topic})")))
                }
                checked => Ok(checked?),
            }
        })
        .await?;
    }
    Ok(())
}

/// The members of a Kafka group are clients of its topics, although only their coordinator knows them.
pub(crate) async fn refuse_group_members(
    rest: &Rest,
    namespace: &NamespaceName,
    only: Option<&TopicName>,
) -> RestResult<()> {
    if only.is_some_and(|topic| !topic.is_persistent()) {
        return Ok(());
    }
    let query = GroupQuery { topic: only.cloned(), ..GroupQuery::default() };
    let groups = rest.backend.0.groups().query(namespace, query).await;
    // During a rebalance, the partitions that a group reads may have no member.
    let is_read = |group: &GroupStatus, partition: &GroupPartition| {
        partition.member.is_some() || (group.state.is_rebalancing() && !group.members.is_empty())
    };
    for group in groups.map_err(groups_unavailable)? {
        if let Some(partition) = group.partitions.iter().find(|partition| is_read(&group, partition)) {
            return Err(RestError::precondition(format!(
                "Topic has active producers/subscriptions: members of the Kafka group {} read {}",
                group.name, partition.topic
            )));
        }
    }
    Ok(())
}

async fn complete(rest: &Rest, name: &Deleted) -> RestResult<()> {
    let deletions = Deletions(&rest.namespaces);
    let Some(remaining) = deletions.remaining(name).await? else { return Ok(()) };
    let topics = remaining.topics.clone();
    each(topics, |topic| async move { Ok(FanOut::new(rest).complete_deletion(&topic).await?) }).await?;
    match deletions.finish(remaining).await {
        // Another broker has completed it, and the name is in use again.
        Err(NamespaceError::Conflict) if deletions.remaining(name).await?.is_none() => Ok(()),
        finished => Ok(finished?),
    }
}

/// Deletes a subscription from those of `topics` that have it, and returns whether there was one. Without `force`, a
/// consumer on any of them refuses the deletion on all.
pub(crate) async fn delete_subscription(
    rest: &Rest,
    topics: Vec<TopicName>,
    name: &SubscriptionName,
    force: bool,
) -> RestResult<bool> {
    let owners = FanOut::new(rest);
    let checked = each(topics, |topic| async move {
        let options = StatsOptions { exclude_publishers: true, ..StatsOptions::default() };
        let stats = match owners.topic_stats(&topic, options).await {
            Err(ApiError::TopicNotFound(_)) => return Ok(None),
            stats => stats?,
        };
        match stats.subscriptions.get(name.as_str()) {
            Some(subscription) if !force && !subscription.consumers.is_empty() => {
                Err(RestError::precondition(format!("Subscription has active connected consumers ({topic})")))
            }
            // A consumer that has come since the check must not stop the deletion half way.
            listed => Ok(Some((topic, force || listed.is_some()))),
        }
    });
    let checked: Vec<_> = checked.await?.into_iter().flatten().collect();
    let deleted = each(checked, |(topic, force)| async move {
        match owners.delete_subscription(&topic, name, force).await {
            Err(ApiError::TopicNotFound(_) | ApiError::SubscriptionNotFound { .. }) => Ok(false),
            deleted => Ok(deleted.map(|()| true)?),
        }
    });
    Ok(deleted.await?.contains(&true))
}
