//! Serves an authenticated client on the broker that owns its session.
//!
//! | Module | Contents |
//! |---|---|
//! | `context` | attaches the connection to its session |
//! | `serve` | runs the loops below in one task, from CONNACK to DISCONNECT |
//! | `incoming`, `subscribe` | handle the client's packets |
//! | `publishing` | passes the client's messages to the log in order, or delays them |
//! | `keep_alive` | answers the pings that back-pressure delays |
//! | `confirms` | acknowledges publishes in order, once they are durable |
//! | `quota_drain` | delays the disconnect that reports an exceeded quota |
//! | `outgoing` | sends messages |
//! | `statistics` | sends the names below `$SYS/broker/` |
//! | `memberships` | receives the messages of shared subscriptions |

mod confirms;
mod context;
mod incoming;
mod keep_alive;
mod memberships;
mod outgoing;
mod publishing;
mod quota_drain;
mod serve;
mod statistics;
mod subscribe;

pub(crate) use context::Applicant;
pub(crate) use serve::serve;
