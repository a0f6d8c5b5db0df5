//! Stores the topology of each virtual host, and keeps a copy on every broker that routes for it.
//!
//! The topology is one shard of a state table. Its coordinator sends each durable change to the followers, and
//! answers a request only when each follower has applied the change or has lost its lease. A follower routes only
//! under a lease, so a confirmed binding is in effect on all brokers.
//!
//! | Module | Contents |
//! |---|---|
//! | `link` | the messages between coordinator and follower |
//! | `coordinator` | the task that owns the shard |
//! | `quota_check` | admits declarations within the tenant's quota |
//! | `replica`, `follower` | a broker's copy, and its updates |
//! | `host` | a virtual host with its queues |
//! | `delays`, `due` | stores the messages of delayed exchanges; routes them when they are due |
//! | `inlet` | routes MQTT's messages |
//! | `registry` | the virtual hosts of this broker |

mod coordinator;
mod delays;
mod due;
mod follower;
mod host;
mod inlet;
mod link;
mod quota_check;
mod registry;
mod replica;

pub(crate) use host::Vhost;
pub(crate) use registry::Vhosts;
