//! The schema registry: the versioned schemas of each topic.
//!
//! | Module | Contents |
//! |---|---|
//! | `registry` | [`SchemaRegistry`]: storage, and get-or-create by compare-and-set |
//! | `types` | [`SchemaData`], [`SchemaType`], [`SchemaVersion`] and their wire and REST forms |
//! | `compatibility` | which schema changes each strategy accepts |
//!
//! Compatibility between different definitions, such as two Avro or JSON schemas, is not checked. A strategy
//! that needs this check rejects the new schema, because accepting it unchecked could break consumers later.
//!
//! The version list and each version are separate records, so that a topic with many large schemas stays
//! within the metadata store's record size limit.

mod compatibility;
mod registry;
#[cfg(test)]
mod tests;
mod types;

pub use compatibility::{Incompatibility, SchemaSource, check_change};
pub use registry::{SchemaError, SchemaRegistry, StoredSchema};
pub use types::{SchemaData, SchemaType, SchemaVersion};
