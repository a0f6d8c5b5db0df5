//! The rates of a topic's storage writes and reads, in Pulsar's latency and size buckets.

use geminga_broker_rules::meter::Meter;
use geminga_common::clock::Mono;
use std::time::Duration;

/// Upper bounds of the write latency buckets, in microseconds. One more bucket takes longer writes.
const LATENCY_BOUNDS: [u64; 9] = [500, 1_000, 5_000, 10_000, 20_000, 50_000, 100_000, 200_000, 1_000_000];
/// Upper bounds of the entry size buckets, in bytes. One more bucket takes larger entries.
const SIZE_BOUNDS: [u64; 8] = [128, 512, 1 << 10, 2 << 10, 4 << 10, 16 << 10, 100 << 10, 1 << 20];

/// A topic's storage activity per second.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct StorageRates {
    /// Written entries in each latency bucket.
    pub write_latency: [f64; 10],
    /// The sum of their latencies, in microseconds.
    pub write_micros: f64,
    /// Appended entries in each size bucket.
    pub entry_size: [f64; 9],
    /// The sum of their sizes.
    pub entry_bytes: f64,
    /// Entries read from bookies or the object store.
    pub reads: f64,
}

struct Meters {
    /// The buckets, followed by the sum. `sizes` has the same layout.
    latencies: Meter<11>,
    sizes: Meter<10>,
    reads: Meter<1>,
    read_total: u64,
}

/// Measures a topic's storage activity. It allocates nothing until there is some.
#[derive(Default)]
pub(crate) struct StorageMeter(Option<Box<Meters>>);

impl StorageMeter {
    fn meters(&mut self, now: Mono) -> &mut Meters {
        self.0.get_or_insert_with(|| {
            let latencies = Meter::new(now);
            let sizes = Meter::new(now);
            let reads = Meter::new(now);
            Box::new(Meters { latencies, sizes, reads, read_total: 0 })
        })
    }

    pub(crate) fn appended(&mut self, sizes: impl Iterator<Item = usize>, now: Mono) {
        let mut counts = [0; 10];
        for size in sizes {
            counts[SIZE_BOUNDS.partition_point(|bound| *bound < size as u64)] += 1;
            counts[9] += size as u64;
        }
        self.meters(now).sizes.add(counts, now);
    }

    pub(crate) fn written(&mut self, entries: u64, latency: Duration, now: Mono) {
        let mut counts = [0; 11];
        let micros = latency.as_micros() as u64;
        counts[LATENCY_BOUNDS.partition_point(|bound| *bound < micros)] = entries;
        counts[10] = entries * micros;
        self.meters(now).latencies.add(counts, now);
    }

    /// Takes the number of entries that the log has read from storage since it was opened.
    pub(crate) fn set_read_total(&mut self, total: u64, now: Mono) {
        let known = self.0.as_ref().map_or(0, |meters| meters.read_total);
        if total > known {
            let meters = self.meters(now);
            meters.reads.add([total - known], now);
            meters.read_total = total;
        }
    }

    /// `None` if the topic has not used its storage since it was loaded.
    pub(crate) fn rates(&self, now: Mono) -> Option<Box<StorageRates>> {
        let meters = self.0.as_ref()?;
        let [write_latency @ .., write_micros] = meters.latencies.rates(now);
        let [entry_size @ .., entry_bytes] = meters.sizes.rates(now);
        let [reads] = meters.reads.rates(now);
        Some(Box::new(StorageRates { write_latency, write_micros, entry_size, entry_bytes, reads }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_includes_its_bound_and_an_unused_topic_has_no_rates() {
        let mut meter = StorageMeter::default();
        let start = Mono::ZERO;
        meter.set_read_total(0, start);
        assert_eq!(meter.rates(start), None);
        meter.appended([128, 129, 129, (1 << 20) + 2].into_iter(), start);
        meter.written(3, Duration::from_millis(1), start);
        meter.written(1, Duration::from_secs(2), start);
        [4, 4, 10].into_iter().for_each(|total| meter.set_read_total(total, start));
        let expected = StorageRates {
            write_latency: [0.0, 1.5, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.5],
            write_micros: 1_001_500.0,
            entry_size: [0.5, 1.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.5],
            entry_bytes: 524_482.0,
            reads: 5.0,
        };
        assert_eq!(meter.rates(Mono::from_secs(2)).as_deref(), Some(&expected));
    }
}
