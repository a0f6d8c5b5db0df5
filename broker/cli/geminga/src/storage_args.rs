//! Opens the storage that the flags of an offline admin command name.

use crate::cli::{StorageArgs, StorageRole};
use crate::standalone;
use crate::storage::{self, Storage};
use geminga_common::tasks::TaskGroup;

impl StorageArgs {
    /// Opens the metadata of a cluster, or of a stopped standalone server.
    pub(crate) async fn open(&self, tasks: &TaskGroup) -> anyhow::Result<Storage> {
        let file = self.config.as_deref();
        match self.role {
            StorageRole::Broker => storage::of_cluster(file, tasks).await,
            StorageRole::Standalone => standalone::storage(file, self.data_dir.as_deref(), tasks),
        }
    }
}
