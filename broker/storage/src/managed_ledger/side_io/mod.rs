//! Writes and reads [side ledgers](super::side), and deletes those that were never completed.

mod abandoned;
mod reader;
#[cfg(test)]
mod tests;
pub(super) mod writer;

pub use abandoned::delete_abandoned;
pub use reader::{Footer, SideReader};
pub use writer::{SideFactory, SideWriter};
