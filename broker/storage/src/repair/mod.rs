//! The repair controller: closed ledgers that are below their write quorum get back to it, without a restart of anything.
//!
//! | file | what it holds |
//! |---|---|
//! | `leader` | which broker repairs |
//! | `round` | one look at what may need repair, ledger by ledger |
//! | `holders` | where closed ledgers are written down, and the transaction that changes it |
//! | `status` | figures and reasons for people |
//! | `roll_call` | whether those figures hold at this moment |
//!
//! What needs repair is found in two places. `l/{id}`: a ledger that closed while some id lacked a copy keeps its record; these few are
//! listed and watched. Everywhere else: a store that is lost takes the copies of all its ledgers with it; when the set of stores
//! changes, every topic and cursor log is looked at once, a page at a time. There is no queue to be kept: the records themselves say
//! what is to be done, and an interrupted repair is found again as it was left.
//!
//! Owners never wait for a repair and are not told: an owner whose transaction finds its record moved reads it back (see
//! [`super::managed_ledger`]). Open ledgers are their writers' own affair.

mod audit;
mod controller;
mod deps;
mod leader;
mod owner_record;
mod round;
mod status;
#[cfg(test)]
mod tests;

pub use audit::RollCall;
pub use controller::Controller;
pub use deps::{Deps, Means};
pub use leader::leader_name;
pub use status::{Figures, Status};
