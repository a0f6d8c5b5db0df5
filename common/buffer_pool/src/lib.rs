//! Memory that a disk can write from directly.
//!
//! The kernel pins every page of a direct write and passes it to the device as a separate piece, unless the
//! pages are physically adjacent. Some virtual disks are several times slower with such scattered writes. Large
//! writes therefore come from a [`HugePage`], and large messages are received into a [`Buffer`], which is part of one.

mod huge_page;
mod pool;

pub use huge_page::{HUGE_PAGE, HugePage};
pub use pool::{BUFFER_SIZES, Buffer, contains, release_unused};
