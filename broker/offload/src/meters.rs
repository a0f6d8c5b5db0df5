//! Per-topic offload metrics for `/metrics`. They are updated inline and read on demand, without a background
//! task. A topic's metrics exist while a reference to its [`Meter`] does; the managed ledger holds one while
//! the topic is loaded.

use crate::cost::{Account, Accounts, Usage};
use crate::store_calls::StoreCalls;
use geminga_common::clock::{Clock, Mono};
use geminga_common::ids::TopicId;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Rates are averaged over `SLOTS` time slots of `SLOT_S` seconds each.
const SLOTS: usize = 6;
const SLOT_S: u64 = 10;
/// Number of topics in the map at which entries of dropped meters are first removed. The next cleanup runs
/// when the map has twice the size that remained.
const TOPICS_MIN: usize = 64;

/// The number of operations and their total duration.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Latency {
    /// Number of operations.
    pub count: u64,
    /// Total duration in microseconds.
    pub micros: u64,
}

/// A snapshot of one topic's offload metrics.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct OffloadStats {
    /// Objects uploaded to the object store.
    pub objects: u64,
    /// Ledgers uploaded. One object can hold several.
    pub ledgers: u64,
    /// Ledgers whose offload failed.
    pub offload_errors: u64,
    /// Ledgers whose offload failed because of the object store.
    pub write_errors: u64,
    /// Failed reads from the object store.
    pub read_errors: u64,
    /// Bytes uploaded per second over the last minute.
    pub offload_rate: f64,
    /// Bytes read per second over the last minute.
    pub read_rate: f64,
    /// Total bytes read from the object store.
    pub read_bytes: u64,
    /// Count and total duration of ledger index reads from the object store.
    pub index: Latency,
    /// Count and total duration of data block reads from the object store.
    pub data: Latency,
    /// Count and total duration of the bookie reads that feed uploads.
    pub ledger: Latency,
    /// Objects deleted.
    pub removed: u64,
    /// Failed object deletions, which are retried.
    pub removals_failed: u64,
}

#[derive(Debug, Default)]
struct LatencyCounter {
    count: AtomicU64,
    micros: AtomicU64,
}

/// A sliding window of byte counts over the last minute.
#[derive(Debug, Default)]
struct Window {
    newest: u64,
    slots: [u64; SLOTS],
}

/// The live counters of one topic.
#[derive(Debug, Default)]
pub struct Meter {
    objects: AtomicU64,
    ledgers: AtomicU64,
    offload_errors: AtomicU64,
    write_errors: AtomicU64,
    read_errors: AtomicU64,
    offloaded: Mutex<Window>,
    read: Mutex<Window>,
    read_bytes: AtomicU64,
    index: LatencyCounter,
    data: LatencyCounter,
    ledger: LatencyCounter,
    removed: AtomicU64,
    removals_failed: AtomicU64,
    /// The object store request and byte counters of the topic's tenant.
    account: Arc<Account>,
}

/// The offload metrics of all topics in the process. Clones share them.
#[derive(Clone)]
pub struct Meters(Arc<Shared>);

struct Shared {
    clock: Arc<dyn Clock>,
    topics: Mutex<TopicMeters>,
    unknown: Arc<Meter>,
    accounts: Accounts,
    calls: Arc<StoreCalls>,
}

struct TopicMeters {
    meters: HashMap<TopicId, Weak<Meter>>,
    prune_at: usize,
}

impl LatencyCounter {
    fn add(&self, took: Duration) {
        self.count.fetch_add(1, Ordering::Relaxed);
        self.micros.fetch_add(took.as_micros() as u64, Ordering::Relaxed);
    }

    fn stats(&self) -> Latency {
        Latency { count: self.count.load(Ordering::Relaxed), micros: self.micros.load(Ordering::Relaxed) }
    }
}

impl Window {
    /// Advances the one-minute window to time slot `slot`, and clears the byte counts that are now too old.
    fn advance(&mut self, slot: u64) {
        let passed = slot.saturating_sub(self.newest);
        for nth in 0..passed.min(SLOTS as u64) {
            self.slots[((slot - nth) % SLOTS as u64) as usize] = 0;
        }
        self.newest = self.newest.max(slot);
    }

    fn add(&mut self, slot: u64, bytes: u64) {
        self.advance(slot);
        self.slots[(self.newest % SLOTS as u64) as usize] += bytes;
    }

    fn rate(&mut self, slot: u64) -> f64 {
        self.advance(slot);
        self.slots.iter().sum::<u64>() as f64 / (SLOTS as u64 * SLOT_S) as f64
    }
}

impl Meters {
    /// Creates an empty registry.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let topics = Mutex::new(TopicMeters { meters: HashMap::new(), prune_at: TOPICS_MIN });
        let accounts = Accounts::default();
        let unknown = Arc::new(Meter { account: accounts.unknown.clone(), ..Meter::default() });
        Self(Arc::new(Shared { clock, topics, unknown, accounts, calls: Arc::default() }))
    }

    /// The latency and the failures of all calls to the object store.
    #[must_use]
    pub fn calls(&self) -> &Arc<StoreCalls> {
        &self.0.calls
    }

    /// Returns a topic's offload counters, creating them if no reference to them exists.
    #[must_use]
    pub fn for_topic(&self, topic: TopicId, tenant: &str) -> Arc<Meter> {
        let mut topics = self.0.topics.lock();
        if let Some(meter) = topics.meters.get(&topic).and_then(Weak::upgrade) {
            return meter;
        }
        let meter = Arc::new(Meter { account: self.0.accounts.of(tenant), ..Meter::default() });
        topics.meters.insert(topic, Arc::downgrade(&meter));
        if topics.meters.len() >= topics.prune_at {
            topics.meters.retain(|_, meter| meter.strong_count() > 0);
            topics.prune_at = (topics.meters.len() * 2).max(TOPICS_MIN);
        }
        meter
    }

    /// Returns a topic's offload counters, or the counters that all unloaded topics share if it has none.
    fn meter_or_unknown(&self, topic: TopicId) -> Arc<Meter> {
        let held = self.0.topics.lock().meters.get(&topic).and_then(Weak::upgrade);
        held.unwrap_or_else(|| self.0.unknown.clone())
    }

    /// Returns the current values of one topic's offload metrics.
    #[must_use]
    pub fn stats(&self, meter: &Meter) -> OffloadStats {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let slot = self.slot();
        OffloadStats {
            objects: get(&meter.objects),
            ledgers: get(&meter.ledgers),
            offload_errors: get(&meter.offload_errors),
            write_errors: get(&meter.write_errors),
            read_errors: get(&meter.read_errors),
            offload_rate: meter.offloaded.lock().rate(slot),
            read_rate: meter.read.lock().rate(slot),
            read_bytes: get(&meter.read_bytes),
            index: meter.index.stats(),
            data: meter.data.stats(),
            ledger: meter.ledger.stats(),
            removed: get(&meter.removed),
            removals_failed: get(&meter.removals_failed),
        }
    }

    /// The combined metrics of topics that are not loaded, such as object deletions for deleted topics.
    #[must_use]
    pub fn unloaded_topic_stats(&self) -> OffloadStats {
        self.stats(&self.0.unknown)
    }

    /// Each tenant's object store usage since the process started, sorted by tenant name. Tenants without
    /// usage are omitted.
    #[must_use]
    pub fn usage_by_tenant(&self) -> Vec<(String, Usage)> {
        self.0.accounts.usage_by_tenant()
    }

    /// A tenant's usage counters.
    #[must_use]
    pub fn for_tenant(&self, tenant: &str) -> Arc<Account> {
        self.0.accounts.of(tenant)
    }

    /// Resets the usage counters of a deleted tenant.
    pub fn clear_usage(&self, tenant: &str) {
        self.0.accounts.clear(tenant);
    }

    /// One tenant's object store usage since the process started.
    #[must_use]
    pub fn usage_of(&self, tenant: &str) -> Usage {
        self.0.accounts.usage_of(tenant)
    }

    /// Returns the usage counters of a topic's tenant, or the `unknown` counters if the topic is `None` or
    /// not loaded.
    pub(crate) fn account(&self, topic: Option<TopicId>) -> Arc<Account> {
        topic.map_or_else(
            || self.0.unknown.account.clone(),
            |topic| self.meter_or_unknown(topic).account.clone(),
        )
    }

    pub(crate) fn now(&self) -> Mono {
        self.0.clock.mono()
    }

    fn since(&self, started: Mono) -> Duration {
        self.now().saturating_sub(started)
    }

    fn slot(&self) -> u64 {
        self.0.clock.wall_ms() / (SLOT_S * 1000)
    }

    /// Records the upload of one object.
    pub(crate) fn uploaded(&self, topic: TopicId, bytes: u64, ledgers: u64) {
        let meter = self.meter_or_unknown(topic);
        meter.offloaded.lock().add(self.slot(), bytes);
        meter.objects.fetch_add(1, Ordering::Relaxed);
        meter.ledgers.fetch_add(ledgers, Ordering::Relaxed);
    }

    /// Records a failed offload. `is_store_failure` means that the object store caused the failure.
    pub(crate) fn not_offloaded(&self, topic: TopicId, is_store_failure: bool, ledgers: u64) {
        let meter = self.meter_or_unknown(topic);
        meter.offload_errors.fetch_add(ledgers, Ordering::Relaxed);
        meter.write_errors.fetch_add(if is_store_failure { ledgers } else { 0 }, Ordering::Relaxed);
    }

    /// Records the duration of a bookie read that feeds an upload.
    pub(crate) fn ledger_read(&self, topic: TopicId, started: Mono) {
        self.meter_or_unknown(topic).ledger.add(self.since(started));
    }

    /// Records a read of an index or of data blocks. `bytes` is `None` if the read failed.
    pub(crate) fn read_back(&self, topic: TopicId, started: Mono, index: bool, bytes: Option<u64>) {
        let meter = self.meter_or_unknown(topic);
        match bytes {
            Some(bytes) => {
                meter.read.lock().add(self.slot(), bytes);
                meter.read_bytes.fetch_add(bytes, Ordering::Relaxed);
                if index { &meter.index } else { &meter.data }.add(self.since(started));
            }
            None => {
                meter.read_errors.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Records an object deletion, which succeeded if `done`.
    pub(crate) fn removal(&self, topic: TopicId, done: bool) {
        let meter = self.meter_or_unknown(topic);
        if done { &meter.removed } else { &meter.removals_failed }.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cost::{Kind, UNKNOWN};
    use geminga_common::clock::ManualClock;

    #[test]
    fn rates_cover_the_last_minute() {
        let clock = Arc::new(ManualClock::at_wall_ms(1_000_000));
        let meters = Meters::new(clock.clone());
        let meter = meters.for_topic(TopicId(1), "t");
        let rate = || meters.stats(&meter).offload_rate;
        meters.uploaded(TopicId(1), 600, 1);
        assert_eq!(rate(), 10.0);
        clock.advance(Duration::from_secs(30));
        meters.uploaded(TopicId(1), 1_200, 1);
        assert_eq!(rate(), 30.0);
        clock.advance(Duration::from_secs(30));
        assert_eq!(rate(), 20.0, "the first upload has left the window");
        clock.advance(Duration::from_secs(3_600));
        assert_eq!(rate(), 0.0);
        meters.uploaded(TopicId(1), 60, 1);
        assert_eq!(rate(), 1.0);
    }

    #[test]
    fn bytes_read_are_reported_as_a_rate_and_a_total() {
        let clock = Arc::new(ManualClock::at_wall_ms(1_000_000));
        let meters = Meters::new(clock.clone());
        let meter = meters.for_topic(TopicId(1), "t");
        let started = meters.now();
        meters.read_back(TopicId(1), started, true, Some(100));
        meters.read_back(TopicId(1), started, false, Some(500));
        meters.read_back(TopicId(1), started, false, None);
        let read_stats = || (meters.stats(&meter).read_rate, meters.stats(&meter).read_bytes);
        assert_eq!(read_stats(), (10.0, 600));
        clock.advance(Duration::from_secs(3_600));
        assert_eq!(read_stats(), (0.0, 600));
    }

    #[test]
    fn a_tenants_account_outlives_its_topics() {
        let meters = Meters::new(Arc::new(ManualClock::at_wall_ms(0)));
        let one = meters.for_topic(TopicId(1), "a");
        let two = meters.for_topic(TopicId(2), "a");
        meters.account(Some(TopicId(1))).request(Kind::Put, 10);
        meters.account(Some(TopicId(2))).request(Kind::Get, 0);
        drop((one, two));
        meters.account(Some(TopicId(1))).request(Kind::Delete, 0);
        meters.account(None).request(Kind::Get, 0);
        let _again = meters.for_topic(TopicId(1), "a");
        meters.account(Some(TopicId(1))).received(5);
        let of_a = Usage { requests: [1, 1, 0, 0, 0, 0], sent: 10, received: 5, ..Usage::default() };
        let of_unknown = Usage { requests: [0, 1, 0, 0, 1, 0], ..Usage::default() };
        assert_eq!(meters.usage_by_tenant(), [("a".to_owned(), of_a), (UNKNOWN.to_owned(), of_unknown)]);
    }

    #[test]
    fn metrics_are_dropped_with_their_topic_and_unloaded_topics_share_one_meter() {
        let meters = Meters::new(Arc::new(ManualClock::at_wall_ms(0)));
        let held = meters.for_topic(TopicId(1), "t");
        meters.removal(TopicId(1), true);
        meters.removal(TopicId(2), false);
        assert_eq!((meters.stats(&held).removed, meters.unloaded_topic_stats().removals_failed), (1, 1));
        drop(held);
        assert_eq!(
            meters.stats(&meters.for_topic(TopicId(1), "t")),
            OffloadStats::default(),
            "a reloaded topic starts from zero"
        );
        let kept: Vec<_> = (0..1000).map(|n| meters.for_topic(TopicId(n), "t")).collect();
        drop(kept);
        let _one = meters.for_topic(TopicId(5_000), "t");
        for n in 0..10_000 {
            let _dropped = meters.for_topic(TopicId(10_000 + n), "t");
        }
        assert!(meters.0.topics.lock().meters.len() <= 2_048, "dropped meters are pruned");
    }
}
