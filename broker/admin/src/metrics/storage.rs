//! Topics' storage rates, and Pulsar's buckets of write latency and entry size. Unlike the buckets of a
//! Prometheus histogram, these are gauges of entries per minute, and are not cumulative.

use super::super::stats::TopicStats;
use geminga_broker_topic::storage_rates::StorageRates;
use geminga_common::metrics::{Labels, Metric, Page};

const MINUTE: f64 = 60.0;

const fn latency<const BUCKET: usize>(name: &'static str) -> Metric<StorageRates> {
    let help = "Entries written per minute with a latency in this bucket of milliseconds.";
    Metric::gauge(name, help, |s| MINUTE * s.write_latency[BUCKET])
}

const fn size<const BUCKET: usize>(name: &'static str) -> Metric<StorageRates> {
    let help = "Entries appended per minute with a size in this bucket.";
    Metric::gauge(name, help, |s| MINUTE * s.entry_size[BUCKET])
}

const TOPIC: &[Metric<StorageRates>] = &[
    Metric::gauge("pulsar_storage_write_rate", "Entries written per second.", write_rate),
    Metric::gauge("pulsar_storage_read_rate", "Entries read from storage per second.", |s| s.reads),
    latency::<0>("pulsar_storage_write_latency_le_0_5"),
    latency::<1>("pulsar_storage_write_latency_le_1"),
    latency::<2>("pulsar_storage_write_latency_le_5"),
    latency::<3>("pulsar_storage_write_latency_le_10"),
    latency::<4>("pulsar_storage_write_latency_le_20"),
    latency::<5>("pulsar_storage_write_latency_le_50"),
    latency::<6>("pulsar_storage_write_latency_le_100"),
    latency::<7>("pulsar_storage_write_latency_le_200"),
    latency::<8>("pulsar_storage_write_latency_le_1000"),
    latency::<9>("pulsar_storage_write_latency_overflow"),
    Metric::gauge("pulsar_storage_write_latency_count", "Entries written per minute.", |s| {
        MINUTE * write_rate(s)
    }),
    Metric::gauge("pulsar_storage_write_latency_sum", "Microseconds of write latency per minute.", |s| {
        MINUTE * s.write_micros
    }),
    size::<0>("pulsar_entry_size_le_128"),
    size::<1>("pulsar_entry_size_le_512"),
    size::<2>("pulsar_entry_size_le_1_kb"),
    size::<3>("pulsar_entry_size_le_2_kb"),
    size::<4>("pulsar_entry_size_le_4_kb"),
    size::<5>("pulsar_entry_size_le_16_kb"),
    size::<6>("pulsar_entry_size_le_100_kb"),
    size::<7>("pulsar_entry_size_le_1_mb"),
    // Pulsar exports the first name, and its dashboards read the second.
    size::<8>("pulsar_entry_size_le_overflow"),
    size::<8>("pulsar_entry_size_overflow"),
    Metric::gauge("pulsar_entry_size_count", "Entries appended per minute.", |s| {
        MINUTE * s.entry_size.iter().sum::<f64>()
    }),
    Metric::gauge("pulsar_entry_size_sum", "Bytes appended per minute.", |s| MINUTE * s.entry_bytes),
];

const BROKER: &[Metric<StorageRates>] = &[
    Metric::gauge("pulsar_broker_storage_write_rate", "Entries written per second.", write_rate),
    Metric::gauge("pulsar_broker_storage_read_rate", "Entries read from storage per second.", |s| s.reads),
];

fn write_rate(rates: &StorageRates) -> f64 {
    rates.write_latency.iter().sum()
}

fn active<'a>(topics: &[&'a TopicStats]) -> Vec<&'a StorageRates> {
    topics.iter().filter_map(|topic| topic.metrics.storage_rates.as_deref()).collect()
}

/// Adds the sums over topics, unless none of them has used its storage since it was loaded.
pub(super) fn add_topics(page: &mut Page, labels: &Labels, topics: &[&TopicStats]) {
    let rates = active(topics);
    if !rates.is_empty() {
        page.add_sums(TOPIC, labels, &rates);
    }
}

pub(super) fn add_broker(page: &mut Page, cluster: &Labels, topics: &[&TopicStats]) {
    page.add_sums(BROKER, cluster, &active(topics));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_summed_over_active_topics_and_count_entries_per_minute() {
        let mut rates = StorageRates::default();
        rates.write_latency[2] = 2.0;
        rates.write_latency[9] = 1.0;
        rates.entry_size[8] = 3.0;
        let idle = TopicStats::unused();
        let mut busy = idle.clone();
        busy.metrics.storage_rates = Some(Box::new(rates));
        let page = |topics: &[&TopicStats]| {
            let mut page = Page::default();
            add_topics(&mut page, &Labels::cluster("c"), topics);
            page.encode()
        };
        assert_eq!(page(&[&idle]), "");
        let text = page(&[&busy, &idle, &busy]);
        for (name, value) in [
            ("storage_write_rate", 6),
            ("storage_write_latency_le_5", 240),
            ("storage_write_latency_le_10", 0),
            ("storage_write_latency_count", 360),
            ("entry_size_overflow", 360),
            ("entry_size_le_overflow", 360),
        ] {
            assert!(
                text.contains(&format!("pulsar_{name}{{cluster=\"c\"}} {value}.0\n")),
                "{name} in {text}"
            );
        }
    }
}
