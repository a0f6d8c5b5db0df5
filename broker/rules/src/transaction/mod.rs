//! The protocol of transactions, as state machines without I/O. `docs/guides/transactions.md` describes it.
//!
//! | Module | Contents |
//! |---|---|
//! | `messages` | the requests to coordinators and topics, and their answers |
//! | `coordinator` | gives out ids, records participants and decides |
//! | `buffer` | the transactions that use one topic |
//! | `producer` | the ids of Kafka's transactions |
//! | `recorded` | the commits during the snapshot of a backup |
//! | `aborted`, `pending_acks` | parts of the buffer: hidden entries, and acknowledgements before their commit |
//!
//! `topic::transactions` runs the state machines, and `transaction_router` carries their requests.

pub mod aborted;
pub mod buffer;
pub mod coordinator;
mod messages;
pub mod pending_acks;
pub(crate) mod producer;
pub mod recorded;
#[cfg(test)]
mod tests;

pub use messages::*;
pub use producer::ProducerTransaction;
