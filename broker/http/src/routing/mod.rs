//! The route table's building blocks, and everything that is derived from the table.

pub(super) mod dispatch;
mod gzip;
pub(super) mod openapi;
pub(super) mod pattern;
pub(super) mod route;
pub(super) mod table;
