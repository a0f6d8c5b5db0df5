//! The requests with which clients find brokers, partition leaders and coordinators.

mod brokers;
mod log_dirs;
mod metadata;
mod replicas;

pub(crate) use brokers::{describe_cluster, find_coordinator};
pub(crate) use log_dirs::{alter_log_dirs, describe_log_dirs};
pub(crate) use metadata::{describe_partitions, metadata};
pub(crate) use replicas::{elect_leaders, list_reassignments, reassign};
