//! Implements [`crate::api::BrokerApi`] with the admin interface of the broker core.

mod backlog_analysis;
mod message_count;
mod operations;
mod positions;
mod replication_stats;
mod stats;
mod topic_requests;
mod topic_stats;

pub use topic_requests::Backend;
pub(crate) use topic_requests::api_error;
