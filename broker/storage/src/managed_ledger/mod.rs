//! The managed ledger: a topic's chain of ledgers, with append, rollover, recovery, read, trim and offload.
//!
//! A [`ManagedLedger`] is a component that the topic's task owns and drives. No call blocks. Slow work
//! (metadata transactions, reads from bookies) runs in the task group and comes back as an [`Event`] through
//! the [`Events`] callback. The topic's task passes each event to [`ManagedLedger::on_event`] and acts on the
//! resulting [`Output`]s.
//!
//! | Module | Contents |
//! |---|---|
//! | `handle`, `queries` | [`ManagedLedger`]: its commands, and its read-only methods |
//! | `open` | Loading or creating a topic, including recovery of a ledger that was left open |
//! | `write_path` | Orders appends, rollovers and record changes; built from the next four |
//! | `append` | The queue of unacknowledged entries |
//! | `tail` | The writer of the open ledger, and preparation of the next ledger |
//! | `jobs` | Requested changes of the topic record |
//! | `committed_record` | The topic record as last committed, and the transaction for the next change |
//! | `commit` | Retries one transaction until its outcome is known |
//! | `read`, `find` | Sequential reads with read-ahead, point reads, searches by time and index |
//! | `read_source`, `refresh` | Reading one ledger from bookies or from the object store |
//! | [`history`], `segment` | The list of closed ledgers, its pages and its archive |
//! | `list_reads`, `list_writes`, `archiver` | Reading that list on demand, and changing its pages and archive |
//! | `background` | Changes of the topic record that wait for a page or for their turn |
//! | [`cache`] | The entry cache, with one budget for all topics |
//! | [`offload`] | Which ledgers are due for offloading, and the reader for their upload |
//! | [`side`] | Ledgers of derived data: the compacted view and the delay index |
//! | [`import`] | Writing a topic from a backup |
//! | [`state`] | Logic without I/O: the ledger list, position arithmetic, rollover and trim decisions |
//! | [`record`] | Stored formats of the topic record and of tombstones |
//! | `tombstones` | Deletion of trimmed ledgers |
//! | [`topic_ids`] | Allocation of topic ids |

mod append;
mod archiver;
mod background;
pub mod cache;
mod commit;
mod committed_record;
mod config;
mod context;
mod deps;
mod entry;
mod error;
mod event;
mod find;
#[cfg(any(test, feature = "test-util"))]
pub mod fixture;
mod handle;
pub mod history;
pub mod import;
mod jobs;
mod list_reads;
mod list_writes;
pub mod offload;
mod open;
mod queries;
mod read;
mod read_source;
pub mod record;
mod refresh;
mod segment;
pub mod side;
pub mod side_io;
pub mod state;
mod stats;
mod tail;
#[cfg(test)]
mod tests;
mod tombstones;
pub mod topic_ids;
mod write_path;

pub use cache::CacheBudget;
pub use config::{Config, Retention};
pub use deps::Deps;
pub use entry::{Append, Entry, ReadEntry, ReadLimit};
pub use error::{AppendFailure, AppendRefused, ChangeError, PoisonReason, ReadError};
pub use event::{Event, Events, Output, ReadOutcome, Token};
pub use handle::ManagedLedger;
pub use open::{CreateMode, OpenError};
pub use stats::{EntryTime, LedgerStats, LedgerWindow, Stats};
pub use tombstones::{delete_ledgers, sweep_tombstones};
pub use topic_ids::TopicIds;
