//! Which stored versions each strategy compares a schema with, and in which direction. These rules are pure
//! and independent of storage.

use crate::types::{SchemaType, SchemaVersion};
use geminga_broker_catalog::SchemaCompatibility;

/// Why a schema is rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Incompatibility {
    /// The topic's compatibility strategy is `ALWAYS_INCOMPATIBLE`.
    #[error("the compatibility strategy ALWAYS_INCOMPATIBLE rejects this schema")]
    AlwaysIncompatible,
    /// The schema conflicts with this stored version.
    #[error("compared with version {0}, {1}")]
    Version(SchemaVersion, Mismatch),
    /// The policy does not allow clients to add versions. The message is Pulsar's.
    #[error("Schema not found and schema auto updating is disabled.")]
    AutoUpdateOff,
}

/// How a schema conflicts with a stored one.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Mismatch {
    /// The schema types differ.
    #[error("the schema type changes from {0} to {1}")]
    Type(SchemaType, SchemaType),
    /// The definition breaks backward compatibility. The text names the field.
    #[error("the new schema cannot read existing messages: {0}")]
    Backward(String),
    /// The definition breaks forward compatibility. The text names the field.
    #[error("the stored schema cannot read new messages: {0}")]
    Forward(String),
    /// The name of the described type differs.
    #[error("the root message changes from {0} to {1}")]
    Root(String, String),
    /// The stored definition is not valid, which an earlier release did not check.
    #[error("the stored definition is invalid ({0}). Delete it, or set the strategy ALWAYS_COMPATIBLE.")]
    StoredInvalid(String),
    /// The key schemas of two key-value schemas conflict.
    #[error("in the key, {0}")]
    Key(Box<Mismatch>),
    /// The value schemas of two key-value schemas conflict.
    #[error("in the value, {0}")]
    Value(Box<Mismatch>),
}

/// The comparisons that a schema must pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Rule {
    /// The schema must read messages written with a stored version.
    pub(crate) backward: bool,
    /// A stored version must read messages written with the schema.
    pub(crate) forward: bool,
    /// All stored versions count, not only the latest.
    pub(crate) transitive: bool,
}

impl Rule {
    /// The rule for a new version; `None` if every schema is accepted.
    pub(crate) fn for_new_version(strategy: SchemaCompatibility) -> Result<Option<Self>, Incompatibility> {
        use SchemaCompatibility as Strategy;
        let (backward, forward, transitive) = match strategy {
            Strategy::AlwaysCompatible => return Ok(None),
            Strategy::AlwaysIncompatible => return Err(Incompatibility::AlwaysIncompatible),
            Strategy::Backward => (true, false, false),
            Strategy::Forward => (false, true, false),
            Strategy::Full | Strategy::Undefined => (true, true, false),
            Strategy::BackwardTransitive => (true, false, true),
            Strategy::ForwardTransitive => (false, true, true),
            Strategy::FullTransitive => (true, true, true),
        };
        Ok(Some(Self { backward, forward, transitive }))
    }

    /// The rule for a consumer's schema. As in Pulsar, it only has to read the latest version, unless the
    /// strategy is `BACKWARD_TRANSITIVE` or `FULL_TRANSITIVE`.
    pub(crate) fn for_consumer(strategy: SchemaCompatibility) -> Result<Option<Self>, Incompatibility> {
        let latest = Self { backward: true, forward: false, transitive: false };
        let rule = Self::for_new_version(strategy)?;
        Ok(rule.map(|rule| if rule.backward && rule.transitive { rule } else { latest }))
    }
}
