//! Other clusters: their names, addresses and credentials.

mod names;
mod remote_cluster;

pub use names::{
    ClusterNames, PREFIX, is_replicator, producer_name, source_cluster, subscription_name, target_cluster,
};
pub use remote_cluster::{Endpoint, Login, RemoteCluster, TlsFiles, addresses};
