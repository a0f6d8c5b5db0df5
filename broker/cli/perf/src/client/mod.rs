//! A minimal Pulsar client for the load generator.
//!
//! It deliberately does not reconnect: a lost connection ends the run with an error, so that results cannot
//! hide an outage. It also has no compression or schemas.

mod connection;
mod consumer;
mod dialer;
mod lookup;
mod pool;
mod producer;

pub(crate) use consumer::{Consumer, Subscription};
pub(crate) use lookup::expand_partitions;
pub(crate) use pool::Pool;
pub(crate) use producer::{Producer, ProducerOptions, Waker};
