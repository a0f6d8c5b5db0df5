//! The server's global allocator (mimalloc) and its tuning.

mod process;

pub use process::{purge_periodically, set_up};
