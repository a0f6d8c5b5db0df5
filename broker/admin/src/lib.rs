//! Admin REST, HTTP lookup and `/metrics`, with the paths, bodies and status codes of Pulsar 4.2's admin API.
//!
//! | Module | Contents |
//! |---|---|
//! | `server` | the HTTP server |
//! | `routing` | the ordered route table, dispatch with authorization, OpenAPI, gzip |
//! | `topic_calls` | REST operations on topics, for the admin requests of other protocols |
//! | `console`, `form_leases` | the web console; the bound on its records of sent forms |
//! | `deletion` | deletions that span several owners |
//! | `credentials` | the credentials in a request |
//! | `resources` | routes and handlers, one file per resource |
//! | `route`, `path_pattern` | the route type and its builder, path patterns |
//! | `request`, `extract`, `position` | the parsed request, handler arguments, message ids in bodies |
//! | `response`, `record_schemas` | typed responses and errors; JSON schemas of stored records |
//! | `state` | the broker access that a handler receives after authorization |
//! | `api`, `backend` | operations on this broker's topics ([`Backend`]), and their types |
//! | `fan_out`, `every_broker`, `forward` | operations on topics of several brokers; on all brokers; on one |
//! | `concurrent`, `maps` | concurrent futures and maps that generate little code |
//! | `explain`, `browse` | explain and doctor; browsing and redrive |
//! | `functions`, `function_table` | packages and requests to the function workers; the table of function state |
//! | `human`, `paths` | numbers, sizes and durations for people; the paths of outgoing requests |
//! | `support` | the settings and recent warnings for support bundles |
//! | `stats` | the figures of a topic that only `/metrics` reports |
//! | `figures`, `group_load` | what counts as a producer, a consumer and a backlog |
//! | `history`, `minute_history` | the traffic of the last hour: of the broker, and of each topic and tenant |
//! | `metrics` | the Prometheus metrics page |
//! | `enforced_policies` | the policies that the broker enforces |
//! | `message`, `message_headers` | a stored entry as a response body and headers |
//! | `header_case` | response header names in Pulsar's letter case |
//! | `fuzz` | entry points for the fuzz targets |

pub mod api;
mod backend;
pub mod bookie_status;
mod browse;
mod concurrent;
mod console;
mod credentials;
mod deletion;
mod enforced_policies;
mod every_broker;
mod explain;
mod extract;
mod fan_out;
mod figures;
mod form_leases;
mod forward;
mod function_table;
mod functions;
#[cfg(feature = "test-util")]
pub mod fuzz;
mod group_load;
mod header_case;
mod history;
mod human;
mod json_size;
mod maps;
mod message;
mod message_headers;
mod metrics;
mod minute_history;
mod path_pattern;
mod paths;
mod position;
mod record_schemas;
mod request;
mod resources;
mod response;
mod route;
mod routing;
mod server;
mod state;
pub mod stats;
pub mod support;
#[cfg(test)]
mod tests;
mod topic_calls;

pub use api::ApiError;
pub use backend::Backend;
use geminga_broker_websocket::{origin, query};
pub use server::HttpServer;
pub use topic_calls::TopicCalls;
