//! The work on the broker that owns a partition.
//!
//! | Module | Contents |
//! |---|---|
//! | `registry` | accepts links, and starts their tasks |
//! | `access` | the caller's session, and the permissions that its requests need |
//! | `publishing`, `admin` | the task of one publishing or administrative link |
//! | `task`, `input` | the task that all links to a subscription share, and its messages |
//! | `backlog` | assembles the messages for a poll, and passes on acknowledgements |
//! | `feed` | entries from the topic's dispatcher |
//! | `window` | the state of each message: a pure state machine |

mod access;
mod admin;
mod backlog;
mod feed;
mod input;
mod publishing;
mod registry;
mod task;
mod window;

pub(crate) use registry::Owners;
pub(crate) use task::STATUS_AGE_MAX;
