//! The broker's part of Pulsar Functions. The functions themselves run in the workers of `deploy/functions`.
//!
//! | Module | Contents |
//! |---|---|
//! | `table` | operations on the table that holds function state and the list of packages |
//! | `packages`, `contents` | the list of a namespace's packages; the topics that hold their bytes |
//! | `form` | multipart forms, whose file is stored while it arrives |
//! | `workers` | requests to the workers |

pub(crate) mod contents;
pub(crate) mod form;
pub(crate) mod packages;
pub(crate) mod table;
pub(crate) mod workers;
