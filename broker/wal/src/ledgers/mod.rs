//! Ledgers in write-ahead logs, and the choice between them and ledgers on bookies.
//!
//! | Module | Contents |
//! |---|---|
//! | `router` | the implementation of `Ledgers` for both storage classes |
//! | `writer` | the writer of one ledger |
//! | `own`, `foreign` | the log that this process writes; all other logs |
//! | `maintenance` | periodic recovery and garbage collection |
//! | `context` | what the broker provides |

mod context;
mod foreign;
mod maintenance;
mod own;
mod router;
#[cfg(test)]
mod tests;
mod writer;

pub use context::{Host, Peers};
pub use router::{Router, Stats};
