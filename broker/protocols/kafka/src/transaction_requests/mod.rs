//! The handlers of the transaction APIs, for producers and for administrators.

mod admin;
mod producers;

pub(crate) use admin::{describe, list};
pub(crate) use producers::{
    add_offsets, add_partitions, end, init_producer_id, offsets_overdue, verify_offset_commit,
};
