//! Counts the bytes of a connection, with one atomic addition for each read or write.

use std::io::{IoSlice, Result};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Counters of sent and received bytes, which clones share. The default counts nothing.
#[derive(Clone, Default, Debug)]
pub struct Meter(Option<Arc<[AtomicU64; 2]>>);

impl Meter {
    /// A meter that starts at zero.
    #[must_use]
    pub fn counting() -> Self {
        Self(Some(Arc::default()))
    }

    /// The bytes that were sent, and those that were received.
    #[must_use]
    pub fn totals(&self) -> [u64; 2] {
        self.0.as_ref().map_or([0; 2], |counters| counters.each_ref().map(|bytes| bytes.load(Relaxed)))
    }

    /// Counts one write.
    pub fn sent(&self, bytes: usize) {
        self.add(0, bytes);
    }

    /// Counts one read.
    pub fn received(&self, bytes: usize) {
        self.add(1, bytes);
    }

    fn add(&self, direction: usize, bytes: usize) {
        if let Some(counters) = &self.0 {
            counters[direction].fetch_add(bytes as u64, Relaxed);
        }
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
            .map_ok(|()| self.meter.received(out.filled().len() - before))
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
