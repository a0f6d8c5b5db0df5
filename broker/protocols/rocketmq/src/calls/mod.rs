//! The handlers of gRPC's calls, and the steps of transactions and timers that Remoting shares with them.

mod check_back;
mod consume;
mod dispatch;
mod oversized;
mod produce;
mod routes;
mod telemetry;
#[cfg(test)]
mod tests;
mod transactions;

pub(crate) use check_back::{Check, CheckBack, Registration};
pub(crate) use dispatch::Call;
pub(crate) use produce::{append_when_due, cancel};
pub(crate) use transactions::{PRODUCE, commit, prepare};
