//! Stores the messages that arrive from the AMQP exchange `amq.topic`.

use super::registry::MessageLogs;
use super::types::LogError;
use crate::message::Message;
use crate::names::{is_broker_only, is_valid_name, is_valid_text};
use bytestring::ByteString;
use futures::future::BoxFuture;
use geminga_broker_gateway::bridge::{Bridged, Inlet, Queued};
use geminga_broker_rules::TopicError;
use geminga_common::names::NamespaceName;

/// `None` if its name is no topic name, so that no filter could match it.
fn from_bridged(it: Bridged, time_ms: u64) -> Option<Message> {
    let headers = it.headers.into_iter().filter(|(name, value)| is_valid_text(name) && is_valid_text(value));
    Some(Message {
        topic: Some(it.name).filter(|name| is_valid_name(name) && !is_broker_only(name))?.into(),
        payload: it.payload,
        qos: 1,
        time_ms,
        expiry_secs: it.ttl_ms.map(|ms| ms.div_ceil(1000).clamp(1, u32::MAX.into()) as u32),
        content_type: it.content_type.filter(|it| is_valid_text(it)).map(ByteString::from),
        response_topic: it.reply_to.filter(|it| is_valid_name(it)).map(ByteString::from),
        correlation_data: it.correlation.filter(|it| it.len() <= u16::MAX.into()),
        user_properties: headers.map(|(name, value)| (name.into(), value.into())).collect(),
        ..Message::default()
    })
}

impl Inlet for MessageLogs {
    /// A namespace without a log has no subscribers.
    fn publish<'a>(&'a self, namespace: &'a NamespaceName, message: Bridged) -> BoxFuture<'a, Queued> {
        Box::pin(async move {
            let arrival = message.arrival;
            let receipt =
                match (self.existing(namespace).await, from_bridged(message, self.core.clock().wall_ms())) {
                    (Ok(Some(log)), Some(message)) => Some(log.append_bridged(&message, arrival).await),
                    _ => None,
                };
            Queued(Box::pin(async {
                let Some(receipt) = receipt else { return Ok(()) };
                match receipt.await {
                    Ok(()) | Err(LogError::Deleted) => Ok(()),
                    Err(LogError::Unavailable) => Err(TopicError::NotReady),
                    Err(error) => Err(TopicError::NotAllowed(error.to_string())),
                }
            }))
        })
    }
}
