//! Producer ids and transactions. Topics treat these transactions like Pulsar's; only the decision is made here,
//! because it must be stored atomically with the epoch that fences the producer.
//!
//! | Module | Contents |
//! |---|---|
//! | `producer` | the stored state of one transactional id, as a state machine |
//! | `coordinator` | one shard of them: writes, timeouts and the delivery of decisions |

pub(crate) mod coordinator;
pub(crate) mod producer;

pub(crate) use coordinator::Transactions;
