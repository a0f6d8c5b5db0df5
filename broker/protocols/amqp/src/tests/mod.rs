//! Tests of stored formats, parsers, the topology and permissions. `tests/python/amqp_tests` has those with clients.

mod access;
mod formats;
mod topology;
