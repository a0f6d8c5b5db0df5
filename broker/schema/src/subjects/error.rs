//! The errors of operations on subjects.

use geminga_broker_catalog::{DecodeError, NamespaceError};
use geminga_common::low_priority::Stopped;
use geminga_common::metadata::MetaError;

/// Why an operation on a subject failed.
#[derive(Debug, thiserror::Error)]
pub enum SubjectError {
    /// The subject has no version that the request may see.
    #[error("Subject '{0}' not found.")]
    SubjectNotFound(String),
    /// The subject lacks this version.
    #[error("Version {0} not found.")]
    VersionNotFound(u32),
    /// No schema has this id, or the subject does not have this schema.
    #[error("Schema not found")]
    SchemaNotFound,
    /// A second soft deletion. Holds whether it was for one version.
    #[error("It was soft deleted. Set permanent=true to delete it permanently")]
    SoftDeleted(bool),
    /// A permanent deletion without a soft one before it. Holds whether it was for one version.
    #[error("It must be soft deleted before it is deleted permanently")]
    NotSoftDeleted(bool),
    /// The schema conflicts with stored versions. Each text names one conflict.
    #[error("Schema being registered is incompatible with an earlier schema: {}", .0.join("; "))]
    Incompatible(Vec<String>),
    /// The schema or one of its references is not valid.
    #[error("Invalid schema: {0}")]
    Invalid(String),
    /// The mode or a limit forbids the change.
    #[error("{0}")]
    NotPermitted(String),
    /// Another schema refers to this version.
    #[error("One or more references exist to version {0} of the subject")]
    Referenced(u32),
    /// The check was interrupted, or other changes kept conflicting.
    #[error("the request could not be completed; try again")]
    Interrupted,
    /// The namespace is missing, or the metadata store failed.
    #[error(transparent)]
    Namespace(#[from] NamespaceError),
}

impl From<MetaError> for SubjectError {
    fn from(error: MetaError) -> Self {
        Self::Namespace(error.into())
    }
}

impl From<DecodeError> for SubjectError {
    fn from(error: DecodeError) -> Self {
        Self::Namespace(error.into())
    }
}

impl From<Stopped> for SubjectError {
    fn from(_: Stopped) -> Self {
        Self::Interrupted
    }
}
