//! Decides whether a new schema may follow a topic's latest one. These rules are pure and independent of
//! storage.

use super::types::SchemaData;
use crate::namespace::SchemaCompatibility;

/// The kind of client that submits a schema.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SchemaSource {
    /// A producer.
    Producer {
        /// Whether producers may add a version (the policy `is_allow_auto_update_schema`).
        may_add: bool,
    },
    /// A consumer. It can register a schema only on a topic that has no schema, no clients and no entries.
    Consumer,
    /// An administrator through REST.
    Admin,
}

/// Why a schema is rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Incompatibility {
    /// The topic's compatibility strategy is `ALWAYS_INCOMPATIBLE`.
    #[error("the compatibility strategy ALWAYS_INCOMPATIBLE rejects this schema")]
    AlwaysIncompatible,
    /// The new schema's type differs from that of the topic's schema.
    #[error("the schema type differs from the topic's schema type")]
    TypeMismatch,
    /// The definitions differ, and checking their compatibility is not implemented.
    #[error(
        "the definition differs from the topic's schema, and compatibility between definitions is not \
         checked by this release; set the strategy to ALWAYS_COMPATIBLE to accept it"
    )]
    NotChecked,
    /// The policy does not allow producers to add versions. The message is Pulsar's.
    #[error("Schema not found and schema auto updating is disabled.")]
    AutoUpdateOff,
}

/// Checks a schema that differs from all stored versions. `latest` is the newest stored schema, if any.
///
/// # Errors
/// The schema is rejected.
pub fn check_change(
    latest: Option<&SchemaData>,
    new: &SchemaData,
    strategy: SchemaCompatibility,
    source: SchemaSource,
) -> Result<(), Incompatibility> {
    if source == (SchemaSource::Producer { may_add: false }) {
        return Err(Incompatibility::AutoUpdateOff);
    }
    let Some(latest) = latest else {
        return Ok(());
    };
    match strategy {
        SchemaCompatibility::AlwaysCompatible => Ok(()),
        SchemaCompatibility::AlwaysIncompatible => Err(Incompatibility::AlwaysIncompatible),
        _ if latest.schema_type != new.schema_type => Err(Incompatibility::TypeMismatch),
        _ if latest.schema_type.is_primitive() => Ok(()),
        _ => Err(Incompatibility::NotChecked),
    }
}
