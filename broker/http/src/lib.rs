//! Admin REST, HTTP lookup and `/metrics`: the paths, bodies and status codes of Pulsar 4.2's admin API.
//!
//! | Module | Contents |
//! |---|---|
//! | `routing` | the ordered route table, dispatch, permissions, OpenAPI, gzip |
//! | `resources` | routes and handlers, one file per resource |
//! | `api`, `stats` | the interface to the broker ([`BrokerApi`]), and stats in Pulsar's JSON shape |
//! | `request`, `extract`, `position` | the parsed request, handler arguments, message ids in bodies |
//! | `response`, `stored` | typed responses and errors; schemas of stored records |
//! | `enforced` | the policies that the broker enforces |
//! | `partitioned_stats` | the sum of the stats of partitions |
//! | `backend` | that interface, implemented on the core |
//! | `server`, `state` | the server, and what it gives to a handler after authorization |
//! | `message`, `message_headers` | a stored entry as a response: its body, and its metadata as headers |
//! | `header_case` | response header names in Pulsar's letter case |
//! | `fuzz` | entry points of fuzz runs |
//! | `metrics` | the Prometheus text |

pub mod api;
mod backend;
mod enforced;
mod extract;
#[cfg(feature = "test-util")]
pub mod fuzz;
mod header_case;
mod message;
mod message_headers;
mod metrics;
mod partitioned_stats;
mod pattern;
mod position;
mod query;
mod request;
mod resources;
mod response;
mod route;
mod routing;
mod server;
mod state;
pub mod stats;
mod stored;
#[cfg(test)]
mod tests;

pub use api::{ApiError, BrokerApi};
pub use backend::Backend;
pub use server::HttpServer;
