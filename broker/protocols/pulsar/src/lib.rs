//! The Pulsar binary protocol. Protobuf commands stay in this crate; the core sees only its own types.
//!
//! | Module | Contents |
//! |---|---|
//! | `server` | the listeners |
//! | `connection` | the reader task of a connection: keep-alive and the read loop |
//! | `handshake`, `access` | CONNECT; expiry of credentials and revoked grants on an open connection |
//! | `relay` | a connection whose CONNECT names another broker |
//! | `input` | its read buffers |
//! | `keepalive`, `read_ahead` | pure decisions of that loop |
//! | `commands`, `context` | routes a command to its handler |
//! | `send`, `rejection` | SEND, and the answer to a rejected one |
//! | `produce`, `consume`, `lookup`, `schemas`, `topic_watchers`, `transactions` | the other handlers |
//! | `scalable`, `groups` | the handlers of the v5 API; the groups whose consumers divide a topic's partitions |
//! | `producer_sink`, `consumer_sink` | the events of a topic as commands |
//! | `respond`, `wire_error` | response frames and error codes |
//! | `peer`, `client_detection`, `watchers` | the state of a connection that topics and handlers share |
//! | `outbox`, `write_scheduler`, `writer` | the outgoing queue, its fair use by consumers, and the writer task |
//! | `replication` | geo-replication: the client that sends to other clusters, and their sends to this one |
//! | `format`, `batches`, `conversion` | the metadata and messages of stored entries; their conversion for other protocols |

mod access;
mod batches;
mod client_detection;
mod commands;
mod connection;
mod consume;
mod consumer_sink;
mod context;
mod conversion;
mod format;
mod groups;
mod handshake;
mod input;
mod keepalive;
mod lookup;
mod outbox;
mod peer;
mod produce;
mod producer_sink;
mod read_ahead;
mod rejection;
mod relay;
mod replication;
mod respond;
mod scalable;
mod schemas;
mod send;
mod server;
#[cfg(test)]
mod tests;
mod topic_watchers;
mod transactions;
mod watchers;
mod wire_error;
mod write_scheduler;
mod writer;

pub use format::PulsarFormat;
pub use replication::PulsarTransport;
pub use server::PulsarServer;
