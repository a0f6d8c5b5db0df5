//! One group, as state machines that take requests and time, and return row changes and replies.
//!
//! A crash keeps any prefix of the row changes, so they are ordered such that every prefix loads as a safe state.
//!
//! | Module | Contents |
//! |---|---|
//! | `group` | a group of either protocol with its offsets; loading, expiry and deletion |
//! | `classic`, `classic_members` | the classic protocol, in which a member computes the assignment |
//! | `payload` | reads the subscriptions and assignments of classic consumers |
//! | `consumer`, `consumer_member`, `assignor` | the consumer protocol (KIP-848), and share groups |
//! | `migration` | the change of a running group between the two protocols |
//! | `offsets` | committed offsets, and those of open transactions |
//! | `step` | the inputs and effects of one event |
//! | `rows`, `limits` | the stored format, and the limits that keep a row within its maximum size |

pub(crate) mod assignor;
pub(crate) mod classic;
pub(crate) mod classic_members;
pub(crate) mod consumer;
pub(crate) mod consumer_member;
pub(crate) mod group;
pub(crate) mod limits;
pub(crate) mod migration;
pub(crate) mod offsets;
pub(crate) mod payload;
pub(crate) mod rows;
pub(crate) mod step;
#[cfg(test)]
mod tests;
