//! The MQTT sessions and retained messages, and the AMQP queues and exchanges of a namespace, as the admin API shows them.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// An MQTT session.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MqttSession {
    /// The client id.
    pub name: String,
    /// The client's address; null while it is disconnected.
    pub address: Option<String>,
    /// How long the session outlasts its connection; null if it never expires.
    pub expiry_seconds: Option<u32>,
    /// The topic filters.
    pub subscriptions: Vec<String>,
    /// Messages that wait to be sent.
    pub pending: u64,
    /// Messages that were sent and are not acknowledged.
    pub in_flight: u64,
}

/// A retained MQTT message.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RetainedMessage {
    /// The topic name.
    pub name: String,
    /// 0, 1 or 2.
    pub qos: u8,
    /// When it arrived, in milliseconds since 1970.
    pub publish_time: u64,
    /// When it expires; null if it never does.
    pub expiry_time: Option<u64>,
    /// The publisher's client id.
    pub client_id: String,
    /// The user properties and the content type.
    pub properties: BTreeMap<String, String>,
    /// The payload.
    #[serde(flatten)]
    pub preview: Preview,
}

/// The start of a payload.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Preview {
    /// Up to 16 KiB of the payload.
    pub value: String,
    /// `text`, or `base64` if the payload is not UTF-8.
    pub encoding: String,
    /// The size of the whole payload in bytes.
    pub size: usize,
    /// Whether `value` was cut.
    pub truncated: bool,
}

impl Preview {
    /// Copies the start of a payload.
    #[must_use]
    pub fn of(payload: &[u8]) -> Self {
        let length = payload.len().min(16 << 10);
        let (value, encoding) = match str::from_utf8(payload) {
            Ok(text) => (text[..text.floor_char_boundary(length)].to_owned(), "text"),
            Err(_) => (BASE64_STANDARD.encode(&payload[..length]), "base64"),
        };
        Self { value, encoding: encoding.to_owned(), size: payload.len(), truncated: length < payload.len() }
    }
}

/// A message that waits in an AMQP queue.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct QueuedMessage {
    /// The exchange to which it was published.
    pub exchange: String,
    /// Its routing key.
    pub routing_key: String,
    /// When it arrived, in milliseconds since 1970.
    pub publish_time: u64,
    /// Whether it may have been delivered before.
    pub redelivered: bool,
    /// For a dead letter, the queue that it has left last.
    pub dead_lettered_from: Option<String>,
    /// Why it has left that queue.
    pub dead_letter_reason: Option<String>,
    /// Its properties and headers as text, without the history of a dead letter.
    pub properties: BTreeMap<String, String>,
    /// The body.
    #[serde(flatten)]
    pub preview: Preview,
}

/// The result of redriving the first messages of an AMQP queue.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct QueueRedrive {
    /// The number of messages for each destination queue.
    pub redriven: BTreeMap<String, u64>,
    /// The number of messages that stay, for each reason.
    pub skipped: BTreeMap<String, u64>,
    /// The messages that were ready at the start, and were not examined.
    pub remaining: u64,
}

/// An AMQP queue.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AmqpQueue {
    /// The queue's name.
    pub name: String,
    /// The full name of the topic that stores its messages; null if they are only in memory.
    pub topic: Option<String>,
    /// Whether it belongs to one connection.
    pub exclusive: bool,
    /// Whether it is deleted when its last consumer leaves.
    pub auto_delete: bool,
    /// The arguments of its declaration, as text.
    pub arguments: BTreeMap<String, String>,
    /// Messages that wait for a consumer. Like the other counts, it is null if the queue did not answer in time.
    pub ready: Option<u64>,
    /// Messages that were delivered and are not acknowledged.
    pub unacked: Option<u64>,
    /// The number of consumers.
    pub consumers: Option<u64>,
    /// Messages of other protocols that wait for their delivery time; absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delayed: Option<u64>,
    /// Dead letters that wait for their target; absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_letters: Option<u64>,
}

/// An AMQP exchange.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AmqpExchange {
    /// The exchange's name.
    pub name: String,
    /// `direct`, `fanout`, `topic` or `headers`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Whether it was declared durable.
    pub durable: bool,
    /// The bindings that start at it.
    pub bindings: Vec<AmqpBinding>,
}

/// A binding of a queue or an exchange to an exchange.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AmqpBinding {
    /// Tells it from the other bindings between the same two ends.
    pub id: String,
    /// The name of the queue or exchange that receives the messages.
    pub destination: String,
    /// Whether the destination is an exchange.
    pub to_exchange: bool,
    /// The routing key or pattern.
    pub routing_key: String,
    /// The arguments of the binding, as text.
    pub arguments: BTreeMap<String, String>,
}

/// The declaration of a queue. That of an existing queue must be the same.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewQueue {
    #[serde(default = "yes")]
    pub durable: bool,
    #[serde(default)]
    pub auto_delete: bool,
    /// For example `x-message-ttl` or `x-dead-letter-exchange`.
    #[serde(default)]
    pub arguments: Map<String, Value>,
}

/// The declaration of an exchange. That of an existing exchange must be the same.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewExchange {
    /// For example `direct`, `fanout`, `topic` or `headers`.
    #[serde(rename = "type")]
    pub kind: String,
    #[serde(default = "yes")]
    pub durable: bool,
    #[serde(default)]
    pub auto_delete: bool,
    #[serde(default)]
    pub arguments: Map<String, Value>,
}

/// A binding of a queue or an exchange to the exchange `source`.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewBinding {
    pub source: String,
    pub destination: String,
    #[serde(default)]
    pub to_exchange: bool,
    #[serde(default)]
    pub routing_key: String,
    #[serde(default)]
    pub arguments: Map<String, Value>,
}

/// A redrive of the messages that are ready now. It ends after about 10 seconds.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct QueueRedriveRequest {
    /// The queue that gets all messages. Default: for each, the queue that has dead-lettered it.
    pub to: Option<String>,
    /// The most messages to examine. One request examines at most 100000.
    pub limit: Option<u64>,
    /// Count the messages for each destination, and change nothing.
    pub dry_run: bool,
}

fn yes() -> bool {
    true
}

/// An item of a list that is paged by name.
pub trait Listed: Serialize + serde::de::DeserializeOwned {
    fn name(&self) -> &str;
}

impl Listed for MqttSession {
    fn name(&self) -> &str {
        &self.name
    }
}

impl Listed for RetainedMessage {
    fn name(&self) -> &str {
        &self.name
    }
}

impl Listed for AmqpQueue {
    fn name(&self) -> &str {
        &self.name
    }
}

impl Listed for AmqpExchange {
    fn name(&self) -> &str {
        &self.name
    }
}
