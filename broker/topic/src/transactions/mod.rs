//! Runs the state machines of [`geminga_broker_rules::transaction`] on a topic's task, and stores their changes in the cursor
//! log. A topic that has never had a transaction has neither of them.
//!
//! | Module | Contents |
//! |---|---|
//! | `driver` | passes requests to the state machines and carries out their effects |
//! | `aborted_copy` | the second copy of the aborted entries |
//! | `jobs` | the work that runs on other tasks |

pub(crate) mod aborted_copy;
mod driver;
mod jobs;

pub(crate) use driver::{StoredState, Transactions};
pub use jobs::{finished_by_shards, send_decision};
