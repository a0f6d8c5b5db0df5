//! A connection as the core sees it, and its idle timeout.

use crate::limits::IDLE_TIMEOUT;
use futures::future::BoxFuture;
use geminga_broker_rules::Client;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Checks per timeout. Periodic checks save a timer update for each request.
const IDLE_CHECKS: u32 = 10;
const SOFTWARE_CHARS_MAX: usize = 100;

pub(super) struct Peer {
    id: u64,
    address: String,
    software: OnceLock<String>,
    /// Counts the starts and the ends of requests, so it is odd during a request.
    activity: AtomicU64,
}

/// Suspends the idle timeout until it is dropped.
pub(super) struct Busy<'a>(&'a Peer);

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.0.activity.fetch_add(1, Relaxed);
    }
}

impl Peer {
    pub(super) fn new(id: u64, address: SocketAddr) -> Self {
        Self { id, address: address.to_string(), software: OnceLock::new(), activity: AtomicU64::new(0) }
    }

    pub(super) fn set_software(&self, name: &str, version: &str) {
        if !name.is_empty() {
            let text = name.chars().chain(['-']).chain(version.chars());
            self.software
                .get_or_init(|| text.filter(char::is_ascii_graphic).take(SOFTWARE_CHARS_MAX).collect());
        }
    }

    /// Takes the result of [`Client::version`] from the broker that relays the client.
    pub(super) fn copy_software(&self, software: String) {
        self.software.get_or_init(|| software);
    }

    pub(super) fn is_librdkafka(&self) -> bool {
        self.software
            .get()
            .is_some_and(|name| name.contains("rdkafka") || name.starts_with("confluent-kafka"))
    }

    pub(super) fn begin_request(&self) -> Busy<'_> {
        self.activity.fetch_add(1, Relaxed);
        Busy(self)
    }

    /// Completes when no request has run for [`IDLE_TIMEOUT`]. That includes a client that reads no responses.
    pub(super) async fn idle(&self) {
        let mut seen = 0;
        let mut idle_checks = 0;
        while idle_checks < IDLE_CHECKS {
            tokio::time::sleep(IDLE_TIMEOUT / IDLE_CHECKS).await;
            let now = self.activity.load(Relaxed);
            idle_checks = if now == seen && now.is_multiple_of(2) { idle_checks + 1 } else { 0 };
            seen = now;
        }
    }
}

impl Client for Peer {
    fn id(&self) -> u64 {
        self.id
    }

    fn address(&self) -> &str {
        &self.address
    }

    fn version(&self) -> &str {
        self.software.get().map_or("kafka", String::as_str)
    }

    /// The protocol has no ping, so a client counts as alive while it is connected.
    fn probe(&self, _: Duration) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(true))
    }
}
