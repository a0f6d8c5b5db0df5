//! Lists and deletes retained messages for the admin API.

use super::handle::Log;
use super::registry::MessageLogs;
use super::routing::Routing;
use super::types::{LogError, Stored};
use crate::message::Message;
use crate::names::{is_valid_filter, is_valid_name, literal_prefix};
use futures::future::{BoxFuture, try_join_all};
use geminga_api::inventory::{Preview, RetainedMessage};
use geminga_broker_auth::mqtt_filter::matches;
use geminga_broker_gateway::Core;
use geminga_broker_gateway::inventory::{Page, Source};
use geminga_broker_rules::TopicError;
use geminga_broker_rules::quota::Arrival;
use geminga_common::error::Code;
use geminga_common::names::NamespaceName;
use std::sync::Arc;
use std::time::Duration;

/// A log retries until it is deleted.
const TIMEOUT: Duration = Duration::from_secs(20);

type Answer<'a, T> = BoxFuture<'a, Result<T, TopicError>>;

fn answer<'a, T: 'a>(
    core: &Core,
    request: impl Future<Output = Result<T, LogError>> + Send + 'a,
) -> Answer<'a, T> {
    let request = core.storage_timer().timeout(TIMEOUT, request);
    Box::pin(async {
        request.await.map_err(|_| TopicError::NotReady)?.map_err(|error| match error {
            LogError::Deleted | LogError::Unavailable => TopicError::NotReady,
            refusal => TopicError::Precondition(format!("{}: {refusal}", Code::PRECONDITION_FAILED)),
        })
    })
}

fn describe(stored: &Arc<Stored>) -> RetainedMessage {
    let message = &stored.message;
    let properties =
        message.user_properties.iter().map(|(name, value)| (name.to_string(), value.to_string()));
    let content_type = message.content_type.iter().map(|it| ("content-type".to_owned(), it.to_string()));
    RetainedMessage {
        name: message.topic.to_string(),
        qos: message.qos,
        publish_time: message.time_ms,
        expiry_time: message.expires_ms(),
        client_id: message.client_id.to_string(),
        properties: properties.chain(content_type).collect(),
        preview: Preview::of(&message.payload),
    }
}

async fn find(log: &Log, name: &str) -> Result<Option<Arc<Stored>>, LogError> {
    if !is_valid_name(name) {
        return Ok(None);
    }
    let routing = log.routing().await?;
    Ok(log.retained(&routing, routing.partition_of(name), name, None).await?.messages.pop())
}

/// The first matches of a partition after `page.from`.
async fn following(
    log: &Log,
    routing: &Routing,
    partition: u32,
    filter: &str,
    page: &Page,
) -> Result<Vec<RetainedMessage>, LogError> {
    // A partition stops at the first name that lacks the filter's prefix.
    let mut after = Some(page.from.clone()).filter(|from| **from >= *literal_prefix(filter));
    let mut found = Vec::new();
    loop {
        let part = log.retained(routing, partition, filter, after.as_deref()).await?;
        found.extend(part.messages.iter().take(page.limit - found.len()).map(describe));
        after = part.resume.map(|name| name.to_string());
        if after.is_none() || found.len() >= page.limit {
            return Ok(found);
        }
    }
}

impl Source<RetainedMessage> for MessageLogs {
    fn list<'a>(&'a self, namespace: &'a NamespaceName, page: Page) -> Answer<'a, Vec<RetainedMessage>> {
        answer(&self.core, async move {
            let filter = page.filter.as_deref().unwrap_or("#");
            if !is_valid_filter(filter) {
                return Err(LogError::Refused(format!(
                    "{filter:?} is not a topic filter like sensors/+/state or a/#"
                )));
            }
            let Some(log) = self.existing(namespace).await? else { return Ok(Vec::new()) };
            let routing = log.routing().await?;
            let parts =
                (0..routing.active).map(|partition| following(&log, &routing, partition, filter, &page));
            let parts = try_join_all(parts).await?;
            let first = find(&log, &page.from).await?.filter(|_| matches(filter, &page.from));
            let mut all: Vec<_> = first.iter().map(describe).chain(parts.into_iter().flatten()).collect();
            all.sort_by(|a, b| a.name.cmp(&b.name));
            all.truncate(page.limit);
            Ok(all)
        })
    }

    /// Publishes an empty retained message, as a client would. Current subscribers receive it.
    fn delete<'a>(&'a self, namespace: &'a NamespaceName, name: &'a str) -> Answer<'a, bool> {
        answer(&self.core, async move {
            let Some(log) = self.existing(namespace).await? else { return Ok(false) };
            let Some(stored) = find(&log, name).await? else { return Ok(false) };
            let Message { topic, is_system, .. } = stored.message.clone();
            let time_ms = self.core.clock().wall_ms();
            let empty = Message { topic, qos: 1, retain: true, time_ms, is_system, ..Message::default() };
            log.append_bridged(&empty, Arrival::Moved).await.await.map(|()| true)
        })
    }
}
