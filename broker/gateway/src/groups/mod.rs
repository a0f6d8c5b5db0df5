//! Consumer groups as administrators see them. A protocol coordinates the groups, and reports them here.
//!
//! | Module | Contents |
//! |---|---|
//! | `status` | the state, members and lag of a group |
//! | `reset` | the targets and effects of a reset of offsets |
//! | `source` | the trait that the protocol implements |

mod reset;
mod source;
mod status;

pub use reset::{ResetPlan, ResetRefusal};
pub(crate) use source::Registry;
pub use source::{GroupSource, LocalGroups};
pub use status::{Deletion, Detail, GroupQuery};
