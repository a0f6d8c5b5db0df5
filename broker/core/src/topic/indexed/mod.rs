//! Access to a topic by message index and without a cursor, as Kafka's clients use it.
//!
//! | Module | Contents |
//! |---|---|
//! | `types` | arguments and results |
//! | `batch_index` | the state that is derived from the topic's batches, with its snapshots and recovery |
//! | `producers`, `record_times` | its parts: the last batches of each producer, and the highest record times |
//! | `bounds` | the first, stable and end index, and the notification of readers |
//! | `reader`, `read` | a client's handle; one read |
//! | `assembler` | joins chunks, converts entries, and finds those that cannot be decoded |
//! | `derived` | rows that a protocol derives from the log, and the subscription that holds the log for it |
//! | `search` | the search by record time |

pub(super) mod assembler;
pub(super) mod batch_index;
pub(super) mod bounds;
mod derived;
mod producers;
pub(super) mod read;
mod reader;
pub(super) mod record_times;
mod search;
mod types;

pub use derived::DerivedState;
pub use reader::LogReader;
pub use types::*;
