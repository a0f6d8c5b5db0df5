//! Offline recovery tools behind `geminga admin`.
//!
//! | Module | Command | Purpose |
//! |---|---|---|
//! | [`fsck`] | `storage fsck` | Compares the object store with the metadata |
//! | [`rebuild`] | `storage rebuild` | Recreates topics from the object store alone |
//! | [`loss_survey`] | `accept-loss` | Reports which entries a standalone server has lost |
//! | [`rollback`] | `accept-metadata` | Resumes a cluster whose metadata was rolled back |

mod adoption;
pub mod fsck;
mod lists;
pub mod loss_survey;
pub mod rebuild;
pub mod rollback;
mod running_brokers;
mod store;
#[cfg(test)]
mod tests;
mod uploader;

pub use store::Store;
