//! Counts the bytes that cross availability zones, which clouds bill.
//!
//! The side that opens a connection counts both directions, so the sum over all brokers has each byte once. TLS records
//! and TCP headers are not included.

use crate::metrics::{Labels, Page};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io::{IoSlice, Result};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The bytes sent to one kind of node in one zone, and those received from it.
type Counters = Arc<[AtomicU64; 2]>;

/// Starts to count a connection to `host:port`.
pub type FindMeter = Arc<dyn Fn(&str) -> Meter + Send + Sync>;

/// The traffic of one process with other zones.
#[derive(Default)]
pub struct ZoneTraffic {
    zone: String,
    counters: Mutex<BTreeMap<(&'static str, String), Counters>>,
}

impl ZoneTraffic {
    /// With an empty `zone`, nothing is counted.
    #[must_use]
    pub fn new(zone: &str) -> Arc<Self> {
        Arc::new(Self { zone: zone.to_owned(), ..Self::default() })
    }

    /// Counts connections to nodes of one `role`. `zone_of` returns the zone of the node at an address.
    pub fn meters(
        self: &Arc<Self>,
        role: &'static str,
        zone_of: impl Fn(&str) -> Option<String> + Send + Sync + 'static,
    ) -> FindMeter {
        let this = self.clone();
        Arc::new(move |address| {
            let zone = (!this.zone.is_empty()).then(|| zone_of(address)).flatten();
            let other = zone.filter(|zone| !zone.is_empty() && *zone != this.zone);
            Meter(other.map(|zone| this.counters.lock().entry((role, zone)).or_default().clone()))
        })
    }

    /// Adds the counters to a page of metrics.
    pub fn add_to(&self, page: &mut Page, labels: &Labels) {
        for ((role, zone), counters) in self.counters.lock().iter() {
            for (direction, bytes) in ["sent", "received"].into_iter().zip(counters.iter()) {
                let labels = labels.with("zone", &self.zone).with("peer", role).with("peer_zone", zone);
                let help = "Bytes on the connections that this broker has opened to nodes in other zones.";
                page.counter(
                    "geminga_cross_zone_bytes_total",
                    help,
                    &labels.with("direction", direction),
                    bytes.load(Relaxed) as f64,
                );
            }
        }
    }
}

/// The counters of one connection. The default counts nothing.
#[derive(Clone, Default)]
pub struct Meter(Option<Counters>);

impl Meter {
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
            .map_ok(|()| self.meter.add(1, out.filled().len() - before))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Metered<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes).map(|it| it.inspect(|sent| self.meter.add(0, *sent)))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        Pin::new(&mut self.stream)
            .poll_write_vectored(cx, slices)
            .map(|it| it.inspect(|sent| self.meter.add(0, *sent)))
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
