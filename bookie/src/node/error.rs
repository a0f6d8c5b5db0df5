//! Errors that prevent a node from starting, or stop it.

use crate::OpenError;
use geminga_common::error::{Code, Coded};
use geminga_common::metadata::MetaError;
use geminga_common::metadata::cluster_level::LevelError;
use std::net::SocketAddr;

/// Why a node did not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The store did not open.
    #[error("opening the store: {0}")]
    Open(#[from] OpenError),
    /// The listen address could not be bound.
    #[error("cannot listen on {address}: {error}")]
    Listen {
        /// The listen address.
        address: SocketAddr,
        /// The cause.
        error: std::io::Error,
    },
    /// Another live process, with a different store, is registered under this bookie's name.
    #[error("another bookie named {0} is running with a different store; give this bookie a unique name")]
    NameTaken(String),
    /// Another live process runs under this bookie's name with a clone of this store.
    #[error(
        "bookie {id} is already running at {address} with the same store; its machine or directory may have \
         been cloned. Nothing was registered. Give a clone an empty data directory and a unique name; if \
         nothing runs at that address, start this bookie again"
    )]
    CloneRunning {
        /// The bookie name that both processes use.
        id: String,
        /// The address of the process that runs the other copy of the store.
        address: String,
    },
    /// A clone of this store was started while this node was running.
    #[error(
        "a copy of the store of bookie {id} was started at {address}: neither has all acknowledged entries, \
         so both are marked as having lost data. Run only one of the two; it is repaired from the other \
         bookies"
    )]
    CloneStarted {
        /// The bookie name that both processes use.
        id: String,
        /// The address of the process that runs the other copy of the store.
        address: String,
    },
    /// The bookie's record says that the store has lost data. The node restarts in the data-loss state.
    #[error(
        "a copy of the store of bookie {0} ran at the same time, so this store lacks the entries that the \
         copy acknowledged"
    )]
    MarkedDataLoss(String),
    /// Another store has registered under this bookie's name. This node restarts, and fails to start if the
    /// other process is alive.
    #[error("another process has registered as bookie {0} with different data; names must be unique")]
    Replaced(String),
    /// The store belongs to another cluster with the same name.
    #[error(
        "the store belongs to cluster {store:016x}, but the metadata belongs to cluster {metadata:016x} of \
         the same name; nothing was changed. Correct --metadata or --data-dir. Only if this metadata \
         replaces the cluster's lost metadata, remove the file CLUSTER from the store's directory"
    )]
    OtherCluster {
        /// The cluster id in the store's `CLUSTER` file.
        store: u64,
        /// The cluster id in the metadata store.
        metadata: u64,
    },
    /// The store's `CLUSTER` file is unreadable, and this cluster has no record of the store.
    #[error(
        "the file CLUSTER cannot be read and the metadata has no record of this store, so it may belong to \
         another cluster; nothing was registered. Correct --metadata or --data-dir. Only if the store \
         belongs to this cluster, remove that file"
    )]
    ClusterUnknown,
    /// The store is known to the cluster under another name.
    #[error(
        "the data directory holds the store of bookie {other}, not of {id}: were directories \
         swapped, or was the name changed? \
         Put this bookie's own directory back, or start it as {other}; nothing was registered"
    )]
    OtherBookie {
        /// The bookie name that this process was configured with.
        id: String,
        /// The name under which the store is registered.
        other: String,
    },
    /// The cluster has decommissioned this store: no ledger depends on it any more.
    #[error("the cluster has decommissioned the store of bookie {0}; start it with an empty data directory")]
    Retired(String),
    /// The bookie's record in the metadata store cannot be decoded.
    #[error("the record of bookie {0} in metadata cannot be read; it may be of a newer version")]
    Record(String),
    /// The cluster level is too high for this build, or unreadable.
    #[error(transparent)]
    Level(LevelError),
    /// A metadata operation failed.
    #[error(transparent)]
    Metadata(#[from] MetaError),
    /// A write or sync failed, and the store has stopped.
    #[error("the store stopped after a disk error; see the log, repair the volume and start again")]
    Failed,
    /// The store lost data, and no ledger depends on its incarnation any more. It can restart under a new
    /// incarnation.
    #[error("no ledger depends on the data that this store lost; it restarts under a new incarnation")]
    Released,
    /// The cluster metadata was rolled back while the node was running. The node restarts and waits until an
    /// operator restores newer metadata or accepts the rollback.
    #[error("metadata rollback detected: bookie {0} has seen newer metadata than etcd holds now")]
    MetadataRollback(String),
    /// Shutdown was requested before the node was ready.
    #[error("the bookie was stopped before it was ready")]
    Stopped,
    /// The bookie's gRPC server stopped unexpectedly.
    #[error("the bookie's gRPC service ended: {0}")]
    Service(String),
}

/// Failures of the metadata store become [`NodeError::Metadata`], so that they are retried like any other.
impl From<LevelError> for NodeError {
    fn from(error: LevelError) -> Self {
        match error {
            LevelError::Metadata(error) => Self::Metadata(error),
            error => Self::Level(error),
        }
    }
}

impl Coded for NodeError {
    fn code(&self) -> Code {
        match self {
            Self::Open(error) => error.code(),
            Self::Listen { .. } => Code::PORT_IN_USE,
            Self::OtherBookie { .. } | Self::OtherCluster { .. } | Self::ClusterUnknown => {
                Code::DATA_DIRECTORY_FOREIGN
            }
            Self::NameTaken(_)
            | Self::Replaced(_)
            | Self::CloneRunning { .. }
            | Self::CloneStarted { .. } => Code::BOOKIE_NAME_TAKEN,
            Self::Retired(_) => Code::BOOKIE_RETIRED,
            Self::Record(_) => Code::FORMAT_TOO_NEW,
            Self::Level(error) => error.code(),
            Self::Metadata(_) => Code::METADATA_UNAVAILABLE,
            Self::Failed => Code::DISK_FAILED,
            Self::Released | Self::MarkedDataLoss(_) => Code::DATA_LOSS,
            Self::MetadataRollback(_) => Code::METADATA_OLDER,
            Self::Stopped => Code::SHUTTING_DOWN,
            Self::Service(_) => Code::INTERNAL,
        }
    }
}
