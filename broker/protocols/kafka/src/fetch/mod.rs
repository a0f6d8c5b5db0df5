//! The Fetch request. It waits by wake-up, and declines fetch sessions.
//!
//! | Module | Contents |
//! |---|---|
//! | `readers` | a connection's readers, and the loop that reads and waits |
//! | `partition` | one partition of a request |
//! | `source` | a topic's log, or a group coordinator for `__consumer_offsets` |
//! | `response` | the encoding of a response around the stored bytes |

mod partition;
mod readers;
mod response;
mod source;

pub(crate) use readers::{RESPONSE_BYTES_MAX, Readers, WAIT_MAX};
pub(crate) use source::Source;
