//! ShareFetch and ShareAcknowledge. A share session belongs to its connection, and releases its records when it ends.
//!
//! | Module | Contents |
//! |---|---|
//! | `sessions` | the sessions of a connection, their epochs and their acknowledgements |
//! | `partitions` | the partitions of a session: opens their queues, and acquires records |
//! | `response` | the encoding of both responses |

mod partitions;
mod response;
mod sessions;

pub(crate) use response::Answer;
pub(crate) use sessions::{SESSIONS_MAX, Sessions};
