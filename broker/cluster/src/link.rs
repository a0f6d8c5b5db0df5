//! The interface through which the core sends control requests to other brokers.

use bytes::Bytes;
use futures::future::BoxFuture;
use std::time::Duration;

/// Why a request to another broker got no answer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LinkError {
    /// The peer's host refused the connection, so no process listens on the port. Failure detection revokes
    /// leases because of this error: no other failure may be reported as it.
    #[error("connection refused")]
    Refused,
    /// Any other failure, including a timeout. The peer may have handled the request.
    #[error("{0}")]
    Failed(String),
}

/// Sends control requests to other brokers, which pass them to their core.
pub trait PeerLink: Send + Sync + 'static {
    /// Sends a request once to the broker whose link listens on `address`, and returns the response.
    ///
    /// Every call without an open connection tries to connect at once, without a backoff.
    fn call<'a>(
        &'a self,
        address: &'a str,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Bytes, LinkError>>;
}
