//! The sessions, shared subscriptions and wills of one shard, as a state machine without I/O.
//!
//! | Module | Contents |
//! |---|---|
//! | `shard`, `progress` | the whole state; matching, checkpoints and recovery |
//! | `sessions`, `session` | the sessions by client id; one session |
//! | `subscriptions`, `trie` | the filters of a session and of the shard |
//! | `backlog`, `retained` | messages that wait to be sent |
//! | `parked` | queued messages that were copied out of the log |
//! | `segments`, `moving` | those that were moved to the shard's own topic; which ones to move and to keep |
//! | `offline` | the limits of queues without a connected client |
//! | `inbound`, `outbound` | packet ids in use, in each direction |
//! | `groups`, `delayed` | shared subscriptions; their messages that are not due yet |
//! | `wills` | will messages |
//! | `rows` | the stored format |

mod backlog;
mod delayed;
mod groups;
mod inbound;
pub(crate) mod moving;
pub(crate) mod offline;
mod outbound;
mod parked;
mod progress;
mod retained;
mod rows;
mod segments;
mod session;
mod sessions;
mod shard;
mod subscriptions;
#[cfg(test)]
mod tests;
mod trie;
mod wills;

pub(crate) use backlog::{Fetched, Position, Wanted};
pub(crate) use inbound::Admission;
pub(crate) use rows::{Flight, Member, SegmentRow, Subscription, WITH_MESSAGES, Will};
pub(crate) use segments::{SegmentBuilder, decode_segment};
pub(crate) use session::{Need, Session, Signal};
pub(crate) use sessions::Handle;
pub(crate) use shard::{Client, ShardState};
pub(crate) use subscriptions::envelope;
