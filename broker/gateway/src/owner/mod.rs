//! The work on the broker that owns a partition.
//!
//! | Module | Contents |
//! |---|---|
//! | `registry` | accepts links, and starts their tasks |
//! | `access` | the caller's session, and the permissions that its requests need |
//! | `publishing`, `reading`, `admin` | the task of one publishing, reading or administrative link |
//! | `task`, `input` | the task that all links to a subscription share, and its messages |
//! | `engine` | the translation between requests and the work-queue engine |

mod access;
mod admin;
mod engine;
mod input;
mod publishing;
mod reading;
mod registry;
mod task;

pub use registry::Owners;
