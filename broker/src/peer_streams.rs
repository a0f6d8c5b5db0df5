//! Carries the core's streams on the link. Each is an open file, so it counts against the connection limit.

use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_broker_cluster::LinkError;
use geminga_broker_core::streams::{PeerStream, StreamTransport};
use geminga_broker_rpc::{Link, Service};
use geminga_common::clock::Clock;
use geminga_common::connections::{ConnectionLimiter, ConnectionPermit};
use geminga_common::tls::Stream;
use std::io;
use std::net::Ipv4Addr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

#[derive(Clone)]
pub(crate) struct LinkStreams {
    pub(crate) link: Link,
    pub(crate) limiter: Arc<ConnectionLimiter>,
    pub(crate) clock: Arc<dyn Clock>,
}

impl LinkStreams {
    /// `None` if the broker is at its connection limit.
    pub(crate) fn admit(&self, stream: Stream) -> Option<PeerStream> {
        let permit = self.limiter.admit((Ipv4Addr::UNSPECIFIED, 0).into(), self.clock.mono())?;
        permit.set_active();
        Some(Box::new(CountedStream { stream, _permit: permit }))
    }
}

impl StreamTransport for LinkStreams {
    fn open<'a>(&'a self, address: &'a str, header: Bytes) -> BoxFuture<'a, Result<PeerStream, LinkError>> {
        Box::pin(async move {
            let stream = self.link.open_stream(Service::Protocol, address, &header).await;
            self.admit(stream.map_err(|error| LinkError::Failed(error.to_string()))?)
                .ok_or_else(|| LinkError::Failed("the broker is at its connection limit".to_owned()))
        })
    }
}

struct CountedStream {
    stream: Stream,
    _permit: ConnectionPermit,
}

impl AsyncRead for CountedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, out)
    }
}

impl AsyncWrite for CountedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
