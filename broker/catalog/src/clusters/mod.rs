//! Other clusters: their names, addresses and credentials.

mod names;

pub use geminga_api::clusters::{Endpoint, Login, RemoteCluster, TlsFiles, addresses};
pub use names::{
    ClusterNames, PREFIX, is_replicator, producer_name, source_cluster, subscription_name, target_cluster,
};
