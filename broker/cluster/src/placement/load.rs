//! Measures the load of this broker's bundles.
//!
//! Each topic adds its changes to its bundle's counters once per turn. Rates are computed when a report is
//! requested, so there is no timer.

use super::requests::bundle_name;
use geminga_common::clock::{Clock, Mono};
use geminga_common::names::Bundle;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The time constant of the moving average of rates.
const WINDOW: Duration = Duration::from_secs(30);
/// The number of bytes that count as much as one message.
const BYTES_PER_MESSAGE: f64 = 4096.0;

/// The load of a topic, a bundle or a broker.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Load {
    /// Loaded topics.
    pub topics: u64,
    /// Connected producers.
    pub producers: u64,
    /// Connected consumers.
    pub consumers: u64,
    /// Published messages per second.
    pub messages_in: f64,
    /// Published bytes per second.
    pub bytes_in: f64,
    /// Delivered messages per second.
    pub messages_out: f64,
    /// Delivered bytes per second.
    pub bytes_out: f64,
}

impl Load {
    /// The load as one number. A topic, a client, a message per second and 4 KiB per second each count 1.
    #[must_use]
    pub fn score(&self) -> f64 {
        let traffic =
            self.messages_in + self.messages_out + (self.bytes_in + self.bytes_out) / BYTES_PER_MESSAGE;
        (self.topics + self.producers + self.consumers) as f64 + traffic
    }
}

impl std::iter::Sum for Load {
    fn sum<I: Iterator<Item = Self>>(loads: I) -> Self {
        loads.fold(Self::default(), |a, b| Self {
            topics: a.topics + b.topics,
            producers: a.producers + b.producers,
            consumers: a.consumers + b.consumers,
            messages_in: a.messages_in + b.messages_in,
            bytes_in: a.bytes_in + b.bytes_in,
            messages_out: a.messages_out + b.messages_out,
            bytes_out: a.bytes_out + b.bytes_out,
        })
    }
}

/// The load of one bundle.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct BundleLoad {
    /// The bundle.
    #[serde(with = "bundle_name")]
    pub bundle: Bundle,
    /// The sum over its loaded topics.
    pub load: Load,
    /// Milliseconds since an operator or the balancer moved the bundle to this broker, if one did.
    pub moved_ms_ago: Option<u64>,
}

/// A broker's load report.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct BrokerLoad {
    /// The broker's id.
    pub broker: String,
    /// The name by which isolation policies and failure domains refer to it.
    pub name: String,
    /// The process's CPU use, in percent of the cores that it may use.
    pub cpu_percent: f64,
    /// The broker is shutting down and takes no bundles.
    pub leaving: bool,
    /// The bundles that it owns.
    pub bundles: Vec<BundleLoad>,
    /// The number of bundles without loaded topics that are left out of `bundles`.
    #[serde(default)]
    pub idle_bundles: usize,
    /// The broker's size, or 0 from a release that does not report it.
    #[serde(default)]
    pub millicores: u32,
}

impl BrokerLoad {
    /// The sum over all bundles.
    #[must_use]
    pub fn total(&self) -> Load {
        self.bundles.iter().map(|bundle| bundle.load).sum()
    }
}

/// Returns a function from a broker's size to its ratio to the mean of `sizes`. An unknown size counts as the mean.
pub(super) fn relative_size(sizes: Vec<u32>) -> impl Fn(u32) -> f64 {
    let known: Vec<f64> = sizes.into_iter().filter(|size| *size > 0).map(f64::from).collect();
    let mean = known.iter().sum::<f64>() / known.len() as f64;
    move |size| if size == 0 { 1.0 } else { f64::from(size) / mean }
}

/// The moving averages of the increase of `N` counters per second.
struct Rates<const N: usize> {
    started: Mono,
    sampled: Mono,
    totals: [f64; N],
    rates: [f64; N],
}

impl<const N: usize> Rates<N> {
    fn new(totals: [f64; N], now: Mono) -> Self {
        Self { started: now, sampled: now, totals, rates: [0.0; N] }
    }

    /// Until [`WINDOW`] has passed, the result is the mean since the start.
    fn sample(&mut self, totals: [f64; N], now: Mono) -> [f64; N] {
        let elapsed = now.saturating_sub(self.sampled).as_secs_f64();
        if elapsed > 0.0 {
            let weight = (elapsed / now.saturating_sub(self.started).min(WINDOW).as_secs_f64()).min(1.0);
            for ((rate, total), before) in self.rates.iter_mut().zip(totals).zip(self.totals) {
                *rate += weight * ((total - before) / elapsed - *rate);
            }
            self.sampled = now;
            self.totals = totals;
        }
        self.rates
    }
}

/// Messages in, bytes in, messages out and bytes out so far; then producers, consumers and topics now.
type Counters = [AtomicU64; 7];

/// A topic's part in its bundle's counters.
pub struct TopicLoad {
    counters: Arc<Counters>,
    added: [u64; 7],
}

impl TopicLoad {
    /// Records the topic's totals of messages and bytes, and its current number of clients.
    pub fn update(
        &mut self,
        published: (u64, u64),
        delivered: (u64, u64),
        producers: usize,
        consumers: usize,
    ) {
        self.set([published.0, published.1, delivered.0, delivered.1, producers as u64, consumers as u64, 1]);
    }

    fn set(&mut self, values: [u64; 7]) {
        for ((counter, added), value) in self.counters.iter().zip(&mut self.added).zip(values) {
            if value != *added {
                counter.fetch_add(value.wrapping_sub(std::mem::replace(added, value)), Relaxed);
            }
        }
    }
}

impl Drop for TopicLoad {
    fn drop(&mut self) {
        let mut values = self.added;
        values[4..].fill(0);
        self.set(values);
    }
}

struct BundleMeter {
    counters: Arc<Counters>,
    rates: Rates<4>,
    moved_at: Option<Mono>,
}

impl BundleMeter {
    fn new(now: Mono) -> Self {
        Self { counters: Arc::default(), rates: Rates::new([0.0; 4], now), moved_at: None }
    }

    fn load(&mut self, now: Mono) -> Load {
        let [traffic @ .., producers, consumers, topics] = self.counters.each_ref().map(|n| n.load(Relaxed));
        let [messages_in, bytes_in, messages_out, bytes_out] =
            self.rates.sample(traffic.map(|n| n as f64), now);
        Load { topics, producers, consumers, messages_in, bytes_in, messages_out, bytes_out }
    }
}

/// The load of this broker's bundles, and its CPU use.
pub struct LoadMeter {
    clock: Arc<dyn Clock>,
    bundles: Mutex<HashMap<Bundle, BundleMeter>>,
    cpu: Mutex<Rates<1>>,
}

impl LoadMeter {
    /// Creates a meter without measurements.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let cpu = Mutex::new(Rates::new(cpu_seconds(), clock.mono()));
        Self { clock, bundles: Mutex::default(), cpu }
    }

    /// Counts a topic towards its bundle until the result is dropped.
    pub fn track(&self, bundle: &Bundle) -> TopicLoad {
        let mut bundles = self.bundles.lock();
        let meter = bundles.entry(bundle.clone()).or_insert_with(|| BundleMeter::new(self.clock.mono()));
        TopicLoad { counters: meter.counters.clone(), added: [0; 7] }
    }

    /// Starts the cooldown of a bundle that was moved to this broker.
    pub fn moved_here(&self, bundle: &Bundle) {
        let now = self.clock.mono();
        self.bundles.lock().entry(bundle.clone()).or_insert_with(|| BundleMeter::new(now)).moved_at =
            Some(now);
    }

    /// Forgets a bundle whose topics have all ended.
    pub fn forget(&self, bundle: &Bundle) {
        self.bundles.lock().remove(bundle);
    }

    /// The bundles that have loaded topics, or were moved here within `cooldown`.
    pub fn active(&self, cooldown: Duration) -> Vec<Bundle> {
        let now = self.clock.mono();
        let mut bundles = self.bundles.lock();
        bundles.retain(|_, meter| {
            Arc::strong_count(&meter.counters) > 1 || meter.moved_at.is_some_and(|at| now < at + cooldown)
        });
        bundles.keys().cloned().collect()
    }

    /// The load of the `owned` bundles. Other bundles without loaded topics are forgotten.
    pub fn sample(&self, owned: BTreeSet<Bundle>) -> Vec<BundleLoad> {
        let now = self.clock.mono();
        let mut bundles = self.bundles.lock();
        bundles.retain(|bundle, meter| owned.contains(bundle) || Arc::strong_count(&meter.counters) > 1);
        let sample = |bundle: Bundle| {
            let meter = bundles.get_mut(&bundle);
            let moved_at = meter.as_ref().and_then(|meter| meter.moved_at);
            let moved_ms_ago = moved_at.map(|at| now.saturating_sub(at).as_millis() as u64);
            BundleLoad { load: meter.map(|meter| meter.load(now)).unwrap_or_default(), bundle, moved_ms_ago }
        };
        owned.into_iter().map(sample).collect()
    }

    /// The CPU use of this process.
    pub fn cpu_percent(&self) -> f64 {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let [busy] = self.cpu.lock().sample(cpu_seconds(), self.clock.mono());
        (100.0 * busy / cores as f64).clamp(0.0, 100.0)
    }
}

fn cpu_seconds() -> [f64; 1] {
    [geminga_common::metrics::cpu_seconds().unwrap_or(0.0)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::clock::ManualClock;

    #[test]
    fn a_bundle_sums_its_topics_and_forgets_their_clients_when_they_end() {
        let clock = Arc::new(ManualClock::default());
        let meter = LoadMeter::new(clock.clone());
        let bundle = Bundle::parse("a/b/0x00000000_0xffffffff").unwrap();
        let sample = || meter.sample([bundle.clone()].into())[0].load;
        let mut one = meter.track(&bundle);
        let mut two = meter.track(&bundle);
        one.update((20, 2000), (0, 0), 2, 0);
        two.update((0, 0), (40, 8000), 0, 3);
        clock.advance(Duration::from_secs(2));
        let rates = Load {
            messages_in: 10.0,
            bytes_in: 1000.0,
            messages_out: 20.0,
            bytes_out: 4000.0,
            ..Load::default()
        };
        assert_eq!(sample(), Load { topics: 2, producers: 2, consumers: 3, ..rates });
        drop(two);
        assert_eq!(sample(), Load { topics: 1, producers: 2, ..rates });
        clock.advance(WINDOW);
        assert_eq!(sample(), Load { topics: 1, producers: 2, ..Load::default() });
    }
}
