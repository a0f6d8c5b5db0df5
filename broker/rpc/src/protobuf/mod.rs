//! The Protocol Buffers wire format for serde types, so that each message has one definition.
//!
//! | Rust | Protocol Buffers |
//! |---|---|
//! | struct, tuple, `()` | a message whose fields are numbered from 1, in the order of their declaration |
//! | enum | a message with a `oneof`, numbered in the same way |
//! | `Option`, sequence, map | `optional`, unpacked `repeated`, `map`; outside a struct or tuple, field 1 of a message |
//! | unsigned, signed, float | `uint64`, `sint64`, `double` |
//!
//! `messages.txt` fixes these numbers, so **add fields and variants only at the end.**
//! A missing field is zero or empty, and an unknown one is skipped. Fields
//! must arrive in ascending order. Serde's `flatten`, `tag` and `untagged` are not supported.

#[macro_use]
mod decode;
mod encode;
#[cfg(feature = "test-util")]
pub(crate) mod schema;
#[cfg(test)]
mod tests;

pub(crate) use decode::decode;
pub(crate) use encode::{encode, put_bytes};
