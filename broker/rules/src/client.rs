//! A client's connection, as topics and quotas see it.

use futures::future::BoxFuture;
use std::time::Duration;

/// A client's connection.
pub trait Client: Send + Sync {
    /// The connection's id, unique within this broker process.
    fn id(&self) -> u64;

    /// The remote address, for stats.
    fn address(&self) -> &str;

    /// The client library and its version, for stats.
    fn version(&self) -> &str;

    /// Checks whether the client is alive, because another one wants its producer name or exclusive subscription.
    /// Before it returns `false`, the connection must be closed and its producers and consumers removed.
    fn probe(&self, timeout: Duration) -> BoxFuture<'_, bool>;
}

/// A client that always counts as alive: the broker itself, or one that holds no producer name or exclusive subscription.
pub struct BrokerClient {
    id: u64,
    address: String,
    version: String,
}

impl BrokerClient {
    /// `address` and `version` appear in the stats.
    pub fn new(id: u64, address: impl Into<String>, version: impl Into<String>) -> Self {
        Self { id, address: address.into(), version: version.into() }
    }
}

impl Client for BrokerClient {
    fn id(&self) -> u64 {
        self.id
    }

    fn address(&self) -> &str {
        &self.address
    }

    fn version(&self) -> &str {
        &self.version
    }

    fn probe(&self, _: Duration) -> BoxFuture<'_, bool> {
        Box::pin(async { true })
    }
}
