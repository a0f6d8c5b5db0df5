//! The errors of schema operations.

use crate::compatibility::Incompatibility;
use crate::types::SchemaType;
use geminga_broker_catalog::{DecodeError, NamespaceError, TenantLimit};
use geminga_common::error::Code;
use geminga_common::low_priority::Stopped;
use geminga_common::metadata::MetaError;

/// Maximum schema versions per topic, including deleted ones. Limits the size of the record that lists them.
pub(crate) const VERSIONS_MAX: u64 = 20_000;
/// Maximum size of a definition in bytes. It must stay well below the metadata record size limit.
pub(crate) const DATA_BYTES_MAX: usize = 1 << 20;

/// Why a schema operation failed.
#[derive(Debug, thiserror::Error)]
pub enum SchemaError {
    /// The topic has no schema, or does not have the requested version.
    #[error("Schema not found")]
    NotFound,
    /// The schema was rejected.
    #[error("{code}: Incompatible schema: {0}", code = Code::INCOMPATIBLE_SCHEMA)]
    Incompatible(#[from] Incompatibility),
    /// The definition is not valid for its type.
    #[error("{code}: Invalid schema definition data for {0} schema: {1}", code = Code::INVALID_SCHEMA)]
    Invalid(SchemaType, String),
    /// The definition is too large.
    #[error(
        "{code}: a schema definition of {0} bytes is larger than the {DATA_BYTES_MAX} bytes allowed",
        code = Code::INVALID_SCHEMA
    )]
    TooLarge(usize),
    /// Comparing the definition with the stored ones would take too long.
    #[error(
        "{code}: the schema is too complex to compare with the stored versions. Simplify it, or set the \
         strategy ALWAYS_COMPATIBLE.",
        code = Code::INVALID_SCHEMA
    )]
    TooComplex,
    /// The schema type is unknown or cannot be stored.
    #[error("{code}: schema type {0} cannot be registered", code = Code::INVALID_SCHEMA)]
    UnknownType(i32),
    /// The topic has reached the maximum number of versions.
    #[error("the topic has reached the {VERSIONS_MAX} schema versions allowed")]
    TooManyVersions,
    /// The tenant's quota has no room for the schema.
    #[error(transparent)]
    TenantLimit(TenantLimit),
    /// The topic converts schemas, and its subject does not take this one.
    #[error("{code}: the topic converts schemas, and the registry refuses this one: {0}", code = Code::INCOMPATIBLE_SCHEMA)]
    NotCopied(String),
    /// The record was modified concurrently; nothing was written.
    #[error("Concurrent modification")]
    Conflict,
    /// The broker stopped before the check finished.
    #[error("the schema check was interrupted; try again")]
    Interrupted,
    /// A stored record is corrupt or was written by a newer release.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The metadata store request failed.
    #[error(transparent)]
    Metadata(#[from] MetaError),
}

impl From<Stopped> for SchemaError {
    fn from(_: Stopped) -> Self {
        Self::Interrupted
    }
}

/// Converts the refusal of a quota.
pub(crate) fn of_quota(error: NamespaceError) -> SchemaError {
    match error {
        NamespaceError::TenantLimit(limit) => SchemaError::TenantLimit(limit),
        NamespaceError::Metadata(error) => error.into(),
        _ => SchemaError::Interrupted,
    }
}

/// Shortens text from a definition, so that an error message stays small.
pub(crate) fn excerpt(text: impl ToString) -> String {
    const CHARS_MAX: usize = 200;
    let mut text = text.to_string();
    if let Some((end, _)) = text.char_indices().nth(CHARS_MAX) {
        text.replace_range(end.., "...");
    }
    text
}
