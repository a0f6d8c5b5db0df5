//! Tiered storage: uploads closed ledgers to an object store and reads them back.
//!
//! Each ledger becomes one immutable, self-describing object. Several small ledgers of a topic may share a
//! *compound object*. `README.md` lists the invariants; `docs/internals/object-format.md` has the protocol
//! and the byte layouts.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`tier`] | the entry point for a broker |
//! | [`config`], `store_name` | settings, and the names of stores |
//! | [`format`] | byte layout of an object: blocks, footer, trailer |
//! | [`writer`] | encodes entries as an object; no I/O |
//! | `multipart_builder`, `part_buffer` | turn ledgers into the parts of one upload |
//! | [`state`] | offload state machine of a closed ledger; no I/O |
//! | [`state_encoding`] | protobuf encoding of that state and of garbage records |
//! | [`key`] | object keys |
//! | [`identity`], `identity_error` | ensure that only this cluster's store is used |
//! | [`blob`] | the object store trait, with real and simulated backends |
//! | [`offloader`], `job` | the upload protocol: prepare, upload, verify, commit |
//! | [`verify`], `range_source` | read an object back and check it |
//! | [`unfinished_uploads`] | commits or abandons an upload that a previous owner left behind |
//! | [`release`] | the last check before bookie copies are deleted |
//! | [`small`] | objects that are written and read whole |
//! | [`sweep`] | deletes the objects that metadata lists as garbage |
//! | [`protection`] | keeps the objects that backups refer to |
//! | [`reader`] | reads entries: range requests, block cache, read-ahead |
//! | [`disk_cache`] | optional block cache on local disk |
//! | [`meters`] | metrics per topic |
//! | [`cost`] | request and byte counters per tenant |
//! | [`injected_bugs`] | bugs that tests switch on to prove that they are detected |

pub mod blob;
pub mod config;
pub mod cost;
pub mod disk_cache;
pub mod format;
pub mod identity;
mod identity_error;
pub mod injected_bugs;
mod job;
pub mod key;
pub mod meters;
mod multipart_builder;
pub mod offloader;
mod part_buffer;
pub mod protection;
mod range_source;
pub mod reader;
pub mod release;
pub mod small;
pub mod state;
pub mod state_encoding;
mod store_calls;
mod store_name;
pub mod sweep;
#[cfg(test)]
mod tests;
pub mod tier;
pub mod unfinished_uploads;
pub mod verify;
pub mod writer;

pub use config::Config;
pub use store_name::StoreName;
pub use tier::{LogStore, OpenError, Tier};
