//! The partitions of share groups. Each is a work queue on the subscription that has the group's name.
//!
//! | Module | Contents |
//! |---|---|
//! | `queue` | acquires, acknowledges and releases records, on the topic's task |
//! | `registry` | the open queues and the settings of the groups that this broker serves |
//! | `offsets` | reads, moves and deletes subscriptions on any broker |

pub(crate) mod offsets;
pub(crate) mod queue;
pub(crate) mod registry;
