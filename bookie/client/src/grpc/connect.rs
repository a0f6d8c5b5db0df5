//! Connects to bookies over TCP, with or without mutual TLS. Simulations plug in their own connections.

use super::link::{HandshakeLog, Link, MutualTls};
use futures::FutureExt;
use futures::future::BoxFuture;
use geminga_common::tls;
use geminga_common::zones::FindMeter;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use std::error::Error as _;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, BufReader};
use tokio::net::TcpStream;
use tonic::codegen::Service;
use tonic::transport::Uri;

/// The kernel takes no more from us while this many bytes are unsent, so that small adds can still overtake the rest.
const UNSENT_MAX: u32 = 128 << 10;

/// A bidirectional, ordered byte stream.
pub trait Pipe: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Pipe for T {}

type Connected = BoxFuture<'static, io::Result<Box<dyn Pipe>>>;

/// Makes connections to `host:port`.
#[derive(Clone)]
pub struct Connector(Arc<dyn Fn(String) -> Connected + Send + Sync>);

impl Connector {
    /// Creates a connector that calls `connect` for each connection, in the Tokio runtime of the gRPC client.
    pub fn new(connect: impl Fn(String) -> Connected + Send + Sync + 'static) -> Self {
        Self(Arc::new(connect))
    }

    /// Counts the bytes of its connections.
    pub(super) fn metered(self, find: FindMeter) -> Self {
        Self::new(move |address| {
            let meter = find(&address);
            (self.0)(address).map(|pipe| Ok(Box::new(meter.wrap(pipe?)) as Box<dyn Pipe>)).boxed()
        })
    }

    /// Creates a connector for TCP. With `tls`, a bookie's certificate must name the host in its address.
    pub(super) fn tcp(tls: Option<MutualTls>, timeout: Duration) -> Self {
        // It tries all addresses of a host name within the timeout.
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(timeout));
        let log = Arc::new(HandshakeLog::default());
        Self::new(move |address| {
            let mut tcp = tcp.clone();
            let tls = tls.clone();
            let log = log.clone();
            async move {
                let uri: Uri = format!("http://{address}").parse().map_err(io::Error::other)?;
                let socket = tcp.call(uri.clone()).await.map_err(|error| match error.source() {
                    Some(cause) => io::Error::other(format!("{error}: {cause}")),
                    None => io::Error::other(error),
                })?;
                let _only_delays_small_adds =
                    socket2::SockRef::from(socket.inner()).set_tcp_notsent_lowat(UNSENT_MAX);
                let pipe: Box<dyn Pipe> = match tls {
                    None => Box::new(Link::plain(socket.into_inner(), address, log)),
                    Some(tls) => {
                        handshake(&tls.connector, uri.host().unwrap_or_default(), socket.into_inner())
                            .await
                            .map_err(|error| log.failed(&address, &tls::explain(&error)))?
                    }
                };
                Ok(pipe)
            }
            .boxed()
        })
    }
}

/// Performs the TLS handshake, and waits for the first byte of the bookie's HTTP/2 settings. A bookie that
/// refuses our certificate sends an alert instead, whose reason would get lost inside HTTP/2.
async fn handshake(connector: &tls::Connector, host: &str, socket: TcpStream) -> io::Result<Box<dyn Pipe>> {
    // Later reads bypass a buffer of one byte.
    let mut stream = BufReader::with_capacity(1, connector.connect(host, socket).await?);
    stream.fill_buf().await?;
    Ok(Box::new(stream))
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Connector")
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Pipe>>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let address = uri.authority().map(ToString::to_string).unwrap_or_default();
        let connected = (self.0)(address);
        async move { Ok(TokioIo::new(connected.await?)) }.boxed()
    }
}
