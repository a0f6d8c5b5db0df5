//! Consumer groups and their offsets. `docs/protocols/kafka-groups.md` describes the behaviour.
//!
//! | Module | Contents |
//! |---|---|
//! | `state` | one group, as state machines without I/O |
//! | `coordinator` | runs the groups of one shard: writes, timers and waiting requests |
//! | `service` | finds coordinators, and carries requests between brokers |
//! | `report` | the members, offsets and lag that administrators see |
//! | `api` | the request handlers: validation, authorization and versions |

mod api;
mod coordinator;
mod report;
mod service;
mod state;

pub(crate) use api::admin::{consumer_describe, delete, describe, list};
pub(crate) use api::classic::{heartbeat, join, leave, sync};
pub(crate) use api::commit::{offset_commit, offset_delete, txn_offset_commit};
pub(crate) use api::consumer::consumer_heartbeat;
pub(crate) use api::fetch::offset_fetch;
pub(crate) use service::Groups;
