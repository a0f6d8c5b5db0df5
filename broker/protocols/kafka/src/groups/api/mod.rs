//! The handlers of the group APIs. They copy what the coordinator keeps, because a request's fields are slices of
//! its frame.

mod access;
pub(super) mod admin;
pub(super) mod classic;
pub(super) mod commit;
pub(super) mod consumer;
pub(super) mod fetch;
mod subscription;
