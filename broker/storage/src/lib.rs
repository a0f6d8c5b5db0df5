//! A broker's storage layer. It knows ledgers and metadata, and nothing about clients or wire protocols.
//!
//! | Module | Contents |
//! |---|---|
//! | [`managed_ledger`] | A topic's chain of ledgers: append, rollover, recovery, read, trim, offload |
//! | [`cursor`] | Acknowledgement state, and the cursor log that stores it for a whole bundle |
//! | [`repair`] | Re-replication of closed ledgers, run by one elected broker |

pub mod cursor;
mod early_rollover;
pub mod error_codes;
pub mod managed_ledger;
pub mod repair;
mod topic_log;
