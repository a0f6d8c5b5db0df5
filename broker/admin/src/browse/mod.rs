//! Reads stored messages without a subscription, and publishes dead letters again.
//!
//! | Module | Contents |
//! |---|---|
//! | `cursor` | a place in a topic, as requests and answers write it |
//! | `selection` | the conditions of a search |
//! | `scan` | walks through the messages of one partition within a budget |
//! | `page` | one page of messages of one partition |
//! | `newest` | merges the newest messages of several partitions |
//! | `destination` | the partition and the subscription that get the copy of a dead letter |
//! | `redrive` | publishes the dead letters of one partition and acknowledges them |

mod cursor;
mod destination;
mod newest;
mod page;
mod redrive;
mod scan;
mod selection;

pub(crate) use cursor::Cursor;
pub(crate) use destination::Rooms;
pub(crate) use newest::Newest;
pub(crate) use page::{PAGE_BYTES_MAX, PageRequest, Start, read_page};
pub(crate) use redrive::{Redrive, Redriven, RunningRedrives};
pub(crate) use scan::SCAN_TIME_MAX;
pub(crate) use selection::Selection;

/// The most messages of one request.
pub(crate) const MESSAGES_MAX: usize = 1000;
