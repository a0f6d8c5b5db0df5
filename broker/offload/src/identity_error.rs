//! Errors of the store identity check. They are separate from `identity`, which depends on `blob`, because
//! `BlobError` contains them.

use geminga_common::error::{Code, Coded};

/// Why an object store is refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StoreMismatch {
    /// The cluster already has an object store, but the configured store has no identity object to show that
    /// it is the same one.
    #[error(
        "object store {here} has no identity object, but this cluster's offloaded ledgers are in {there}; \
         {}point offload.url and offload.endpoint, or those of the named store, to that store or to a \
         complete copy of it that includes {key}",
        mount_hint(.here)
    )]
    Empty {
        /// The location of the configured object store.
        here: String,
        /// The last known location of the cluster's store.
        there: String,
        /// Key of the identity object.
        key: String,
    },
    /// The cluster already has an object store, but the configured store's identity object holds a different
    /// id.
    #[error(
        "object store {here} belongs to another cluster ({owner}), and this cluster's offloaded ledgers are \
         in {there}; point offload.url and offload.endpoint, or those of the named store, to that store"
    )]
    Foreign {
        /// The location of the configured object store.
        here: String,
        /// The last known location of the cluster's store.
        there: String,
        /// The cluster that owns the configured store.
        owner: String,
    },
    /// This cluster has no object store yet, and the configured store belongs to another cluster.
    #[error(
        "object store {here} is in use by {owner}, which this cluster's metadata does not record; set \
         offload.url, or that of the named store, to an unused prefix, or restore the matching metadata. \
         If the metadata is lost, see `geminga admin storage rebuild`"
    )]
    Taken {
        /// The location of the configured object store.
        here: String,
        /// The cluster that owns the configured store.
        owner: String,
    },
    /// The identity object or its metadata record cannot be decoded.
    #[error("cannot read the identity {key} of object store {here}: {why}; {}", why.help())]
    Unreadable {
        /// The location of the configured object store.
        here: String,
        /// Key of the identity object or metadata record.
        key: String,
        /// The decoding error.
        why: IdentityDecodeError,
    },
}

fn mount_hint(here: &str) -> &'static str {
    if here.starts_with("file:") { "check that its file system is mounted, or " } else { "" }
}

impl Coded for StoreMismatch {
    fn code(&self) -> Code {
        match self {
            StoreMismatch::Empty { .. } => Code::OBJECT_STORE_EMPTY,
            StoreMismatch::Foreign { .. } | StoreMismatch::Taken { .. } => Code::OBJECT_STORE_FOREIGN,
            StoreMismatch::Unreadable { why: IdentityDecodeError::Version(_), .. } => Code::FORMAT_TOO_NEW,
            StoreMismatch::Unreadable { .. } => Code::DATA_LOSS,
        }
    }
}

/// The stored id that ties an object store to a cluster cannot be decoded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum IdentityDecodeError {
    /// The data has a format version that this build does not know.
    #[error("unknown format version {0}")]
    Version(u16),
    /// Wrong length, magic number or checksum, or invalid protobuf.
    #[error("the data is corrupt")]
    Damaged,
}

impl IdentityDecodeError {
    /// Advice for the operator.
    fn help(&self) -> &'static str {
        match self {
            IdentityDecodeError::Version(_) => "use a build at least as new as the rest of the cluster",
            IdentityDecodeError::Damaged => "restore it from an earlier object version or a backup",
        }
    }
}
