//! The connections of this broker with their channels, consumers and links, for the management API.

use crate::metrics::Metrics;
use crate::wire::Arguments;
use geminga_broker_auth::Principal;
use geminga_common::metrics::{Counted, Gauge};
use geminga_common::names::NamespaceName;
use geminga_common::open_connection::OpenConnection;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::SetOnce;

pub(crate) const CHANNEL_MAX: u16 = 2047;

#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Version {
    #[default]
    V0_9_1,
    V1_0,
}

impl Version {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::V0_9_1 => "AMQP 0-9-1",
            Self::V1_0 => "AMQP 1-0",
        }
    }
}

/// The terms of a connection, which never change.
#[derive(Default)]
pub(crate) struct Terms {
    pub(crate) version: Version,
    pub(crate) address: String,
    pub(crate) user: String,
    pub(crate) mechanism: String,
    /// The name that a client of AMQP 1.0 gives itself.
    pub(crate) container_id: Option<String>,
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

/// What keeps a link of AMQP 1.0 from passing messages.
#[derive(Clone, Copy, PartialEq, Eq, Default, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Wait {
    #[default]
    Nothing,
    /// The client may not send until earlier messages are stored.
    Storage,
    /// The client has given no credit, has closed its window, settles nothing, or does not read.
    Credit,
    SessionWindow,
    Settlement,
    Socket,
}

pub(crate) struct Link {
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) is_outgoing: bool,
    pub(crate) wait: Mutex<Wait>,
}

/// Lists and counts a link.
pub(crate) struct ListedLink {
    link: Arc<Link>,
    /// A copy, so that the lock is taken only for a change.
    wait: Wait,
    waiting_links: Gauge,
    waiting: Option<Counted>,
    _listed: (Listed<(u16, u32), Arc<Link>>, Counted),
}

impl ListedLink {
    pub(crate) fn set_wait(&mut self, wait: Wait) {
        if std::mem::replace(&mut self.wait, wait) != wait {
            *self.link.wait.lock() = wait;
            self.waiting = (wait != Wait::Nothing).then(|| Counted::new(&self.waiting_links));
        }
    }
}

pub(crate) struct Connection {
    pub(crate) namespace: NamespaceName,
    /// As the client has named it.
    pub(crate) virtual_host: String,
    pub(crate) principal: Principal,
    pub(crate) terms: Terms,
    /// By channel and consumer key. A channel itself has the key 0, and no consumer.
    pub(crate) parts: Listing<(u16, u64), Option<Consumer>>,
    /// By channel and handle.
    pub(crate) links: Listing<(u16, u32), Arc<Link>>,
    /// Set to the reason when an administrator closes it.
    pub(crate) closed: SetOnce<String>,
}

impl Connection {
    pub(crate) fn list_link(
        &self,
        metrics: &Metrics,
        key: (u16, u32),
        name: &str,
        address: &str,
        is_outgoing: bool,
    ) -> ListedLink {
        let link =
            Link { name: name.to_owned(), address: address.to_owned(), is_outgoing, wait: Mutex::default() };
        let link = Arc::new(link);
        ListedLink {
            _listed: (self.links.insert(key, link.clone()), Counted::new(&metrics.links)),
            link,
            wait: Wait::Nothing,
            waiting_links: metrics.waiting_links.clone(),
            waiting: None,
        }
    }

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
