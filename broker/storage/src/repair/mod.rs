//! Ledger repair: re-replicates closed ledgers that are below their write quorum. It corresponds to
//! BookKeeper's autorecovery.
//!
//! | Module | Contents |
//! |---|---|
//! | `controller`, `leader` | The repair task, and the election of the broker that runs it |
//! | `round` | One scan, which repairs ledger by ledger |
//! | `batch`, `owner_record`, `owner_list` | The transactions that store ledgers' new ensembles |
//! | `drain`, `survey` | Moves ledgers off bookies that are full or being emptied, and finds those ledgers |
//! | `surplus` | Deletes the copies that have moved off full bookies |
//! | `relocate` | Finds the ledgers that have moved, after a metadata rollback |
//! | `status` | Stats, and the reasons of stuck repairs |
//! | `audit` | A live check of whether all ledgers are fully replicated |
//!
//! Work is found in two ways. A ledger that closes with missing copies keeps its record `l/{id}`; these few
//! records are listed and watched. A lost bookie affects ledgers without such a record, so a change in the
//! set of bookies triggers one paged scan of all topic and cursor log records. There is no work queue: the
//! records describe the remaining work, and an interrupted repair is simply found again.
//!
//! A ledger's owner never waits for a repair and is not notified. It adopts the change when its next
//! transaction conflicts with it (see [`crate::managed_ledger`]). Open ledgers are handled by their writers.

mod audit;
mod batch;
mod controller;
mod deps;
mod drain;
mod leader;
mod owner_list;
mod owner_record;
mod relocate;
mod round;
mod status;
mod surplus;
mod survey;
#[cfg(test)]
mod tests;

pub use audit::ReplicaAudit;
pub use controller::Controller;
pub use deps::{BookieAccess, Deps};
pub use leader::leader_name;
pub use owner_list::closed_ledgers;
pub use relocate::{RelocateError, Relocation};
pub use status::{RepairStats, Status};
pub use survey::{Holdings, Survey};
