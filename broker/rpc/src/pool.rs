//! The idle connections to other brokers, by address and service.

use crate::handshake::Service;
use futures::FutureExt as _;
use geminga_common::tls::Stream;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// How long a connection may be unused and still be reused. The server waits longer before it closes one.
pub(crate) const IDLE_MAX: Duration = Duration::from_secs(30);
/// The most requests of one service that are in progress at one peer, and the most idle connections.
const CONNECTIONS_MAX: usize = 32;

/// The connections to one service of one broker.
pub(crate) struct Route {
    /// Each connection with the time of its last use, oldest first.
    idle: Mutex<Vec<(Stream, Instant)>>,
    pub(crate) permits: Semaphore,
}

impl Route {
    fn new(service: Service) -> Self {
        // Control requests never wait for each other, because a slow one would delay failure detection.
        let permits = if service == Service::Control { Semaphore::MAX_PERMITS } else { CONNECTIONS_MAX };
        Self { idle: Mutex::default(), permits: Semaphore::new(permits) }
    }

    /// Takes an idle connection that the peer has not closed.
    pub(crate) fn take(&self) -> Option<Stream> {
        self.expire();
        loop {
            let (mut stream, _) = self.idle.lock().pop()?;
            // The peer sends nothing between requests, so a read that completes means that it has closed.
            if tokio::task::unconstrained(stream.read_u8()).now_or_never().is_none() {
                return Some(stream);
            }
        }
    }

    /// Keeps a connection whose response has been read.
    pub(crate) fn put(&self, stream: Stream) {
        let mut idle = self.idle.lock();
        if idle.len() < CONNECTIONS_MAX {
            idle.push((stream, Instant::now()));
        }
    }

    /// Closes the idle connections. After one has failed, the others may lead to a host that has vanished.
    pub(crate) fn clear(&self) {
        self.idle.lock().clear();
    }

    /// Closes the connections that have been idle for too long. Returns whether any are left.
    fn expire(&self) -> bool {
        let mut idle = self.idle.lock();
        idle.retain(|(_, used)| used.elapsed() < IDLE_MAX);
        !idle.is_empty()
    }
}

#[derive(Default)]
struct Routes {
    by_peer: HashMap<(String, Service), Arc<Route>>,
    swept: Option<Instant>,
}

/// The routes to all brokers.
#[derive(Default)]
pub(crate) struct Pool(Mutex<Routes>);

impl Pool {
    /// Returns the route to a service. Also drops unused routes from time to time, such as those to brokers
    /// that have left.
    pub(crate) fn route(&self, address: &str, service: Service) -> Arc<Route> {
        let mut routes = self.0.lock();
        if routes.swept.is_none_or(|swept| swept.elapsed() >= IDLE_MAX) {
            routes.swept = Some(Instant::now());
            routes.by_peer.retain(|_, route| route.expire() || Arc::strong_count(route) > 1);
        }
        let route = routes.by_peer.entry((address.to_owned(), service));
        route.or_insert_with(|| Arc::new(Route::new(service))).clone()
    }
}
