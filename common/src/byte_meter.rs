//! Counts the bytes of a connection, with one atomic addition for each read or write.

use parking_lot::Mutex;
use std::io::{IoSlice, Result};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// How many of a connection's first bytes are kept.
const OPENING_BYTES: usize = 16;

#[derive(Default, Debug)]
struct Counters {
    sent: AtomicU64,
    received: AtomicU64,
    opening: Mutex<[u8; OPENING_BYTES]>,
}

/// Counters of sent and received bytes, which clones share. The default counts nothing.
#[derive(Clone, Default, Debug)]
pub struct Meter(Option<Arc<Counters>>);

impl Meter {
    /// A meter that starts at zero.
    #[must_use]
    pub fn counting() -> Self {
        Self(Some(Arc::default()))
    }

    /// The bytes that were sent, and those that were received.
    #[must_use]
    pub fn totals(&self) -> [u64; 2] {
        self.0
            .as_ref()
            .map_or([0; 2], |counters| [counters.sent.load(Relaxed), counters.received.load(Relaxed)])
    }

    /// Counts one write.
    pub fn sent(&self, bytes: usize) {
        if let Some(counters) = &self.0 {
            counters.sent.fetch_add(bytes as u64, Relaxed);
        }
    }

    /// Counts one read.
    pub fn received(&self, bytes: &[u8]) {
        let Some(counters) = &self.0 else { return };
        let before = counters.received.fetch_add(bytes.len() as u64, Relaxed);
        if before < OPENING_BYTES as u64 {
            counters
                .opening
                .lock()
                .iter_mut()
                .skip(before as usize)
                .zip(bytes)
                .for_each(|(to, from)| *to = *from);
        }
    }

    /// The first bytes that were received. They show the client's protocol.
    pub(crate) fn opening(&self) -> Vec<u8> {
        let Some(counters) = &self.0 else { return Vec::new() };
        let length = counters.received.load(Relaxed).min(OPENING_BYTES as u64);
        counters.opening.lock()[..length as usize].to_vec()
    }

    /// Counts the bytes of a stream.
    pub fn wrap<S>(self, stream: S) -> Metered<S> {
        Metered { stream, meter: self }
    }
}

/// A stream whose bytes are counted.
pub struct Metered<S> {
    stream: S,
    meter: Meter,
}

impl<S: AsyncRead + Unpin> AsyncRead for Metered<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        let before = out.filled().len();
        Pin::new(&mut self.stream)
            .poll_read(cx, out)
            .map_ok(|()| self.meter.received(&out.filled()[before..]))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Metered<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes).map(|it| it.inspect(|sent| self.meter.sent(*sent)))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        Pin::new(&mut self.stream)
            .poll_write_vectored(cx, slices)
            .map(|it| it.inspect(|sent| self.meter.sent(*sent)))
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
