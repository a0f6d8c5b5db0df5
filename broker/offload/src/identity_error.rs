//! Errors of the store identity check. They are separate from `identity`, which depends on `blob`, because
//! `BlobError` contains them.

use geminga_common::error::{Code, Coded};

/// Why an object store is refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StoreMismatch {
    /// Metadata has a confirmed store, but the configured store has no identity.
    #[error(
        "object store {here} has no identity object, but this cluster's offloaded ledgers are in {there}; \
         {}point offload.url and offload.endpoint to that store, or to a complete copy of it that includes \
         {key}",
        mount_hint(.here)
    )]
    Empty {
        /// The store that is configured.
        here: String,
        /// The last known location of the cluster's store.
        there: String,
        /// Key of the identity object.
        key: String,
    },
    /// Metadata has a confirmed store, but the configured store has a different identity.
    #[error(
        "object store {here} belongs to another cluster ({owner}), and this cluster's offloaded ledgers are \
         in {there}; point offload.url and offload.endpoint to that store"
    )]
    Foreign {
        /// The store that is configured.
        here: String,
        /// The last known location of the cluster's store.
        there: String,
        /// The cluster that owns the configured store.
        owner: String,
    },
    /// Metadata has no confirmed store, and the configured store belongs to another cluster.
    #[error(
        "object store {here} is in use by {owner}, which this cluster's metadata does not record; set \
         offload.url to an unused prefix, or restore the matching metadata. If the metadata is lost, see \
         `geminga admin storage rebuild`"
    )]
    Taken {
        /// The store that is configured.
        here: String,
        /// The cluster that owns the configured store.
        owner: String,
    },
    /// The identity object or its metadata record cannot be decoded.
    #[error("cannot read the identity {key} of object store {here}: {why}; {}", why.help())]
    Unreadable {
        /// The store that is configured.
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

/// An identity cannot be decoded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum IdentityDecodeError {
    /// Written by a newer version.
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
