//! A TCP connection between a bookie and its client, with or without mutual TLS.

use geminga_common::clock::{Clock as _, SystemClock};
use geminga_common::error::Code;
use geminga_common::log_limit::LogLimiter;
use geminga_common::tls::{self, Stream};
use geminga_common::watched_files::FileError;
use std::io::{Error, IoSlice, Result};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tonic::transport::server::Connected;

/// A rate-limited log of failed handshakes.
#[derive(Default)]
pub struct HandshakeLog {
    clock: SystemClock,
    limiter: LogLimiter,
}

impl HandshakeLog {
    /// Logs that the handshake with `peer` failed, and returns an error with the same reason.
    pub fn failed(&self, peer: &str, reason: &str) -> Error {
        let code = Code::TLS_HANDSHAKE;
        if let Some(suppressed) = self.limiter.admit(self.clock.mono()) {
            tracing::warn!(
                peer,
                suppressed,
                "{code}: the TLS handshake on a bookie link failed: {reason}. Check tls.cluster_ca_file and \
                 the certificates of both nodes"
            );
        }
        Error::other(format!("{code}: {reason}"))
    }
}

/// A connection that is ready for HTTP/2. It buffers nothing itself.
pub struct Link {
    stream: Stream,
    /// Set on a plain connection until its first byte shows that the peer does not use TLS either.
    unchecked_peer: Option<(String, Arc<HandshakeLog>)>,
}

impl Link {
    /// A connection without TLS. If `peer` uses TLS, the first read logs that and fails.
    #[must_use]
    pub fn plain(socket: TcpStream, peer: String, log: Arc<HandshakeLog>) -> Self {
        Self { stream: Stream::Plain(socket), unchecked_peer: Some((peer, log)) }
    }

    /// A connection whose TLS handshake is complete.
    #[must_use]
    pub fn tls(stream: Stream) -> Self {
        Self { stream, unchecked_peer: None }
    }
}

impl Connected for Link {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Link {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        let this = self.get_mut();
        let start = buffer.filled().len();
        ready!(Pin::new(&mut this.stream).poll_read(cx, buffer))?;
        match this.unchecked_peer.take() {
            Some((peer, log)) if tls::starts_like_tls(&buffer.filled()[start..]) => {
                buffer.set_filled(start);
                Poll::Ready(Err(log.failed(&peer, "the peer uses TLS, but this node does not")))
            }
            _ => Poll::Ready(Ok(())),
        }
    }
}

impl AsyncWrite for Link {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// The certificates of a node for links to and from bookies. Cheap to clone.
#[derive(Clone)]
pub struct MutualTls {
    /// For incoming connections. It requires a certificate of the cluster CA.
    pub acceptor: tls::Acceptor,
    /// For outgoing connections.
    pub connector: tls::Connector,
}

impl MutualTls {
    /// Loads the certificates. Returns `None` if `settings` leave mutual TLS off.
    pub fn load(settings: &tls::Settings) -> std::result::Result<Option<Self>, FileError> {
        const ALPN: &[&str] = &["h2"];
        let Some((ca, own)) = settings.cluster() else { return Ok(None) };
        let connector = tls::Connector::load(&ca, Some(&own), ALPN)?;
        let acceptor = tls::Acceptor::load(&own, &tls::ClientAuth::Required(ca), ALPN)?;
        Ok(Some(Self { acceptor, connector }))
    }
}

impl std::fmt::Debug for MutualTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MutualTls")
    }
}
