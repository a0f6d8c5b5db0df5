//! The stores on which the offline admin commands work.

use crate::config::broker::Config;
use crate::{config, failure, metadata};
use geminga_broker::TablesConfig;
use geminga_common::clock::SystemClock;
use geminga_common::error::Code;
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::metadata::MetadataStore;
use geminga_common::tasks::TaskGroup;
use geminga_offload::blob::store;
use geminga_offload::meters::Meters;
use geminga_recovery::Store;
use geminga_recovery::fsck::Jobs;
use std::path::Path;
use std::sync::Arc;

/// The metadata store and object store settings of a broker or standalone server.
pub(crate) struct Storage {
    pub(crate) metadata: Arc<dyn MetadataStore>,
    pub(crate) cluster: String,
    pub(crate) tables: TablesConfig,
    pub(crate) offload: geminga_offload::Config,
    /// A standalone server's data directory lock. While it is held, no other process can open the metadata.
    pub(crate) lock: Option<Box<dyn std::any::Any + Send + Sync>>,
}

impl Storage {
    /// Opens the configured object stores, without a request.
    pub(crate) fn open_stores(&self) -> anyhow::Result<Vec<Store>> {
        let invalid = |error: &dyn std::fmt::Display| failure::coded(Code::CONFIG_INVALID, error);
        self.offload.validate().map_err(|error| invalid(&error))?;
        let clock = SystemClock::shared();
        let meters = Meters::new(clock.clone());
        let mut stores = Vec::new();
        for (name, config) in self.offload.each_store().into_iter().filter(|_| self.offload.enabled()) {
            let blobs = store::open(&config, clock.clone(), &meters, LowPriorityPool::inline());
            let blobs = blobs.map_err(|error| invalid(&name.label(error)))?;
            stores.push(Store { name, place: config.location(), blobs });
        }
        Ok(stores)
    }

    pub(crate) fn table_jobs(&self) -> Jobs {
        Jobs::new(
            &self.tables,
            self.metadata.clone(),
            &self.cluster,
            SystemClock::shared(),
            LowPriorityPool::inline(),
        )
    }
}

/// Opens a cluster's metadata for an admin command.
pub(crate) async fn of_cluster(file: Option<&Path>, tasks: &TaskGroup) -> anyhow::Result<Storage> {
    let config: Config = config::load("broker", file, &[])?;
    let metadata = metadata::open(&config.metadata, &config.cluster, tasks).await?;
    metadata::check_cluster_name(&metadata, &config.cluster, metadata::Expect::MaybeNew).await;
    Ok(Storage {
        metadata,
        cluster: config.cluster,
        offload: config.offload,
        tables: config.service.tables,
        lock: None,
    })
}
