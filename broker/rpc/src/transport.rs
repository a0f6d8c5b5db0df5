//! The traits through which the network and the cluster's membership reach this crate. A simulation replaces them.

use crate::handshake::Service;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};

/// Why a request got no answer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CallError {
    /// The peer's host refused the connection, so no process listens on the port. Failure detection revokes
    /// leases because of this error: no other failure may be reported as it.
    #[error("connection refused")]
    Refused,
    /// The request was not sent for another reason.
    #[error("{0}")]
    NotSent(String),
    /// The peer may have handled the request.
    #[error("{0}")]
    NoAnswer(String),
}

impl From<std::io::Error> for CallError {
    fn from(error: std::io::Error) -> Self {
        Self::NotSent(geminga_common::tls::explain(&error))
    }
}

/// A two-way byte stream.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Duplex for T {}

/// One end of a connection between brokers.
pub type PeerStream = Box<dyn Duplex>;

/// The result of an operation on the network.
pub type Transfer<'a, T> = BoxFuture<'a, Result<T, CallError>>;

/// Carries calls to other brokers, which pass them to [`crate::Rpc::answer`].
pub trait PeerLink: Send + Sync + 'static {
    /// Sends a request once. Without an open connection it tries to connect at once, without a backoff.
    fn call<'a>(
        &'a self,
        service: Service,
        address: &'a str,
        request: Bytes,
        timeout: Duration,
    ) -> Transfer<'a, Bytes>;
}

/// Opens connections to other brokers, which pass them to [`crate::Rpc::accept`].
pub trait StreamTransport: Send + Sync + 'static {
    /// Connects to the broker whose link listens on `address`.
    fn open<'a>(&'a self, service: Service, address: &'a str, header: Bytes) -> Transfer<'a, PeerStream>;
}

/// The running brokers.
pub trait Membership: Send + Sync + 'static {
    /// The address of a broker's link, and the id of its process.
    fn find(&self, broker: &str) -> Option<(String, u64)>;

    /// Completes when a process is not registered.
    fn departed(&self, process: u64) -> BoxFuture<'_, ()>;

    /// Completes when no registered broker has its link at this address.
    fn vacated<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(std::future::pending())
    }
}
