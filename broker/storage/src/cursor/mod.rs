//! Cursors: the acknowledgement state of subscriptions, in memory and in storage.
//!
//! | Module | Contents |
//! |---|---|
//! | [`state`] | [`AckState`], the acknowledgements of one subscription |
//! | [`holes`] | Individually acked entries, as one bitmap per ledger |
//! | [`log_view`] | [`Log`], the cursors' view of a topic's ledgers |
//! | [`durable_floor`] | [`DurableFloor`], how far a topic may be trimmed |
//! | [`record`], `codec` | The records in a cursor log's entries, and their encoding |
//! | [`chain`] | The metadata record that lists a cursor log's ledgers |
//! | [`log_state`] | All cursors of a bundle, with replay and snapshots |
//! | [`log`] | [`CursorLog`] and its task |
//!
//! Only [`log`] and [`open_cursor_logs`] do I/O.

pub mod chain;
mod codec;
pub mod durable_floor;
pub mod holes;
pub mod log;
pub mod log_state;
pub mod log_view;
mod open_ledgers;
pub mod record;
pub mod state;

pub use codec::{DecodeError, Properties};
pub use durable_floor::DurableFloor;
pub use holes::Holes;
pub use log::{Config, CursorLog, Deps, Failed, LOST_CURSORS, OpenError, WriteError};
pub use log_view::{Log, Span};
pub use open_ledgers::open_cursor_logs;
pub use record::{CursorId, CursorImage};
pub use state::{Ack, AckState, Acked, Batch, Delta, Run};
