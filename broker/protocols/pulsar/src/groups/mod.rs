//! The groups of stream and checkpoint consumers. A coordinator numbers the members of a group by their names, and
//! each member takes the partitions that have its number, modulo the size of the group.
//!
//! | Module | Contents |
//! |---|---|
//! | `members` | the members of one shard's groups, and their stored form |
//! | `coordinator` | serves them on the owner of the shard |
//! | `link` | the messages, and a member's end of its stream |

mod coordinator;
mod link;
mod members;

pub(crate) use coordinator::Groups;
pub(crate) use link::{Join, Member, Share};
