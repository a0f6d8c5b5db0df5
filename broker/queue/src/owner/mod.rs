//! The queues that run on this broker.
//!
//! | Module | Contents |
//! |---|---|
//! | `registry`, `placement` | starts and ends queues; the broker on which a queue runs |
//! | `task` | the event loop of a queue |
//! | `engine`, `store` | the translation of commands for the work-queue engine; the place where that runs |
//! | `transient`, `spill`, `memory` | a queue without a topic, its temporary files and its limits |
//! | `writer`, `dead_letters` | appends and confirms; passing dead letters to the protocol |

mod dead_letters;
mod engine;
mod memory;
mod placement;
mod registry;
mod spill;
mod store;
mod task;
mod transient;
mod writer;

pub(crate) use placement::key_of;
pub(crate) use registry::Owners;
