//! The MQTT sessions and the AMQP queues and exchanges of a namespace, as the admin API shows them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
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
    /// The name of the queue or exchange that receives the messages.
    pub destination: String,
    /// Whether the destination is an exchange.
    pub to_exchange: bool,
    /// The routing key or pattern.
    pub routing_key: String,
    /// The arguments of the binding, as text.
    pub arguments: BTreeMap<String, String>,
}
