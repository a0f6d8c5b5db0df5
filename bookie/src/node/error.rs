//! Why a node does not start, or ends.

use crate::OpenError;
use geminga_common::error::{Code, Coded};
use geminga_common::metadata::MetaError;
use geminga_common::metadata::level::LevelError;
use std::net::SocketAddr;

/// Why a node did not start, or ended.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The store did not open.
    #[error("opening the store: {0}")]
    Open(#[from] OpenError),
    /// It cannot listen there.
    #[error("cannot listen on {address}: {error}")]
    Listen {
        /// Address.
        address: SocketAddr,
        /// Why.
        error: std::io::Error,
    },
    /// Another process lives under this name, with another store.
    #[error("another bookie named {0} is alive, with another store; give this one a name of its own")]
    NameTaken(String),
    /// Another process lives under this name, with a copy of this store.
    #[error(
        "bookie {id} is alive at {address} with this very store: was its machine or its directory copied? Nothing was \
         registered. A copy wants an empty data directory and a name of its own; if nothing runs there, start this one again"
    )]
    TwinLives {
        /// Both their name.
        id: String,
        /// Where the other one listens.
        address: String,
    },
    /// A copy of this store was started while this one ran.
    #[error(
        "a copy of the store of bookie {id} was started at {address}: neither has all that was acknowledged, so both count as damaged, and \
         the other bookies' copies heal what stays. Run only one of the two"
    )]
    TwinStarted {
        /// Both their name.
        id: String,
        /// Where the other one listens.
        address: String,
    },
    /// The cluster's record says that the store has lost data: it starts again, as one that has.
    #[error(
        "a copy of the store of bookie {0} ran beside this one, which therefore lacks what that acknowledged"
    )]
    Condemned(String),
    /// Another store has registered under this name: it starts again, which is refused if that one lives.
    #[error("another store has registered as bookie {0}")]
    Replaced(String),
    /// The store has served another cluster of the same name.
    #[error(
        "the store has served cluster {store:016x}, these metadata are those of {metadata:016x}, of the same name; nothing was changed. \
         Correct --metadata or --data-dir. Only if they took the place of this store's own metadata, which were lost: remove the file CLUSTER \
         from its directory"
    )]
    OtherCluster {
        /// The id on the disk.
        store: u64,
        /// The id in the metadata.
        metadata: u64,
    },
    /// The store cannot tell which cluster it has served, and this one does not know it.
    #[error(
        "the file CLUSTER cannot be read, and these metadata do not know the store: it may be another cluster's; nothing was registered. \
         Correct --metadata or --data-dir. Only if it is this cluster's: remove that file"
    )]
    ClusterUnknown,
    /// The store is known to the cluster under another name.
    #[error(
        "the data directory holds the store of bookie {other}, not of {id}: were directories swapped, or was the name changed? \
         Put this bookie's own directory back, or start it as {other}; nothing was registered"
    )]
    OtherBookie {
        /// Who started.
        id: String,
        /// Whose store it is.
        other: String,
    },
    /// The cluster has given this store up: ledgers no longer count on it.
    #[error("the cluster has given up the store of bookie {0}; start it with an empty data directory")]
    Retired(String),
    /// The record in metadata cannot be read.
    #[error("the record of bookie {0} in metadata cannot be read; it may be of a newer version")]
    Record(String),
    /// The cluster level is too high for this build, or unreadable.
    #[error(transparent)]
    Level(LevelError),
    /// Metadata refuses.
    #[error(transparent)]
    Metadata(#[from] MetaError),
    /// A write or sync failed: the store takes nothing any more.
    #[error("the store has failed; see the log, repair the volume, start again")]
    Failed,
    /// The store lost something, and the cluster has let go of what it was: it may start again as another.
    #[error("the cluster has let go of the damaged store; it becomes a new one")]
    Released,
    /// Somebody put older metadata back while it ran: it starts again, and waits.
    #[error("the cluster's metadata are older than what bookie {0} has seen of them")]
    MetadataOlder(String),
    /// Told to stop before it was ready.
    #[error("stopped before it was ready")]
    Stopped,
    /// The service ended.
    #[error("the service ended: {0}")]
    Service(String),
}

/// Store failures become [`NodeError::Metadata`], so that they are retried like any other.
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
            Self::NameTaken(_) | Self::Replaced(_) | Self::TwinLives { .. } | Self::TwinStarted { .. } => {
                Code::BOOKIE_NAME_TAKEN
            }
            Self::Retired(_) => Code::BOOKIE_RETIRED,
            Self::Record(_) => Code::FORMAT_TOO_NEW,
            Self::Level(error) => error.code(),
            Self::Metadata(_) => Code::METADATA_UNAVAILABLE,
            Self::Failed => Code::DISK_FAILED,
            Self::Released | Self::Condemned(_) => Code::DATA_LOSS,
            Self::MetadataOlder(_) => Code::METADATA_OLDER,
            Self::Stopped => Code::SHUTTING_DOWN,
            Self::Service(_) => Code::INTERNAL,
        }
    }
}
