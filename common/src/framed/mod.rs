//! The parts of a client connection that the protocols share. A protocol adds its codec.
//!
//! | Module | Contents |
//! |---|---|
//! | `input` | the read buffer |
//! | `output` | the queue of unwritten frames |
//! | `receive_budget` | the broker's limit on the memory of partly received frames |

mod input;
mod output;
mod receive_budget;

pub use input::Input;
pub use output::Output;
pub use receive_budget::{PartialFrame, ReceiveBudget, Refusal, UNCOUNTED_MAX};
