//! Converts the messages that pass between the exchange `amq.topic` and MQTT, as RabbitMQ does.

use crate::entry::Message;
use crate::queue::{PendingConfirm, QueueError};
use crate::topology::BRIDGE;
use crate::wire::{Properties, Property, Value};
use bytes::Bytes;
use geminga_bookie_client::entry::Kind;
use geminga_broker_gateway::Core;
use geminga_broker_gateway::bridge::Bridged;
use geminga_broker_rules::TopicError;
use geminga_broker_rules::quota::Arrival;
use geminga_common::names::NamespaceName;

const REPLY_TOPIC: &str = "x-reply-to-topic";
/// Holds correlation data that the property has no room for.
const CORRELATION: &str = "x-correlation-id";
const WHOLE_KEY: &str = "x-key";
const PERSISTENT: u8 = 2;
const SHORT_MAX: usize = u8::MAX as usize;

pub(crate) async fn to_mqtt(
    core: &Core,
    namespace: &NamespaceName,
    arrival: Arrival,
    payload: &Bytes,
) -> PendingConfirm {
    let message = Message::decode(payload).unwrap_or_default();
    let properties = message.parsed_properties();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).ok();
    let headers = properties.headers().iter().filter(|(name, _)| !name.starts_with(b"x-"));
    let correlation =
        properties.headers().get(CORRELATION).map(|it| it.bytes).or(properties.get(Property::CorrelationId));
    let bridged = Bridged {
        name: message.routing_key.replace('.', "/"),
        payload: payload.slice_ref(message.body),
        headers: headers.filter_map(|(name, value)| text(name).zip(text(&value.untyped()?))).collect(),
        content_type: properties.get(Property::ContentType).and_then(text),
        correlation: correlation.map(|it| payload.slice_ref(it)),
        reply_to: properties.headers().text(REPLY_TOPIC).map(|it| it.replace('.', "/")),
        ttl_ms: properties.ttl_ms(),
        is_persistent: properties.get(Property::DeliveryMode) == Some(&[PERSISTENT]),
        arrival,
    };
    let stored = core.bridge().publish(Kind::Mqtt, namespace, bridged).await;
    PendingConfirm::of(async {
        stored.await.map_err(|error| match error {
            TopicError::NotReady => QueueError::Unavailable,
            error => QueueError::Refused(error.to_string()),
        })
    })
}

/// Returns the routing key, and the message, which has a key of over 255 bytes in a header.
pub(crate) fn from_mqtt(bridged: &Bridged, arrival_ms: u64) -> (String, Bytes) {
    let mut properties = Properties::default();
    let mut headers = Vec::new();
    let key = bridged.name.replace('/', ".");
    let short = |bytes: &&[u8]| bytes.len() <= SHORT_MAX && str::from_utf8(bytes).is_ok();
    for (name, value) in
        bridged.headers.iter().filter(|(name, _)| name.len() <= SHORT_MAX && !matches!(&**name, "CC" | "BCC"))
    {
        Value::string(value).put_named(&mut headers, name);
    }
    bridged
        .reply_to
        .iter()
        .for_each(|it| Value::string(&it.replace('/', ".")).put_named(&mut headers, REPLY_TOPIC));
    if let Some(bytes) = bridged.correlation.as_deref().filter(|it| !short(it)) {
        Value { tag: b'x', bytes }.put_named(&mut headers, CORRELATION);
    }
    if key.len() > SHORT_MAX {
        Value::string(&key).put_named(&mut headers, WHOLE_KEY);
    }
    let mode = [1 + u8::from(bridged.is_persistent)];
    let ttl = bridged.ttl_ms.map(|it| it.to_string());
    properties.set(Property::ContentType, bridged.content_type.as_deref().map(str::as_bytes).filter(short));
    properties.set(Property::CorrelationId, bridged.correlation.as_deref().filter(short));
    properties.set(Property::DeliveryMode, Some(&mode));
    properties.set(Property::Expiration, ttl.as_deref().map(str::as_bytes));
    properties.set(Property::Headers, Some(&headers[..]).filter(|it| !it.is_empty()));
    let routing_key = &key[..key.floor_char_boundary(SHORT_MAX)];
    let properties = &properties.encode();
    let body = &bridged.payload;
    let payload =
        Message { arrival_ms, exchange: BRIDGE, routing_key, properties, body, ..Message::default() }
            .encode();
    (key, payload)
}
