//! The queues that run on this broker.
//!
//! | Module | Contents |
//! |---|---|
//! | `registry`, `placement` | starts and ends queues; the broker on which a queue runs |
//! | `task` | the event loop of a queue |
//! | `dispatch`, `consumers` | delivery, expiry and dead letters; the choice of a consumer |
//! | `backlog`, `store`, `memory` | the ready messages; their topic; the limits of queues without a topic |
//! | `writer` | appends and confirms |

mod backlog;
mod consumers;
mod dispatch;
mod memory;
mod placement;
mod registry;
mod store;
mod task;
mod writer;

pub(crate) use placement::key_of;
pub(crate) use registry::Owners;
