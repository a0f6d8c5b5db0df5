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
//! | `serve` | connection limit and timeouts |
//! | `message`, `message_headers` | a stored entry as a response: its body, and its metadata as headers |
//! | `header_case` | response header names in Pulsar's letter case |
//! | `fuzz` | entry points of fuzz runs |
//! | `metrics`, `time` | the Prometheus text; ISO times |

pub mod api;
mod enforced;
mod extract;
#[cfg(feature = "test-util")]
pub mod fuzz;
mod header_case;
mod message;
mod message_headers;
mod metrics;
mod partitioned_stats;
mod position;
mod request;
mod resources;
mod response;
mod routing;
mod serve;
pub mod stats;
mod stored;
#[cfg(test)]
mod tests;
pub mod time;

pub use api::{ApiError, BrokerApi};
pub use response::RestError;

use crate::namespace::Namespaces;
use crate::schema::SchemaRegistry;
use geminga_common::clock::Clock;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// What the handlers share. Cheap to clone.
#[derive(Clone)]
pub struct Rest {
    /// Tenants, namespaces, policies, partition counts.
    pub namespaces: Namespaces,
    /// Schemas.
    pub schemas: SchemaRegistry,
    /// The broker.
    pub broker: Arc<dyn BrokerApi>,
    /// For time stamps.
    pub clock: Arc<dyn Clock>,
    /// What `/admin/v2/brokers/version` and `pulsar_version_info` say.
    pub version: Arc<str>,
    /// Where metadata is kept, as `/admin/v2/brokers/internal-configuration` shows it.
    pub metadata_url: Arc<str>,
    /// Limits the rate of log lines about failed requests.
    pub(crate) failures: Arc<geminga_common::log_limit::LogLimiter>,
    /// Connection counts and limits.
    pub(crate) limiters: geminga_common::connections::PortLimiters,
}

impl Rest {
    /// Serves on a bound listener until `stop` is cancelled, then finishes the requests in progress.
    pub async fn serve(self, listener: tokio::net::TcpListener, stop: CancellationToken) {
        let (limiter, clock) = (self.limiters.http.clone(), self.clock.clone());
        serve::serve(listener, limiter, clock, routing::dispatch::router(self), serve::HEAD_TIMEOUT, stop)
            .await;
    }
}
