//! Counts the client connections that have a producer or a consumer in a tenant.

use super::recent::Marker;
use futures::future::BoxFuture;
use geminga_broker_rules::Client;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

/// The number of producers and consumers of one tenant, by connection id.
#[derive(Clone)]
pub(crate) struct Connections {
    users: Arc<Mutex<HashMap<u64, usize>>>,
    marker: Arc<Marker>,
}

impl Connections {
    pub(crate) fn new(marker: Arc<Marker>) -> Self {
        Self { users: Arc::default(), marker }
    }

    pub(crate) fn count(&self) -> u64 {
        self.users.lock().len() as u64
    }

    pub(crate) fn contains(&self, connection: u64) -> bool {
        self.users.lock().contains_key(&connection)
    }

    /// Returns a handle of `client` that counts its connection until the handle is dropped. Returns `None` if
    /// the connection is not counted yet and `max` others are.
    pub(crate) fn admit(&self, client: &Arc<dyn Client>, max: u64) -> Option<Arc<dyn Client>> {
        let mut users = self.users.lock();
        if users.len() as u64 >= max && !users.contains_key(&client.id()) {
            return None;
        }
        *users.entry(client.id()).or_default() += 1;
        self.marker.mark();
        Some(Arc::new(CountedClient { client: client.clone(), connections: self.clone() }))
    }
}

/// The client of one producer or consumer. The topic drops it on every path that removes them.
struct CountedClient {
    client: Arc<dyn Client>,
    connections: Connections,
}

impl Client for CountedClient {
    fn id(&self) -> u64 {
        self.client.id()
    }

    fn address(&self) -> &str {
        self.client.address()
    }

    fn version(&self) -> &str {
        self.client.version()
    }

    fn probe(&self, timeout: Duration) -> BoxFuture<'_, bool> {
        self.client.probe(timeout)
    }
}

impl Drop for CountedClient {
    fn drop(&mut self) {
        if let Entry::Occupied(mut users) = self.connections.users.lock().entry(self.client.id()) {
            *users.get_mut() -= 1;
            if *users.get() == 0 {
                users.remove();
                self.connections.marker.mark();
            }
        }
    }
}
