//! The members and queue locks of Remoting's consumer groups. Clients share the queues among themselves, so a group needs
//! no more. Callers must have authorized their clients.
//!
//! | Module | Contents |
//! |---|---|
//! | `link` | a connection's channel to the coordinator of a group |
//! | `coordinator` | the groups of one shard |
//! | `locks` | queue locks and their rows, without I/O |

mod coordinator;
mod link;
mod locks;

pub(crate) use coordinator::Groups;
pub(crate) use link::{Answer, Description, Event, GroupLink, Member, Request};
pub(crate) use locks::Queue;
