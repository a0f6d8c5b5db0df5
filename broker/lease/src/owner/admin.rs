//! Administrative requests for one partition.

use super::feed::decode_in;
use super::input::{Input, Running};
use crate::error::{LeaseError, Result};
use crate::link::{AdminCall, Command, Outlet, Request, Response};
use crate::types::{SubscriptionStats, TopicStats, is_paused, set_paused};
use geminga_broker_core::TopicError;
use geminga_broker_core::mailbox::Inbox;
use geminga_broker_core::topic::snapshot::SubscriptionSnapshot;
use geminga_broker_core::topic::{AdminRequest, LeasedTopic, UNCLAIMED_SUBSCRIPTION};
use geminga_common::ids::Position;
use geminga_common::low_priority::LowPriorityPool;
use tokio::sync::oneshot;

/// Answers the link's only request. After a temporary error, the handle repeats it.
pub(super) async fn serve(
    topic: &LeasedTopic,
    running: &Running,
    background: &LowPriorityPool,
    inbox: Inbox<Option<Command>>,
    outlet: &Outlet,
) -> Result<()> {
    let mut commands = Vec::new();
    inbox.take(&mut commands).await;
    for (id, request) in commands.into_iter().flatten() {
        let response = match request {
            Request::Admin(call) => answer(topic, running, background, call).await?,
            _ => Response::Done,
        };
        outlet.answer(id, Ok(response));
    }
    Ok(())
}

async fn answer(
    topic: &LeasedTopic,
    running: &Running,
    background: &LowPriorityPool,
    call: AdminCall,
) -> Result<Response> {
    match call {
        AdminCall::Stats => return stats(topic, running).await.map(Response::Stats),
        AdminCall::Properties(name) => return Ok(Response::Properties(topic.status(name).await?.1)),
        AdminCall::CancelDelayed(position, property) => {
            return cancel_delayed(topic, background, position, &property).await.map(Response::Cancelled);
        }
        AdminCall::Create(name, start) => topic.create(name, start, false).await?,
        AdminCall::Delete(name) => {
            topic.0.admin(|reply| AdminRequest::DeleteSubscription(name, true, reply)).await?
        }
        AdminCall::Empty(name) => topic.0.admin(|reply| AdminRequest::Skip(name, None, reply)).await?,
        AdminCall::SetPaused(name, paused) => {
            let (_, mut properties) = topic.status(name.clone()).await?;
            set_paused(&mut properties, paused);
            topic.0.admin(|reply| AdminRequest::SetSubscriptionProperties(name, properties, reply)).await?;
        }
    }
    Ok(Response::Done)
}

async fn cancel_delayed(
    topic: &LeasedTopic,
    background: &LowPriorityPool,
    position: Position,
    property: &(String, String),
) -> Result<bool> {
    let Some(read) = topic.0.admin(|reply| AdminRequest::Entry(position, reply)).await? else {
        return Ok(false);
    };
    let due_ms = match decode_in(background, &read.entry.payload).await {
        Ok(messages) if messages.iter().all(|it| it.properties.contains(property)) => {
            messages.first().and_then(|it| it.deliver_at_ms).unwrap_or(0)
        }
        Ok(_) | Err(LeaseError::Unreadable(_)) => return Ok(false),
        Err(error) => return Err(error),
    };
    if !topic.hide_delayed(position, due_ms).await? {
        return Ok(false);
    }
    // Otherwise the entry would count in the backlogs until it is due.
    for sub in topic.0.admin(AdminRequest::Snapshot).await?.user_subscriptions() {
        match topic.0.admin(|reply| AdminRequest::CancelDelayed(sub.name.clone(), position, reply)).await {
            Ok(_) | Err(TopicError::SubscriptionNotFound(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(true)
}

async fn stats(topic: &LeasedTopic, running: &Running) -> Result<TopicStats> {
    let mut held = std::collections::HashMap::new();
    // The tasks answer first, so that the second snapshot includes their acknowledgements.
    for sub in topic.0.admin(AdminRequest::Snapshot).await?.subscriptions {
        let Some(task) = running.lock().get(&(topic.0.name().clone(), sub.name.clone())).cloned() else {
            continue;
        };
        let (reply, counts) = oneshot::channel();
        task.put(Input::Stats(reply));
        held.insert(sub.name, counts.await.unwrap_or_default());
    }
    let snapshot = topic.0.admin(AdminRequest::Snapshot).await?;
    let (messages, bytes) = (snapshot.publishing.messages_in, snapshot.publishing.bytes_in);
    let mut stats = TopicStats { messages, bytes, ..TopicStats::default() };
    for sub in snapshot.user_subscriptions() {
        let counts = complete(topic, sub, held.remove(&sub.name).unwrap_or_default()).await?;
        if sub.name == *UNCLAIMED_SUBSCRIPTION {
            stats.unclaimed = counts.depth + counts.deferred;
        } else {
            stats.subscriptions.insert(sub.name.to_string(), counts);
        }
    }
    Ok(stats)
}

/// Adds the part of the backlog that the subscription's task does not hold.
async fn complete(
    topic: &LeasedTopic,
    sub: &SubscriptionSnapshot,
    (held, held_entries): (SubscriptionStats, u64),
) -> Result<SubscriptionStats> {
    let entries = sub.backlog.saturating_sub(held_entries + sub.delayed);
    let batched = if entries > 0 { topic.batched_ahead(sub.name.clone()).await? } else { 0 };
    Ok(SubscriptionStats {
        depth: held.depth + entries + batched,
        deferred: held.deferred + sub.delayed,
        messages: sub.messages_out,
        paused: is_paused(&sub.properties),
        ..held
    })
}
