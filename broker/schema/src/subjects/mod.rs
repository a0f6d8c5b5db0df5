//! The subjects of Confluent's Schema Registry, for each namespace. `docs/protocols/schema-registry.md` describes the
//! behaviour.
//!
//! | Module | Contents |
//! |---|---|
//! | `records`, `store` | the stored types; their keys, and the transaction that every change uses |
//! | `queries` | reads subjects, versions and schemas |
//! | `registration`, `deletion`, `settings` | the changes |
//! | `parsed` | loads a schema's references, and parses and compares it in the tenant pool |

pub mod deletion;
mod error;
mod parsed;
mod queries;
mod records;
pub mod registration;
pub mod settings;
mod store;

pub use error::SubjectError;
pub use parsed::serialized;
pub(crate) use parsed::with_parsed;
pub use queries::Selector;
pub(crate) use records::State;
pub use records::{Compatibility, Format, Mode, Reference, Schema, Settings, Version};
pub use registration::{Imported, Origin};
pub use store::Subjects;
