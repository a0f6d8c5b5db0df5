//! Geo-replication over the Pulsar protocol, so that the other cluster can be Geminga or Apache Pulsar.
//!
//! | Module | Contents |
//! |---|---|
//! | `inbound` | SEND from another cluster's replicator |
//! | `markers` | the wire form of the markers of replicated subscriptions |
//! | `transport` | runs a replicator, and retries after failures |
//! | `sender`, `in_flight` | copies entries through one producer; matches receipts to them |
//! | `topics` | creates the topic and its partitions in the other cluster |
//! | `pool`, `connection`, `credentials` | lookups and shared connections; one connection; TLS and tokens |

mod connection;
mod credentials;
mod in_flight;
pub(crate) mod inbound;
mod markers;
mod pool;
mod sender;
mod topics;
mod transport;

pub use transport::PulsarTransport;
