//! State tables: durable keyed rows for the state of a protocol's clients, such as consumer groups.
//!
//! Each namespace has [`SHARDS`] shards of each [`Table`]. A shard hashes into a bundle like a topic, and its rows
//! are attachments in that bundle's cursor log. It therefore moves, splits and is repaired with the bundle, and
//! needs no key in the metadata store. The bundle's owner runs the shard's coordinator; see [`geminga_broker_gateway::state_table`].
//!
//! | Module | Contents |
//! |---|---|
//! | `id` | the names of shards |
//! | `rows` | the rows of a loaded shard, and their stored form |
//! | `requests`, `router` | requests to the coordinators, and their delivery to any broker |

mod id;
mod requests;
mod router;
mod rows;

pub use id::{SHARDS, ShardId, Table};
pub use requests::{ProducerIdentity, ShardRequest, TransactionQuery};
pub use router::{Host, Router};
pub use rows::Slots;
pub use rows::{ROW_BYTES_MAX, ROW_OVERHEAD, RowChange, Rows};
