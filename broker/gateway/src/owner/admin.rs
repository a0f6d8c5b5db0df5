//! Administrative requests for one partition.

use super::access;
use crate::entry::decode;
use crate::error::{GatewayError, Result};
use crate::link::{AdminCall, Command, Open, Outlet, Request, Response};
use crate::session::Session;
use crate::types::{SubscriptionStats, TopicStats};
use geminga_broker_rules::TopicError;
use geminga_broker_topic::properties::{is_paused, set_paused};
use geminga_broker_topic::{AdminRequest, TopicHandle, UNCLAIMED_SUBSCRIPTION};
use geminga_common::ids::Position;
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::mailbox::Inbox;

/// Counting more delayed entries than this again is not worth the reads.
const RECOUNT_MAX: u64 = 100_000;

/// Answers the link's only request. After a temporary error, the handle repeats it.
pub(super) async fn serve(
    session: &Session,
    open: &Open,
    topic: &TopicHandle,
    background: &LowPriorityPool,
    inbox: Inbox<Option<Command>>,
    outlet: &Outlet,
) -> Result<()> {
    let mut commands = Vec::new();
    inbox.take(&mut commands).await;
    for (id, request) in commands.into_iter().flatten() {
        access::check_admin(session, open, &request)?;
        let response = match request {
            Request::Admin(call) => answer(topic, background, call).await?,
            _ => Response::Done,
        };
        outlet.answer(id, Ok(response));
    }
    Ok(())
}

async fn answer(topic: &TopicHandle, background: &LowPriorityPool, call: AdminCall) -> Result<Response> {
    match call {
        AdminCall::Stats => return stats(topic).await.map(Response::Stats),
        AdminCall::Properties(name) => {
            return Ok(Response::Properties(topic.subscription(name).status().await?.properties));
        }
        AdminCall::CancelDelayed(position, property) => {
            return cancel_delayed(topic, background, position, &property).await.map(Response::Cancelled);
        }
        AdminCall::Create(name, start) => topic.subscription(name).create(start, false).await?,
        AdminCall::Delete(name) => {
            topic.admin(|reply| AdminRequest::DeleteSubscription(name, true, reply)).await?
        }
        AdminCall::Empty(name) => topic.admin(|reply| AdminRequest::Skip(name, None, reply)).await?,
        AdminCall::SetPaused(name, paused) => {
            let mut properties = topic.subscription(name.clone()).status().await?.properties;
            set_paused(&mut properties, paused);
            topic.admin(|reply| AdminRequest::SetSubscriptionProperties(name, properties, reply)).await?;
        }
    }
    Ok(Response::Done)
}

async fn cancel_delayed(
    topic: &TopicHandle,
    background: &LowPriorityPool,
    position: Position,
    property: &(String, String),
) -> Result<bool> {
    let Some(read) = topic.admin(|reply| AdminRequest::Entry(position, reply)).await? else {
        return Ok(false);
    };
    let decoded = background.run(async move { decode(&read.entry.payload) });
    let due_ms = match decoded.await.map_err(|_| GatewayError::not_ready())? {
        Ok(messages) if messages.iter().all(|it| it.properties.contains(property)) => {
            messages.first().and_then(|it| it.deliver_at_ms).unwrap_or(0)
        }
        Ok(_) | Err(GatewayError::Unreadable(_)) => return Ok(false),
        Err(error) => return Err(error),
    };
    if !topic.hide_delayed(position, due_ms).await? {
        return Ok(false);
    }
    // Otherwise the entry would count in the backlogs until it is due.
    for sub in topic.admin(AdminRequest::Snapshot).await?.user_subscriptions() {
        match topic.admin(|reply| AdminRequest::CancelDelayed(sub.name.clone(), position, reply)).await {
            Ok(_) | Err(TopicError::SubscriptionNotFound(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(true)
}

async fn stats(topic: &TopicHandle) -> Result<TopicStats> {
    let snapshot = topic.admin(AdminRequest::Snapshot).await?;
    let messages = snapshot.publishing.messages_in;
    let bytes = snapshot.publishing.bytes_in;
    let mut stats = TopicStats { messages, bytes, ..TopicStats::default() };
    for sub in snapshot.user_subscriptions() {
        let subscription = topic.subscription(sub.name.clone());
        let of_queue = match subscription.count().await {
            Err(TopicError::SubscriptionNotFound(_)) => continue,
            counted => counted?,
        };
        let mut delayed = sub.delayed;
        // A dispatcher counts the stored part of the delay index, and only those other entries that it has read.
        if of_queue.ready > delayed && (sub.consumers.is_empty() || delayed < RECOUNT_MAX) {
            delayed = delayed.max(subscription.count_delayed().await?);
        }
        // The queue counts these as deferred.
        delayed -= sub.delayed_in_queue;
        let counts = SubscriptionStats {
            depth: of_queue.ready.saturating_sub(delayed),
            in_flight: of_queue.held,
            deferred: of_queue.deferred + delayed,
            messages: sub.messages_out,
            released: of_queue.released,
            expired: of_queue.timed_out,
            receivers: of_queue.consumers,
            paused: is_paused(&sub.properties),
            per_minute: (60.0 * sub.rates[0]) as u64,
        };
        if sub.name == *UNCLAIMED_SUBSCRIPTION {
            stats.unclaimed = counts.depth + counts.deferred;
        } else {
            stats.subscriptions.insert(sub.name.to_string(), counts);
        }
    }
    Ok(stats)
}
