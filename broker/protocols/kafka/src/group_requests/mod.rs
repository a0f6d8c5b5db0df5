//! The handlers of the group APIs. They copy what the coordinator keeps, because a request's fields are slices of
//! its frame.

mod access;
mod admin;
mod classic;
mod commit;
mod consumer;
mod fetch;
mod share;
mod share_offsets;
mod subscription;

pub(crate) use admin::{consumer_describe, delete, describe, list};
pub(crate) use classic::{heartbeat, join, leave, sync};
pub(crate) use commit::{offset_commit, offset_delete, txn_offset_commit};
pub(crate) use consumer::consumer_heartbeat;
pub(crate) use fetch::offset_fetch;
pub(crate) use share::{share_describe, share_heartbeat};
pub(crate) use share_offsets::{alter_share_offsets, delete_share_offsets, describe_share_offsets};
