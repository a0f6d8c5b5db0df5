//! The Fetch request. It waits by wake-up.
//!
//! | Module | Contents |
//! |---|---|
//! | `readers` | a connection's readers, and the loop that reads and waits |
//! | `session` | a fetch session, which keeps idle partitions out of requests and responses |
//! | `partition` | one partition of a request |
//! | `source` | a topic's log, or a group coordinator for `__consumer_offsets` |
//! | `response` | the encoding of a response around the stored bytes |

mod partition;
mod readers;
mod response;
mod session;
mod source;

pub(crate) use readers::{RESPONSE_BYTES_MAX, Readers, WAIT_MAX};
pub(crate) use source::Source;
