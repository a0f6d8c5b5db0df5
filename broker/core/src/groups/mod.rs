//! Consumer groups as administrators see them. A protocol coordinates the groups, and reports them here.
//!
//! | Module | Contents |
//! |---|---|
//! | `status` | the state, members and lag of a group |
//! | `admin` | the trait that the protocol implements, and the access of the REST API to it |

mod admin;
mod status;

pub(crate) use admin::Registry;
pub use admin::{GroupAdmin, GroupSource, LocalGroups, register};
pub use status::{Deletion, Detail, GroupMember, GroupPartition, GroupQuery, GroupState, GroupStatus};
