//! The messages of AMQP 1.0. One is stored as its conversion to 0-9-1, by which queues and exchanges work, together with
//! its own sections. The body is stored once.
//!
//! | Module | Contents |
//! |---|---|
//! | `parse` | splits a message into its sections; their stored form |
//! | `values` | converts values between the two versions |
//! | `store`, `render` | from a client's message to the entry format, and back |
//! | `selection` | the filters of a stream's consumer |

mod parse;
mod render;
mod selection;
mod store;
mod values;

pub(crate) use parse::{Head, Sections, is_harmless, plain_body};
pub(crate) use render::{Attempt, Rendered, Renderer};
pub(crate) use selection::Selection;
pub(crate) use store::{Converter, annotate};
pub(crate) use values::{arguments_of, map_of, queue_address};
