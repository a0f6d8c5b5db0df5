//! Counts the bytes that cross availability zones, which clouds bill.
//!
//! The side that opens a connection counts both directions, so the sum over all brokers has each byte once. TLS records
//! and TCP headers are not included.

pub use crate::byte_meter::{Meter, Metered};
use crate::metrics::{Labels, Page};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Starts to count a connection to `host:port`.
pub type FindMeter = Arc<dyn Fn(&str) -> Meter + Send + Sync>;

/// The traffic of one process with other zones.
#[derive(Default)]
pub struct ZoneTraffic {
    zone: String,
    counters: Mutex<BTreeMap<(&'static str, String), Meter>>,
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
            other
                .map(|zone| this.counters.lock().entry((role, zone)).or_insert_with(Meter::counting).clone())
                .unwrap_or_default()
        })
    }

    /// Adds the counters to a page of metrics.
    pub fn add_to(&self, page: &mut Page, labels: &Labels) {
        for ((role, zone), counters) in self.counters.lock().iter() {
            for (direction, bytes) in ["sent", "received"].into_iter().zip(counters.totals()) {
                let labels = labels.with("zone", &self.zone).with("peer", role).with("peer_zone", zone);
                let help = "Bytes on the connections that this broker has opened to nodes in other zones.";
                page.counter(
                    "geminga_cross_zone_bytes_total",
                    help,
                    &labels.with("direction", direction),
                    bytes as f64,
                );
            }
        }
    }
}
