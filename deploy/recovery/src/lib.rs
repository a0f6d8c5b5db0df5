//! Offline recovery tools behind `geminga admin`.
//!
//! | Module | Command | Purpose |
//! |---|---|---|
//! | [`fsck`] | `storage fsck` | Compares the object store with the metadata |
//! | [`rebuild`] | `storage rebuild` | Recreates topics from the object store alone |
//! | [`loss`] | `accept-loss` | Reports which entries a standalone server has lost |
//! | [`rollback`] | `accept-metadata` | Resumes a cluster whose metadata was rolled back |

mod brokers;
pub mod fsck;
pub mod loss;
pub mod rebuild;
pub mod rollback;
#[cfg(test)]
mod tests;
