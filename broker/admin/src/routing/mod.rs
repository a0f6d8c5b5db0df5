//! The route table and the code that uses it: request dispatch and the OpenAPI document.

pub(super) mod dispatch;
mod gzip;
pub(super) mod openapi;
pub(super) mod registry_port;
mod spans;
pub(super) mod table;
