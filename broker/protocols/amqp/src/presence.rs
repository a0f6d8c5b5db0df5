//! The connections of this broker with their channels and consumers, for the management API.

use crate::wire::Arguments;
use geminga_broker_auth::Principal;
use geminga_common::names::NamespaceName;
use geminga_common::open_connection::OpenConnection;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::SetOnce;

/// The terms of a connection, which never change.
#[derive(Default)]
pub(crate) struct Terms {
    pub(crate) address: String,
    pub(crate) user: String,
    pub(crate) mechanism: String,
    pub(crate) client_properties: Arguments,
    pub(crate) is_tls: bool,
    pub(crate) connected_ms: u64,
    pub(crate) channel_max: u16,
    pub(crate) frame_max: usize,
    pub(crate) heartbeat: Option<Duration>,
}

#[derive(Clone)]
pub(crate) struct Consumer {
    pub(crate) tag: String,
    pub(crate) queue: String,
    pub(crate) arguments: Arguments,
    pub(crate) no_ack: bool,
    pub(crate) exclusive: bool,
    pub(crate) prefetch: usize,
    pub(crate) timeout: Option<Duration>,
}

pub(crate) struct Connection {
    pub(crate) namespace: NamespaceName,
    /// As the client has named it.
    pub(crate) virtual_host: String,
    pub(crate) principal: Principal,
    pub(crate) terms: Terms,
    /// By channel and consumer key. A channel itself has the key 0, and no consumer.
    pub(crate) parts: Listing<(u16, u64), Option<Consumer>>,
    /// Set to the reason when an administrator closes it.
    pub(crate) closed: SetOnce<String>,
}

impl Connection {
    /// Describes the client in the list that all protocols share.
    pub(crate) fn describe(&self, open: &OpenConnection) {
        let property = |name| self.terms.client_properties.table().text(name).unwrap_or_default();
        open.set_name(property("connection_name"));
        open.set_software(format!("{} {}", property("product"), property("version")).trim());
        open.add_namespace(&self.namespace);
        open.identify("amqp", &self.principal.role());
    }
}

pub(crate) type Connections = Listing<u64, Arc<Connection>>;
/// Lists a channel or a consumer.
pub(crate) type Part = Listed<(u16, u64), Option<Consumer>>;

/// A map whose entries last as long as their guards.
pub(crate) struct Listing<K, V>(Arc<Mutex<BTreeMap<K, V>>>);

impl<K, V> Default for Listing<K, V> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Ord + Copy, V: Clone> Listing<K, V> {
    pub(crate) fn insert(&self, key: K, value: V) -> Listed<K, V> {
        self.0.lock().insert(key, value);
        Listed(self.0.clone(), key)
    }

    pub(crate) fn all(&self) -> BTreeMap<K, V> {
        self.0.lock().clone()
    }
}

pub(crate) struct Listed<K: Ord, V>(Arc<Mutex<BTreeMap<K, V>>>, K);

impl<K: Ord, V> Drop for Listed<K, V> {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}
