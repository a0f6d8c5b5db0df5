//! The format of backups. It does no I/O; `docs/internals/backup.md` describes the design.
//!
//! | Module | Contents |
//! |---|---|
//! | [`file`] | the checksummed envelope of every file, request and response |
//! | [`frames`] | the entries in the body of a chunk |
//! | [`image`] | the stored description of a backup, its namespaces and its topics |
//! | [`calls`] | the requests and responses that are not stored |

pub mod calls;
pub mod file;
pub mod frames;
pub mod image;
