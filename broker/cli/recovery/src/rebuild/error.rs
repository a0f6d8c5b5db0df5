//! Errors that end a rebuild.

use crate::fsck::FsckError;
use geminga_broker_catalog::NamespaceError;
use geminga_broker_storage::managed_ledger::record::RecordError;
use geminga_common::error::{Code, Coded};
use geminga_common::metadata::MetaError;
use geminga_common::metadata::cluster_level::LevelError;
use geminga_offload::blob::BlobError;
use geminga_offload::identity::StoreId;
use geminga_offload::verify::ObjectError;

/// Why planning or applying a rebuild failed. The next run skips the work that was completed.
#[derive(Debug, thiserror::Error)]
pub enum RebuildError {
    /// The metadata or the bucket cannot be read, or they do not belong together.
    #[error(transparent)]
    Check(#[from] FsckError),
    /// The bucket has no identity object, which marks it as a cluster's own, for this cluster name.
    #[error(
        "the object store {0} holds no data of a cluster named {1}. Check offload.url and the cluster name"
    )]
    Unclaimed(String, String),
    /// The metadata has no record of the bucket, so the operator must confirm taking it over with `--adopt`.
    #[error(
        "the object store {here} belongs to {owner}, and this cluster's metadata has no record of it. If \
         the original metadata is lost and no broker still uses the store, pass --adopt {id}"
    )]
    NotAdopted {
        /// The name of the object store.
        here: String,
        /// The cluster that the object store belongs to.
        owner: String,
        /// The bucket's identity, which the operator must pass with `--adopt`.
        id: StoreId,
    },
    /// Brokers are running, but a rebuild needs all of them stopped.
    #[error(
        "brokers of this cluster are running ({0}). Stop them first, or they could reuse the ids of the \
         bucket's ledgers"
    )]
    Running(String),
    /// A tenant, namespace, partition count or policy record cannot be read or written.
    #[error("{0}: {1}")]
    Namespace(String, NamespaceError),
    /// An id counter cannot be decoded.
    #[error("the counter {0} cannot be read: {1}; use a build as new as the brokers'")]
    Counter(String, RecordError),
    /// The cluster level cannot be read.
    #[error(transparent)]
    Level(#[from] LevelError),
    /// The state of a topic cannot be uploaded.
    #[error("cannot write a topic's state to the object store: {0}")]
    Upload(#[from] ObjectError),
    /// Another process is writing the same records.
    #[error("another process is changing {0}. Stop it and run the command again")]
    Contended(String),
}

impl From<MetaError> for RebuildError {
    fn from(error: MetaError) -> Self {
        RebuildError::Check(error.into())
    }
}

impl From<BlobError> for RebuildError {
    fn from(error: BlobError) -> Self {
        RebuildError::Check(error.into())
    }
}

impl Coded for RebuildError {
    fn code(&self) -> Code {
        match self {
            RebuildError::Check(error) => error.code(),
            RebuildError::Unclaimed(..) => Code::OBJECT_STORE_EMPTY,
            RebuildError::NotAdopted { .. } => Code::OBJECT_STORE_FOREIGN,
            RebuildError::Running(_) => Code::CLUSTER_RUNNING,
            RebuildError::Namespace(..) | RebuildError::Counter(..) => Code::RECORD_UNREADABLE,
            RebuildError::Level(error) => error.code(),
            RebuildError::Upload(error) => error.code(),
            RebuildError::Contended(_) => Code::METADATA_UNKNOWN,
        }
    }
}
