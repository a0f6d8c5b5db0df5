//! Topics, their owners and the brokers, for a protocol whose clients route their own requests.
//!
//! Nothing here checks permissions: the protocol must ask the client's [`crate::Session`] before it shows a topic.

mod membership;
mod view;

pub use membership::{Endpoint, Endpoints, Membership};
pub use view::{Leader, Topology};
