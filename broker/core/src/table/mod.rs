//! State tables: durable keyed rows for the state of a protocol's clients, such as consumer groups.
//!
//! Each namespace has [`SHARDS`] shards of each [`Table`]. A shard hashes into a bundle like a topic, and its rows
//! are attachments in that bundle's cursor log. It therefore moves, splits and is repaired with the bundle, and
//! needs no key in the metadata store. The bundle's owner runs the shard's [`Coordinator`].
//!
//! | Module | Contents |
//! |---|---|
//! | `id` | the tables, and the names of their shards |
//! | `shard` | the rows of a loaded shard, and their stored form |
//! | `state_table` | loads the shards of one table |
//! | `topic_access` | a coordinator's requests to topics |
//! | `router` | delivers requests to the coordinators on any broker |

mod id;
mod router;
mod shard;
mod state_table;
mod topic_access;

pub use id::{SHARDS, ShardId, Table};
pub(crate) use router::{LINK_PREFIX, Router};
pub(crate) use shard::Slots;
pub use shard::{ROW_BYTES_MAX, RowChange, Rows, Shard};
pub use state_table::{Coordinator, StateTable};
