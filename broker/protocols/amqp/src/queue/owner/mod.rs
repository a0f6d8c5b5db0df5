//! The queues that run on this broker.
//!
//! | Module | Contents |
//! |---|---|
//! | `registry`, `placement` | starts and ends queues; the broker on which a queue runs |
//! | `task` | the event loop of a queue |
//! | `engine`, `store` | the translation of commands for the work-queue engine; the place where that runs |
//! | `stream`, `retention` | the event loop of a stream; the retention of its topic |
//! | `traffic`, `ttls` | totals and rates; the times to live that policies have replaced |
//! | `progress` | how long consumers have held messages without settling any |
//! | `transient`, `spill`, `memory` | a queue without a topic, its temporary files and its limits |
//! | `amendments` | what consumers of AMQP 1.0 add to the messages that they return |
//! | `writer`, `dead_letters` | appends and confirms; passing dead letters to the protocol |

mod amendments;
mod dead_letters;
mod engine;
mod memory;
mod placement;
mod progress;
mod registry;
mod retention;
mod spill;
mod store;
mod stream;
mod task;
mod traffic;
mod transient;
mod ttls;
mod writer;

pub(crate) use engine::counts_of_closed;
pub(crate) use placement::Placement;
pub(crate) use registry::Owners;
pub use ttls::declared_ttl;
