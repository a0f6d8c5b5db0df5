//! The schema registry: the versioned schemas of each topic. `docs/guides/schemas.md` describes the
//! behaviour.
//!
//! | Module | Contents |
//! |---|---|
//! | `registry` | [`SchemaRegistry`]: get-or-create by compare-and-set, and the checks for consumers |
//! | `store` | the stored records |
//! | `types` | [`SchemaData`], [`SchemaType`], [`SchemaVersion`] and their wire and REST forms |
//! | `compatibility` | which schema changes each strategy accepts |
//! | `definition` | parsed definitions of every schema type |
//! | `avro`, `protobuf`, `key_value` | the definition formats |
//! | `checker` | runs parsing and comparison outside the async runtime, within a work limit |

mod avro;
mod checker;
mod compatibility;
mod definition;
mod error;
mod key_value;
mod protobuf;
mod registry;
mod store;
#[cfg(test)]
mod tests;
mod types;

pub use compatibility::{Incompatibility, Mismatch};
pub use error::SchemaError;
pub use key_value::{join_key_value, split_key_value};
pub use registry::SchemaRegistry;
pub use types::{SchemaData, SchemaType, SchemaVersion, StoredSchema};
