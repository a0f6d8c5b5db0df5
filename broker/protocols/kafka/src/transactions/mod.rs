//! Producer ids and transactions. Topics treat these transactions like Pulsar's; only the decision is made here,
//! because it must be stored atomically with the epoch that fences the producer.
//!
//! | Module | Contents |
//! |---|---|
//! | `producer` | the stored state of one transactional id, as a state machine |
//! | `coordinator` | one shard of them: writes, timeouts and the delivery of decisions |
//! | `requests`, `admin` | the requests of producers and of administrators |

mod admin;
mod coordinator;
mod producer;
mod requests;

pub(crate) use admin::{describe, list};
pub(crate) use coordinator::Transactions;
pub(crate) use requests::{add_offsets, add_partitions, end, init_producer_id, verify_offset_commit};
