//! A listening port, with or without TLS.

use crate::clock::Clock;
use crate::error::Code;
use crate::log_limit::LogLimiter;
use crate::tls::{self, Acceptor, Stream};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};

/// A bound socket, and the handshake that its connections start with.
pub struct Listener {
    /// The bound socket.
    pub socket: TcpListener,
    /// Prepares each accepted connection.
    pub transport: Transport,
}

impl Listener {
    /// A port that uses TLS if `tls` is given.
    #[must_use]
    pub fn new(socket: TcpListener, tls: Option<Acceptor>) -> Self {
        Self { socket, transport: Transport::new(tls) }
    }
}

impl From<TcpListener> for Listener {
    fn from(socket: TcpListener) -> Self {
        Self::new(socket, None)
    }
}

/// Plain TCP or TLS. Cheap to clone.
#[derive(Clone)]
pub struct Transport {
    tls: Option<Acceptor>,
    failure_log: Arc<LogLimiter>,
}

impl Transport {
    /// Uses TLS if `tls` is given.
    #[must_use]
    pub fn new(tls: Option<Acceptor>) -> Self {
        Self { tls, failure_log: Arc::default() }
    }

    /// Performs the TLS handshake, if the port has one. Logs a failure and returns `None`. Call this in the
    /// connection's own task, so that a slow client does not delay others.
    pub async fn open(&self, socket: TcpStream, address: SocketAddr, clock: &dyn Clock) -> Option<Stream> {
        let _works_without = socket.set_nodelay(true);
        let Some(tls) = &self.tls else { return Some(Stream::Plain(socket)) };
        let error = match tls.accept(socket).await {
            Ok(stream) => return Some(stream),
            Err(error) => error,
        };
        // TCP health checks connect and close without a handshake.
        if error.kind() != ErrorKind::UnexpectedEof
            && let Some(suppressed) = self.failure_log.admit(clock.mono())
        {
            tracing::warn!(
                code = %Code::TLS_HANDSHAKE, %address, error = %tls::explain(&error), suppressed,
                "a TLS handshake failed. Check that the client uses TLS, trusts the server's CA, and has a valid \
                 certificate if it presents one."
            );
        }
        None
    }
}
