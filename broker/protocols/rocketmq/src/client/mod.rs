//! The state that the calls of one client share.

mod renewals;
mod state;
mod topics;

pub(crate) use renewals::RENEWED_LEASE;
pub(crate) use state::{Client, Deps, Kind, Produced};
pub(crate) use topics::{Group, OpenReader, OpenTopic};
