//! Tests of stored formats, parsers, the topology and permissions. `tests/e2e/amqp` has those with clients.

mod access;
mod formats;
mod sections;
mod topology;
