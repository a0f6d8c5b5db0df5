//! Prometheus metrics: the page that a scrape returns, histograms, and the metrics of the process.
//!
//! Most values are read at scrape time from stats that exist anyway, and are added to a [`Page`]. Only
//! histograms and summaries are recorded for the sake of metrics.

mod calls;
mod counted;
mod histogram;
mod page;
mod process;
mod sources;
mod summary;

pub use calls::{CallMetrics, CallNames};
pub use counted::Counted;
pub use histogram::{HistogramSnapshot, LatencyHistogram, SizeHistogram};
pub use page::{Labels, Metric, Page};
pub use process::{add_connections, add_process, cpu_seconds};
pub use prometheus_client::encoding::prometheus_text::CONTENT_TYPE;
pub use prometheus_client::metrics::counter::Counter;
pub use prometheus_client::metrics::gauge::Gauge;
pub use sources::{Registration, add_registered, register};
pub use summary::{LatencySummary, SummaryNames};
