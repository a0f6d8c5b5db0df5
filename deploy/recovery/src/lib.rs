//! Offline recovery tools behind `geminga admin`.
//!
//! | Module | Command | Purpose |
//! |---|---|---|
//! | [`fsck`] | `storage fsck` | Compares the object store with the metadata |
//! | [`rebuild`] | `storage rebuild` | Recreates topics from the object store alone |
//! | [`loss`] | `accept-loss` | Reports which entries a standalone server has lost |
//! | [`older`] | `accept-metadata` | Resumes a cluster whose metadata was rolled back |

mod brokers;
pub mod fsck;
pub mod loss;
pub mod older;
pub mod rebuild;
#[cfg(test)]
mod tests;
