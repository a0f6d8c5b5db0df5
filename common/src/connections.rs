//! Connection limits for listeners.
//!
//! Every connection is an open file, and the bookie's storage fails when it cannot open one. At the limit,
//! a new connection therefore replaces the one that has waited longest for its handshake or next request, so
//! that slow clients cannot lock others out. If there is none, the new connection is closed. Both cases are
//! logged and counted. Each protocol has its own limit, so that health checks and metrics still answer while
//! the Pulsar ports are full.

use crate::clock::{Clock, Mono};
use crate::error::Code;
use crate::log_limit::LogLimiter;
use crate::open_connection::OpenConnection;
use crate::spoken::Spoken;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

/// The fewest file descriptors to reserve for storage files and outgoing connections, if the open-file limit
/// allows that many.
const RESERVE_MIN: usize = 128;
/// Connections that every port allows, however low the open-file limit is.
const CONNECTIONS_MIN: usize = 4;
/// Upper bound on the HTTP port's connection limit; more than REST clients and metric scrapers need.
const HTTP_MAX: usize = 256;
/// Pause after a failed `accept`, so that the loop does not spin while descriptors are exhausted.
const PAUSE: Duration = Duration::from_millis(50);

/// Maximum number of concurrent connections for each port of a broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectionLimits {
    /// The connection limit of the Pulsar port.
    pub pulsar: usize,
    /// The connection limit of the HTTP port.
    pub http: usize,
}

impl ConnectionLimits {
    /// No limits, for servers inside a test process.
    pub const NONE: Self = Self { pulsar: usize::MAX, http: usize::MAX };

    /// Derives the limits from the open-file limit. A quarter of it (at least 128, at most half) is reserved
    /// for storage files and outgoing connections. The HTTP port gets an eighth of the rest, at most 256, and
    /// the Pulsar port gets the remainder.
    #[must_use]
    pub fn of_open_files(limit: u64) -> Self {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        let reserve = (limit / 4).max(RESERVE_MIN).min(limit / 2);
        let clients = limit - reserve;
        let http = (clients / 8).clamp(CONNECTIONS_MIN, HTTP_MAX);
        Self { pulsar: clients.saturating_sub(http).max(CONNECTIONS_MIN), http }
    }
}

/// Counts and limits the connections of one port.
#[derive(Debug)]
pub struct ConnectionLimiter {
    port: &'static str,
    max: usize,
    open: AtomicUsize,
    refused: AtomicU64,
    /// The eviction signals of the connections that wait for their client, oldest first.
    idle: Mutex<BTreeMap<u64, CancellationToken>>,
    /// Numbers the connections, and their keys in `idle`.
    next_key: AtomicU64,
    by_number: Mutex<BTreeMap<u64, Arc<OpenConnection>>>,
    /// The parent of all eviction signals. It is cancelled while the port is suspended.
    suspended: Mutex<CancellationToken>,
    refusal_log: LogLimiter,
    failure_log: LogLimiter,
    unsupported_log: LogLimiter,
}

/// Counts one connection against the limit until it is dropped. The connection starts as idle.
#[derive(Debug)]
pub struct ConnectionPermit {
    limiter: Arc<ConnectionLimiter>,
    connection: Arc<OpenConnection>,
    /// The connection's last key in [`ConnectionLimiter::idle`], or 0.
    idle_key: AtomicU64,
}

impl ConnectionPermit {
    fn new(limiter: Arc<ConnectionLimiter>, address: SocketAddr, now: Mono) -> Self {
        let evicted = limiter.suspended.lock().child_token();
        let number = limiter.next_key.fetch_add(1, Ordering::Relaxed);
        let connection = Arc::new(OpenConnection::new(number, address, now, evicted));
        limiter.by_number.lock().insert(number, connection.clone());
        let permit = Self { limiter, connection, idle_key: AtomicU64::new(0) };
        permit.set_idle();
        permit
    }

    /// The connection as administrators see it.
    #[must_use]
    pub fn connection(&self) -> &Arc<OpenConnection> {
        &self.connection
    }

    /// Marks the connection as waiting for its client, so that a new connection may replace it.
    pub fn set_idle(&self) {
        let key = self.limiter.next_key.fetch_add(1, Ordering::Relaxed);
        let mut idle = self.limiter.idle.lock();
        idle.remove(&self.idle_key.swap(key, Ordering::Relaxed));
        idle.insert(key, self.connection.evicted.clone());
    }

    /// Marks the connection as in use, so that it is not replaced.
    pub fn set_active(&self) {
        self.limiter.idle.lock().remove(&self.idle_key.load(Ordering::Relaxed));
    }

    /// Logs what the client of an ended connection has spoken, unless it is among the protocols that its port serves.
    /// Returns whether it was another.
    pub fn report_other_protocol(&self, served: &[Spoken], now: Mono) -> bool {
        let opening = self.connection.meter.opening();
        match Spoken::of(&opening) {
            Some(spoken) if served.contains(&spoken) => return false,
            Some(spoken) => {
                let (name, advice) = spoken.describe();
                self.report_unsupported(served, name, advice, now);
            }
            None if opening.is_empty() || self.connection.has_logged_in() => return false,
            None => {
                // Later bytes could be a secret.
                let spoke =
                    format!("an unknown protocol that starts with {:02x?}", &opening[..opening.len().min(4)]);
                self.report_unsupported(served, &spoke, "Check the client's protocol and port", now);
            }
        }
        true
    }

    /// Logs that the client has spoken a protocol or version that its port does not serve.
    pub fn report_unsupported(&self, served: &[Spoken], spoke: &str, advice: &str, now: Mono) {
        if let Some(suppressed) = self.limiter.unsupported_log.admit(now) {
            let port = served.first().map(|it| it.describe().0);
            let address = self.connection.address;
            tracing::warn!(code = %Code::UNSUPPORTED_VERSION, %address, port, suppressed, "refused a client that speaks {spoke}. {advice}.");
        }
    }

    /// Tells the holder to close the connection.
    pub fn evict(&self) {
        self.connection.evicted.cancel();
    }

    /// Completes when the holder must close the connection at once, such as when a new one has replaced it.
    pub async fn evicted(&self) {
        self.connection.evicted.cancelled().await;
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.set_active();
        self.limiter.by_number.lock().remove(&self.connection.number);
        self.limiter.open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The connection counts of one listening port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectionStats {
    /// The port's name, such as `pulsar`.
    pub port: &'static str,
    /// Open connections.
    pub open: usize,
    /// The most connections that the port allows at a time.
    pub max: usize,
    /// Connections closed because the limit was reached.
    pub refused: u64,
}

impl ConnectionLimiter {
    /// Creates a limiter; `port` names it in logs and metrics.
    #[must_use]
    pub fn new(port: &'static str, max: usize) -> Arc<Self> {
        Arc::new(Self {
            port,
            max,
            open: AtomicUsize::new(0),
            refused: AtomicU64::new(0),
            idle: Mutex::default(),
            next_key: AtomicU64::new(1),
            by_number: Mutex::default(),
            suspended: Mutex::default(),
            refusal_log: LogLimiter::default(),
            failure_log: LogLimiter::default(),
            unsupported_log: LogLimiter::with_burst(10),
        })
    }

    /// Evicts all connections, and admits none until [`Self::resume`].
    pub fn suspend(&self) {
        self.suspended.lock().cancel();
    }

    /// Admits connections again.
    pub fn resume(&self) {
        let mut suspended = self.suspended.lock();
        if suspended.is_cancelled() {
            *suspended = CancellationToken::new();
        }
    }

    /// Accepts the next connection within the limit. Closes those over the limit and retries after errors.
    pub async fn accept(
        self: &Arc<Self>,
        listener: &TcpListener,
        clock: &dyn Clock,
    ) -> (TcpStream, SocketAddr, ConnectionPermit) {
        loop {
            match listener.accept().await {
                Ok((socket, address)) => {
                    if self.open.load(Ordering::Relaxed) > self.max {
                        // Let evicted connections close their files before more are admitted.
                        tokio::task::yield_now().await;
                    }
                    if let Some(permit) = self.admit(address, clock.mono()) {
                        return (socket, address, permit);
                    }
                }
                Err(error) => {
                    // A failed `accept` (no file descriptors left, or the peer disconnected) must not end the
                    // listener.
                    if let Some(suppressed) = self.failure_log.admit(clock.mono()) {
                        tracing::warn!(port = self.port, %error, suppressed, "a connection could not be accepted");
                    }
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    /// Counts a connection that [`Self::accept`] did not open, such as a relayed one. `None` at the limit,
    /// and while the port is suspended.
    pub fn admit(self: &Arc<Self>, address: SocketAddr, now: Mono) -> Option<ConnectionPermit> {
        if self.suspended.lock().is_cancelled() {
            return None;
        }
        if self.open.fetch_add(1, Ordering::Relaxed) < self.max {
            return Some(ConnectionPermit::new(self.clone(), address, now));
        }
        self.refused.fetch_add(1, Ordering::Relaxed);
        if let Some(suppressed) = self.refusal_log.admit(now) {
            tracing::warn!(
                port = self.port,
                max = self.max,
                %address,
                suppressed,
                "{}: a connection was closed: this port has reached its connection limit, which is derived from the \
                 open-file limit (`ulimit -n`; at most {HTTP_MAX} for HTTP). Find the client that holds the \
                 connections, or raise the limit and restart.",
                Code::TOO_MANY_CONNECTIONS
            );
        }
        let Some((_, oldest)) = self.idle.lock().pop_first() else {
            self.open.fetch_sub(1, Ordering::Relaxed);
            return None;
        };
        oldest.cancel();
        Some(ConnectionPermit::new(self.clone(), address, now))
    }

    /// The open connections, oldest first.
    #[must_use]
    pub fn connections(&self) -> Vec<Arc<OpenConnection>> {
        self.by_number.lock().values().cloned().collect()
    }

    /// The open connection with this number.
    #[must_use]
    pub fn connection(&self, number: u64) -> Option<Arc<OpenConnection>> {
        self.by_number.lock().get(&number).cloned()
    }

    /// Returns the port's current connection counts.
    #[must_use]
    pub fn stats(&self) -> ConnectionStats {
        ConnectionStats {
            port: self.port,
            open: self.open.load(Ordering::Relaxed).min(self.max),
            max: self.max,
            refused: self.refused.load(Ordering::Relaxed),
        }
    }
}

/// The connection limiters of a broker's ports.
#[derive(Clone, Debug)]
pub struct PortLimiters {
    /// Limits the connections to the Pulsar port.
    pub pulsar: Arc<ConnectionLimiter>,
    /// Limits the connections to the HTTP port.
    pub http: Arc<ConnectionLimiter>,
}

impl PortLimiters {
    /// Creates one limiter for each port.
    #[must_use]
    pub fn new(limits: ConnectionLimits) -> Self {
        Self {
            pulsar: ConnectionLimiter::new("pulsar", limits.pulsar),
            http: ConnectionLimiter::new("http", limits.http),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_open_file_limit_leaves_room_for_the_store_and_for_clients() {
        assert_eq!(ConnectionLimits::of_open_files(1024), ConnectionLimits { pulsar: 672, http: 96 });
        assert_eq!(ConnectionLimits::of_open_files(160), ConnectionLimits { pulsar: 70, http: 10 });
        assert_eq!(ConnectionLimits::of_open_files(100), ConnectionLimits { pulsar: 44, http: 6 });
        assert_eq!(ConnectionLimits::of_open_files(0), ConnectionLimits { pulsar: 4, http: 4 });
        for files in 32..4096 {
            let limits = ConnectionLimits::of_open_files(files);
            assert!((limits.pulsar + limits.http) as u64 <= files - files / 4, "{files}: {limits:?}");
        }
        let unlimited = ConnectionLimits::of_open_files(u64::MAX);
        assert!(unlimited.pulsar > 1 << 40 && unlimited.http == 256, "{unlimited:?}");
    }

    #[test]
    fn a_suspended_port_evicts_active_connections_and_admits_none() {
        let limiter = ConnectionLimiter::new("pulsar", 9);
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let admit = || limiter.admit(address, Mono::ZERO).inspect(ConnectionPermit::set_active);
        let before = admit().unwrap();
        limiter.resume();
        limiter.suspend();
        assert!(before.connection.evicted.is_cancelled() && admit().is_none());
        limiter.resume();
        assert!(!admit().unwrap().connection.evicted.is_cancelled());
    }

    #[test]
    fn dropping_a_permit_admits_the_next_connection() {
        let limiter = ConnectionLimiter::new("pulsar", 2);
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let admit = || limiter.admit(address, Mono::ZERO).inspect(ConnectionPermit::set_active);
        let first = admit();
        let second = admit();
        assert!(first.is_some() && second.is_some() && admit().is_none() && admit().is_none());
        assert_eq!(limiter.stats(), ConnectionStats { port: "pulsar", open: 2, max: 2, refused: 2 });
        drop(first);
        assert!(admit().is_some());
    }

    #[test]
    fn a_new_connection_replaces_the_one_that_has_been_idle_longest() {
        let limiter = ConnectionLimiter::new("http", 3);
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let held = [(); 3].map(|()| limiter.admit(address, Mono::ZERO).unwrap());
        held[0].set_active();
        held[1].set_idle();
        let _new = limiter.admit(address, Mono::ZERO).unwrap();
        assert_eq!(
            held.each_ref().map(|permit| permit.connection.evicted.is_cancelled()),
            [false, false, true]
        );
    }
}
