//! Passes published messages from one protocol to another, in the namespaces that have turned that on.

use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_bookie_client::entry::Kind;
use geminga_broker_rules::TopicError;
use geminga_broker_rules::quota::Arrival;
use geminga_common::names::NamespaceName;
use parking_lot::RwLock;
use std::sync::{Arc, Weak};

/// A message on its way to another protocol.
#[derive(Clone, Debug, Default)]
pub struct Bridged {
    /// The name by which it is routed, with `/` between its levels.
    pub name: String,
    /// Its contents.
    pub payload: Bytes,
    /// The application's headers.
    pub headers: Vec<(String, String)>,
    /// The media type of the payload.
    pub content_type: Option<String>,
    /// Links a reply to its request.
    pub correlation: Option<Bytes>,
    /// The name for a reply, with `/` between its levels.
    pub reply_to: Option<String>,
    /// Its time to live.
    pub ttl_ms: Option<u64>,
    /// Whether its publisher has asked for it to be stored.
    pub is_persistent: bool,
    /// Whether it comes from a client.
    pub arrival: Arrival,
}

/// Completes when a message is durable wherever it was routed.
pub type Stored = BoxFuture<'static, Result<(), TopicError>>;

/// A message that an inlet has taken.
pub struct Queued(pub Stored);

/// The side of a protocol that receives bridged messages. It does not pass them on again.
pub trait Inlet: Send + Sync {
    /// Waits for room, then queues a message. Messages of one name are stored in the order of the calls.
    fn publish<'a>(&'a self, namespace: &'a NamespaceName, message: Bridged) -> BoxFuture<'a, Queued>;
}

/// A broker's inlets, by the entry format of their protocol.
#[derive(Default)]
pub struct Bridge(RwLock<Vec<(Kind, Weak<dyn Inlet>)>>);

impl Bridge {
    /// Installs the inlet of a protocol.
    pub fn register(&self, kind: Kind, inlet: Weak<dyn Inlet>) {
        self.0.write().push((kind, inlet));
    }

    fn inlet(&self, kind: Kind) -> Option<Arc<dyn Inlet>> {
        self.0.read().iter().find(|it| it.0 == kind)?.1.upgrade()
    }

    /// See [`Inlet::publish`]. The caller has authorized the publisher.
    pub async fn publish(&self, to: Kind, namespace: &NamespaceName, message: Bridged) -> Stored {
        match self.inlet(to) {
            Some(inlet) => inlet.publish(namespace, message).await.0,
            None => Box::pin(std::future::ready(Err(TopicError::NotReady))),
        }
    }
}
