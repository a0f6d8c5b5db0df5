//! Carries the core's streams on the link. Each is an open file, so it counts against the connection limit.

use bytes::Bytes;
use geminga_broker_rpc::{CallError, Link, PeerStream, Service, StreamTransport, Transfer};
use geminga_common::clock::Clock;
use geminga_common::connections::{ConnectionLimiter, ConnectionPermit};
use geminga_common::error::Code;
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
    /// `None` if the broker is isolated or at its connection limit.
    pub(crate) fn admit(&self, stream: Stream) -> Option<PeerStream> {
        Some(Box::new(CountedStream { stream, _permit: self.permit()? }))
    }

    fn permit(&self) -> Option<ConnectionPermit> {
        let permit = self.limiter.admit((Ipv4Addr::UNSPECIFIED, 0).into(), self.clock.mono());
        permit.inspect(ConnectionPermit::set_active)
    }
}

impl StreamTransport for LinkStreams {
    fn open<'a>(&'a self, service: Service, address: &'a str, header: Bytes) -> Transfer<'a, PeerStream> {
        Box::pin(async move {
            let full = || {
                format!("{}: the broker is isolated or at its connection limit", Code::TOO_MANY_CONNECTIONS)
            };
            let _permit = self.permit().ok_or_else(|| CallError::NotSent(full()))?;
            let stream = self.link.open_stream(service, address, &header).await?;
            Ok(Box::new(self.link.meter(address).wrap(CountedStream { stream, _permit })) as PeerStream)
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
