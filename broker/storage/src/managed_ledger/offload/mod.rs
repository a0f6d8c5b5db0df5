//! Offloading from the topic's side: which ledgers to offload now, and the reader that feeds their upload.
//! The state machine of a single ledger's offload is in `geminga-offload`.

mod policy;
mod reader;
#[cfg(test)]
mod tests;

pub use policy::{Due, LedgerTotals, Rules, due};
pub use reader::LedgerReader;
