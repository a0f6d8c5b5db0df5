//! A broker's storage layer. It knows ledgers and metadata, and nothing about clients or wire protocols.
//!
//! | Module | Contents |
//! |---|---|
//! | [`managed_ledger`] | A topic's chain of ledgers: append, rollover, recovery, read, trim, offload |
//! | [`cursor`] | Acknowledgement state, and the cursor log that stores it for a whole bundle |
//! | [`compacted`], [`delay_run`] | The formats of a topic's compacted view and of its delay index |
//! | [`repair`] | Re-replication of closed ledgers, run by one elected broker |

mod codec;
pub mod compacted;
pub mod cursor;
pub mod delay_run;
mod early_rollover;
pub mod error_codes;
pub mod managed_ledger;
pub mod repair;
mod span;
mod topic_log;
