//! Cursors: the acknowledgement state of subscriptions, in memory and in storage.
//!
//! | Module | Contents |
//! |---|---|
//! | [`state`] | [`AckState`], the acknowledgements of one subscription |
//! | [`individual_acks`] | Individually acked entries, as one bitmap per ledger |
//! | [`log_view`] | [`Log`], the cursors' view of a topic's ledgers |
//! | [`trim_limit`] | [`DurableFloor`], how far a topic may be trimmed |
//! | [`record`] | The records in a cursor log's entries, and their encoding |
//! | [`transactions`] | The state of transactions in a cursor log, and its encoding |
//! | [`aborted_copy`] | The copy of a topic's aborted entries in the metadata store |
//! | [`ledger_list`] | The metadata record that lists a cursor log's ledgers |
//! | [`log_state`] | All cursors of a bundle, with replay and snapshots |
//! | `topic_cursors` | [`TopicCursors`], the part of one topic, as a backup stores it |
//! | [`log`] | [`CursorLog`] and its task |
//!
//! Only [`log`] and [`open_cursor_logs`] do I/O.

pub mod aborted_copy;
pub(crate) mod ack_codec;
mod id;
pub mod individual_acks;
pub mod ledger_list;
pub mod log;
pub mod log_state;
pub mod log_view;
mod open_ledgers;
pub mod record;
pub mod state;
mod topic_cursors;
pub mod transactions;
pub mod trim_limit;

pub use crate::codec::{DecodeError, Properties};
pub use id::CursorId;
pub use individual_acks::Holes;
pub use log::{Config, CursorLog, Deps, Failed, LOST_CURSORS, OpenError, WriteError};
pub use log_state::Attachments;
pub use log_view::{Log, Span};
pub use open_ledgers::open_cursor_logs;
pub use record::{AttachmentKey, CursorImage};
pub use state::{Ack, AckState, Acked, Batch, Delta, Run};
pub use topic_cursors::TopicCursors;
pub use trim_limit::DurableFloor;
