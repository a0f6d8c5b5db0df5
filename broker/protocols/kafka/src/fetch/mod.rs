//! The Fetch request. It waits by wake-up, and declines fetch sessions.
//!
//! | Module | Contents |
//! |---|---|
//! | `readers` | a connection's readers, and the loop that reads and waits |
//! | `partition` | one partition of a request |
//! | `response` | the encoding of a response around the stored bytes |

mod partition;
mod readers;
mod response;

pub(crate) use readers::Readers;
