//! The stores on which the offline admin commands work.

use crate::config::broker::Config;
use crate::{config, metadata};
use geminga_common::metadata::MetadataStore;
use geminga_common::tasks::TaskGroup;
use std::path::Path;
use std::sync::Arc;

/// The metadata store and object store settings of a broker or standalone server.
pub(crate) struct Storage {
    pub(crate) metadata: Arc<dyn MetadataStore>,
    pub(crate) cluster: String,
    pub(crate) offload: geminga_offload::Config,
    /// A standalone server's data directory lock. While it is held, no other process can open the metadata.
    pub(crate) lock: Option<Box<dyn std::any::Any + Send + Sync>>,
}

/// Opens a cluster's metadata for an admin command.
pub(crate) async fn of_cluster(file: Option<&Path>, tasks: &TaskGroup) -> anyhow::Result<Storage> {
    let config: Config = config::load("broker", file, &[])?;
    let metadata = metadata::open(&config.metadata, &config.cluster, tasks).await?;
    metadata::check_cluster_name(&metadata, &config.cluster, metadata::Expect::MaybeNew).await;
    Ok(Storage { metadata, cluster: config.cluster, offload: config.offload, lock: None })
}
