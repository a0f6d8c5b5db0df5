//! One group, as state machines that take requests and time, and return row changes and replies.
//!
//! A crash keeps any prefix of the row changes, so they are ordered such that every prefix loads as a safe state.
//!
//! | Module | Contents |
//! |---|---|
//! | `group` | a group of either protocol with its offsets; loading, expiry and deletion |
//! | `classic`, `classic_members` | the classic protocol, in which a member computes the assignment |
//! | `payload` | reads the subscriptions and assignments of classic consumers |
//! | `consumer`, `consumer_member`, `assignor` | the consumer protocol (KIP-848) |
//! | `offsets` | committed offsets, and those of open transactions |
//! | `step` | the inputs and effects of one event |
//! | `rows`, `limits` | the stored format, and the limits that keep a row within its maximum size |

pub(super) mod assignor;
pub(super) mod classic;
pub(super) mod classic_members;
pub(super) mod consumer;
pub(super) mod consumer_member;
pub(super) mod group;
pub(super) mod limits;
pub(super) mod offsets;
pub(super) mod payload;
pub(super) mod rows;
pub(super) mod step;
#[cfg(test)]
mod tests;
