//! The formats of release 0.2, which brokers send below cluster level 7 and accept at any level.
//!
//! Its streams have no credits and end with their connection. Only admin requests and the gateway name their caller.
//! To drop that release, delete this module and the branches that test for a [`Layout`].

mod layout;
mod opening;
#[cfg(test)]
mod tests;

pub(crate) use layout::Layout;
pub(crate) use opening::{accept, open, opening, parse_opening};
