//! The requests with which clients find brokers, partition leaders and coordinators.

mod brokers;
mod metadata;

pub(crate) use brokers::{describe_cluster, find_coordinator};
pub(crate) use metadata::{describe_partitions, metadata};
