//! Access to a topic by message index and without a cursor, as Kafka's clients use it.
//!
//! | Module | Contents |
//! |---|---|
//! | `batch_index` | the state that is derived from the topic's batches, with its snapshots and recovery |
//! | `bounds` | the first, stable and end index, and the notification of readers |
//! | `read` | one read |
//! | `assembler` | joins chunks, converts entries, and finds those that cannot be decoded |
//! | `search` | the search by record time |

pub(crate) mod assembler;
pub(crate) mod batch_index;
pub(crate) mod bounds;
pub(crate) mod read;
pub(crate) mod search;
