//! The handlers of the protocol's calls.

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

pub(crate) use check_back::CheckBack;
pub(crate) use dispatch::Call;
