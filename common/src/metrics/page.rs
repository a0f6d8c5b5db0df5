//! Collects the samples of one scrape and encodes them in the Prometheus text format, version 0.0.4.
//!
//! Metrics are named here as they appear on the page, including `_total`. The format is not OpenMetrics,
//! because OpenMetrics forbids some of Pulsar's names.

use super::HistogramSnapshot;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// Label names and values, in the order in which they are exported. Values may hold any text. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Labels(Arc<Vec<(&'static str, String)>>);

impl Labels {
    /// Creates a label set with only the `cluster` label, which every sample has.
    #[must_use]
    pub fn cluster(name: &str) -> Self {
        Self(Arc::new(vec![("cluster", name.to_owned())]))
    }

    /// Returns a copy of this label set with one label appended.
    #[must_use]
    pub fn with(&self, name: &'static str, value: impl fmt::Display) -> Self {
        Self(Arc::new(self.0.iter().cloned().chain([(name, value.to_string())]).collect()))
    }
}

/// A counter or gauge whose value is read from a `T`, for [`Page::add_all`].
#[derive(Debug)]
pub struct Metric<T> {
    name: &'static str,
    help: &'static str,
    is_counter: bool,
    read: fn(&T) -> f64,
}

impl<T> Metric<T> {
    /// Describes a gauge.
    #[must_use]
    pub const fn gauge(name: &'static str, help: &'static str, read: fn(&T) -> f64) -> Self {
        Self { name, help, is_counter: false, read }
    }

    /// Describes a counter; see [`Page::counter`].
    #[must_use]
    pub const fn counter(name: &'static str, help: &'static str, read: fn(&T) -> f64) -> Self {
        Self { name, help, is_counter: true, read }
    }
}

#[derive(Debug)]
enum Value {
    Number(f64),
    Histogram(Box<HistogramSnapshot>),
}

#[derive(Debug)]
struct Family {
    help: &'static str,
    kind: MetricType,
    samples: Vec<(Labels, Value)>,
}

/// The Prometheus samples of one scrape. They may be added in any order and are grouped by metric name.
#[derive(Debug, Default)]
pub struct Page {
    families: BTreeMap<&'static str, Family>,
}

impl Page {
    /// Adds a sample of a gauge.
    pub fn gauge(&mut self, name: &'static str, help: &'static str, labels: &Labels, value: f64) {
        self.add(name, help, MetricType::Gauge, labels, Value::Number(value));
    }

    /// Adds a sample of a counter. A counter whose name does not end in `_total` is exported as `untyped`,
    /// because the encoder would otherwise rename it.
    pub fn counter(&mut self, name: &'static str, help: &'static str, labels: &Labels, value: f64) {
        let kind = if name.ends_with("_total") { MetricType::Counter } else { MetricType::Unknown };
        self.add(name, help, kind, labels, Value::Number(value));
    }

    /// Adds the buckets, sum and count of a histogram.
    pub fn histogram(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: &Labels,
        snapshot: HistogramSnapshot,
    ) {
        self.add(name, help, MetricType::Histogram, labels, Value::Histogram(Box::new(snapshot)));
    }

    /// Adds one sample for each of `metrics`, with the value that it reads from `stats`.
    pub fn add_all<T>(&mut self, metrics: &[Metric<T>], labels: &Labels, stats: &T) {
        self.add_sums(metrics, labels, &[stats]);
    }

    /// Adds one sample for each of `metrics`, with the sum of the values that it reads from each of `all`.
    pub fn add_sums<T>(&mut self, metrics: &[Metric<T>], labels: &Labels, all: &[&T]) {
        for metric in metrics {
            let add = if metric.is_counter { Self::counter } else { Self::gauge };
            let sum = all.iter().map(|stats| (metric.read)(stats)).reduce(|sum, value| sum + value);
            add(self, metric.name, metric.help, labels, sum.unwrap_or(0.0));
        }
    }

    fn add(
        &mut self,
        name: &'static str,
        help: &'static str,
        kind: MetricType,
        labels: &Labels,
        value: Value,
    ) {
        let family = self.families.entry(name).or_insert_with(|| Family { help, kind, samples: Vec::new() });
        debug_assert!(family.kind == kind && family.help == help, "{name} is defined twice");
        family.samples.push((labels.clone(), value));
    }

    /// Encodes the page. Its media type is [`CONTENT_TYPE`](super::CONTENT_TYPE).
    #[must_use]
    pub fn encode(self) -> String {
        let mut registry = Registry::default();
        let mut text = String::new();
        registry.register_collector(Box::new(Families(self.families)));
        prometheus_text::encode(&mut text, &registry).expect("writing to a string cannot fail");
        text
    }
}

#[derive(Debug)]
struct Families(BTreeMap<&'static str, Family>);

impl Collector for Families {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        for (&name, Family { help, kind, samples }) in &self.0 {
            let is_counter = *kind == MetricType::Counter;
            // The encoder appends `_total` to the name of a counter.
            let name = name.strip_suffix("_total").filter(|_| is_counter).unwrap_or(name);
            let mut family = encoder.encode_descriptor(name, help, None, *kind)?;
            for (labels, value) in samples {
                let mut sample = family.encode_family(&*labels.0)?;
                match value {
                    Value::Number(value) if is_counter => {
                        sample.encode_counter::<NoLabelSet, _, f64>(value, None)?;
                    }
                    Value::Number(value) => sample.encode_gauge(value)?,
                    Value::Histogram(h) => {
                        sample.encode_histogram::<NoLabelSet>(h.sum, h.count(), &h.buckets, None)?;
                    }
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_exported_unchanged_and_samples_are_grouped_by_family() {
        let mut page = Page::default();
        let labels = Labels::cluster("c");
        page.gauge("a", "A gauge.", &labels.with("n", 1), 1.5);
        page.counter("b_total", "A counter.", &labels, 2.0);
        page.counter("c_times", "A counter with one of Pulsar's names.", &labels, 3.0);
        page.gauge("a", "A gauge.", &labels.with("n", 2), -1.0);
        let expected = r#"# HELP a A gauge.
# TYPE a gauge
a{cluster="c",n="1"} 1.5
a{cluster="c",n="2"} -1.0
# HELP b_total A counter.
# TYPE b_total counter
b_total{cluster="c"} 2.0
# HELP c_times A counter with one of Pulsar's names.
# TYPE c_times untyped
c_times{cluster="c"} 3.0
"#;
        assert_eq!(page.encode(), expected);
    }

    #[test]
    fn label_values_are_escaped_exactly_once() {
        let mut page = Page::default();
        page.gauge("a", "A gauge.", &Labels::cluster("x\"} 1\nb\\é"), 0.0);
        assert_eq!(page.encode().lines().skip(2).collect::<Vec<_>>(), [r#"a{cluster="x\"} 1\nb\\é"} 0.0"#]);
    }
}
