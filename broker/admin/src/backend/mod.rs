//! Runs the handlers' operations on the broker core, and converts the results to Pulsar's form.

mod backlog_analysis;
pub(crate) mod message_count;
mod operations;
mod partition_figures;
mod positions;
mod replication_stats;
mod stats;
mod topic_requests;
mod topic_stats;

pub(crate) use message_count::make_exact;
pub(crate) use partition_figures::{clients, storage_bytes};
pub use topic_requests::Backend;
pub(crate) use topic_requests::api_error;
