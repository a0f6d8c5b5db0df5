//! The work that a broker does without a client. Protocols do not import this crate.
//!
//! | Module | Contents |
//! |---|---|
//! | `node` | start and drain |
//! | `balancing` | hand-over, split and failure detection |
//! | `maintenance`, `stuck_entries` | background tasks; releasing entries that no reader wants |
//! | `backup` | the snapshot and the reads of a backup; the restore of a namespace |
//! | `usage`, `quota_exchange` | tenants' usage; quotas that brokers share |
//! | `health` | the health check |
//! | `testing`, `simulated_cluster` | nodes on in-memory bookies, for tests |

pub mod backup;
pub mod balancing;
mod health;
mod maintenance;
mod node;
pub mod quota_exchange;
#[cfg(any(test, feature = "test-util"))]
pub mod simulated_cluster;
pub mod stuck_entries;
#[cfg(any(test, feature = "test-util"))]
pub mod testing;
#[cfg(test)]
mod tests;
pub mod usage;

pub use health::Unhealthy;
pub use node::Node;
