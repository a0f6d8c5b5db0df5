//! Publishes and gets single messages.

use super::{Management, Result, call, parse, short};
use crate::entry::Message;
use crate::error::Exception;
use crate::publishing::{SizeLimit, check_properties, find_targets, hide_bcc};
use crate::queue::{Delivery, Outcome, QueueError};
use crate::topology::Targets;
use crate::wire::{Arguments, FRAME_MAX, Properties, Property};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use geminga_broker_rules::quota::Arrival;
use serde::Deserialize;
use serde_json::{Value as Json, json};

/// An answer takes no further message once it has this many bytes.
const GET_BYTES_MAX: usize = 16 << 20;
/// Counted for each message in addition to its bytes.
const OVERHEAD: usize = 512;

#[derive(Deserialize)]
struct Publication {
    #[serde(default)]
    properties: Json,
    routing_key: String,
    payload: String,
    payload_encoding: String,
}

/// The name of a property in JSON.
fn name_of(header: &str) -> String {
    header.trim_start_matches("amqp.").replace('-', "_")
}

/// Tools send numbers as text too.
fn number(json: &Json) -> Option<u64> {
    json.as_u64().or_else(|| json.as_str()?.parse().ok())
}

fn encode_properties(given: &Json) -> Result<Vec<u8>> {
    let mut values = Vec::new();
    for (property, name) in Property::ALL.map(|(property, header)| (property, name_of(header))) {
        let Some(value) = given.get(&name) else { continue };
        let bytes = match property {
            Property::Headers => {
                Arguments::from_json(value).map(|it| it.0).filter(|it| it.len() < FRAME_MAX / 2)
            }
            Property::DeliveryMode | Property::Priority => {
                number(value).and_then(|it| it.try_into().ok()).map(|it| vec![it])
            }
            Property::Timestamp => number(value).map(|it| it.to_be_bytes().into()),
            _ => value.as_str().and_then(|it| short(it).ok()).map(String::into_bytes),
        };
        values.push((
            property,
            bytes.ok_or_else(|| Exception::precondition(format!("invalid property {name}")))?,
        ));
    }
    let mut properties = Properties::default();
    values.iter().for_each(|(property, bytes)| properties.set(*property, Some(bytes)));
    Ok(properties.encode())
}

/// RabbitMQ writes an empty object as `[]`.
pub(super) fn describe_properties(properties: &Properties<'_>) -> Json {
    let describe = |(property, header): (Property, &str)| {
        let bytes = properties.get(property)?;
        let value = match property {
            Property::Headers => properties.headers().to_json(),
            Property::DeliveryMode | Property::Priority | Property::Timestamp => {
                bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)).into()
            }
            _ => String::from_utf8_lossy(bytes).into(),
        };
        Some((name_of(header), value))
    };
    let all: serde_json::Map<_, _> = Property::ALL.into_iter().filter_map(describe).collect();
    if all.is_empty() { json!([]) } else { all.into() }
}

fn describe(delivery: &Delivery, remaining: u64, request: &Json) -> Json {
    let message = Message::decode(&delivery.payload).unwrap_or_default();
    let body = &message.body
        [..number(&request["truncate"]).unwrap_or(u64::MAX).min(message.body.len() as u64) as usize];
    let (payload, encoding) = match str::from_utf8(body) {
        Ok(text) if request["encoding"] != "base64" => (text.to_owned(), "string"),
        _ => (BASE64_STANDARD.encode(body), "base64"),
    };
    json!({
        "payload_bytes": message.body.len(), "redelivered": delivery.redelivered, "exchange": message.exchange,
        "routing_key": message.routing_key, "message_count": remaining,
        "properties": describe_properties(&message.parsed_properties()), "payload": payload, "payload_encoding": encoding,
    })
}

/// The messages of a virtual host.
pub struct Messages<'a>(pub &'a mut Management);

impl Messages<'_> {
    /// Completes when the message is stored. Returns whether it had a route.
    pub async fn publish(&mut self, exchange: &str, body: &Json) -> Result<bool> {
        let Publication { properties, routing_key, payload, payload_encoding } = parse(body)?;
        let body = match &*payload_encoding {
            "string" => Some(payload.into_bytes()),
            "base64" => BASE64_STANDARD.decode(payload).ok(),
            _ => None,
        };
        let body = &body.ok_or_else(|| {
            Exception::precondition("the payload_encoding must be string or base64, and fit the payload")
        })?;
        let properties = &encode_properties(&properties)?;
        let routing_key = &short(&routing_key)?;
        let exchange = &short(exchange)?;
        check_properties(properties, self.0.access.user_id())?;
        let message = Message {
            arrival_ms: self.0.core.clock().wall_ms(),
            exchange,
            routing_key,
            properties,
            body,
            ..Message::default()
        };
        SizeLimit::of(&self.0.core).check(&message, body.len() as u64)?;
        let mut targets = Targets::default();
        let mut copies = Vec::new();
        call(
            &self.0.core,
            self.0.vhost.topology.read(|it| find_targets(it, &mut self.0.access, &message, &mut targets)),
        )
        .await?;
        let payload = hide_bcc(&message).unwrap_or_else(|| message.encode());
        let is_routed = !targets.is_empty();
        self.0.vhost.metrics.received.inc();
        let store = async {
            for queue in targets.queues {
                copies.push(self.0.vhost.handle(&queue).publish(payload.clone()).await);
            }
            for exchange in targets.exchanges {
                copies.push(self.0.vhost.pass(Arrival::New, exchange, payload.clone()).await);
            }
            let results = futures::future::join_all(copies).await;
            results
                .into_iter()
                .filter(|it| *it != Err(QueueError::Deleted))
                .collect::<std::result::Result<(), _>>()
        };
        call(&self.0.core, store).await.map(|()| is_routed)
    }

    /// Takes up to `count` messages, and settles them as `ackmode` says.
    pub async fn get(&self, queue: &str, request: &Json) -> Result<Vec<Json>> {
        let outcome = match request["ackmode"].as_str() {
            Some("ack_requeue_true" | "reject_requeue_true") => Some(Outcome::Requeue),
            Some("ack_requeue_false") => Some(Outcome::Ack),
            Some("reject_requeue_false") => Some(Outcome::Reject),
            _ => None,
        };
        let invalid =
            || Exception::precondition("the body needs a count, and an ackmode such as ack_requeue_true");
        let (outcome, count) = outcome.zip(number(&request["count"])).ok_or_else(invalid)?;
        let entry = self.0.readable(queue).await?;
        let mut taken = Vec::new();
        let mut bytes = 0;
        let handle = self.0.vhost.handle(&entry);
        while (taken.len() as u64) < count
            && bytes < GET_BYTES_MAX
            && let Some(found) = call(&self.0.core, handle.get()).await?
        {
            bytes += found.0.payload.len() + OVERHEAD;
            taken.push(found);
        }
        let messages =
            taken.iter().map(|(delivery, remaining)| describe(delivery, *remaining, request)).collect();
        self.0.vhost.metrics.sent.inc_by(taken.len() as u64);
        taken.into_iter().for_each(|(delivery, _)| delivery.token.settle(outcome));
        // The next request may reach the queue on another link.
        let _settled_either_way = call(&self.0.core, handle.stats()).await;
        Ok(messages)
    }
}
