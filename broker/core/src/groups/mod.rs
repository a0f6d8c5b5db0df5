//! Consumer groups as administrators see them. A protocol coordinates the groups, and reports them here.
//!
//! | Module | Contents |
//! |---|---|
//! | `status` | the state, members and lag of a group |
//! | `source` | the trait that the protocol implements |

mod source;
mod status;

pub(crate) use source::Registry;
pub use source::{GroupSource, LocalGroups};
pub use status::{Deletion, Detail, GroupMember, GroupPartition, GroupQuery, GroupState, GroupStatus};
