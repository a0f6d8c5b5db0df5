//! The MQTT sessions and the AMQP queues and exchanges of a namespace, for administration.

use crate::error::TopicError;
use futures::future::BoxFuture;
use geminga_common::names::{NamespaceName, TopicName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

/// Selects a page of a list: the first `limit` items whose names are not below `from`, sorted by name.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Page {
    /// The lowest name.
    pub from: String,
    /// The most items.
    pub limit: usize,
}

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

/// A protocol's items of one kind, on all brokers. Callers are authorized, and the cluster level is sufficient.
pub trait Source<T>: Send + Sync {
    /// Lists items. It creates no topic, and fails if a coordinator does not answer.
    fn list<'a>(
        &'a self,
        namespace: &'a NamespaceName,
        page: Page,
    ) -> BoxFuture<'a, Result<Vec<T>, TopicError>>;

    /// Counts this broker's consumers that have no subscription on their topic. A topic may be listed repeatedly.
    fn local_consumers(&self) -> Vec<(TopicName, u64)> {
        Vec::new()
    }

    /// Deletes an item, even if it is in use, and returns whether it existed. A built-in exchange is refused with
    /// [`TopicError::Precondition`].
    fn delete<'a>(
        &'a self,
        namespace: &'a NamespaceName,
        name: &'a str,
    ) -> BoxFuture<'a, Result<bool, TopicError>>;
}

/// The place where a protocol installs a [`Source`].
#[derive(Default)]
pub struct Slot<T>(OnceLock<Weak<dyn Source<T>>>);

impl<T> Slot<T> {
    /// Installs the source. Only the first call has an effect.
    pub fn register(&self, source: Weak<dyn Source<T>>) {
        self.0.get_or_init(|| source);
    }

    pub(crate) fn get(&self) -> Option<Arc<dyn Source<T>>> {
        self.0.get()?.upgrade()
    }
}

/// A broker's sources. They are read through [`crate::session::Admin::inventory`].
#[derive(Default)]
pub struct Inventory {
    /// MQTT sessions.
    pub mqtt_sessions: Slot<MqttSession>,
    /// AMQP queues.
    pub amqp_queues: Slot<AmqpQueue>,
    /// AMQP exchanges.
    pub amqp_exchanges: Slot<AmqpExchange>,
}
