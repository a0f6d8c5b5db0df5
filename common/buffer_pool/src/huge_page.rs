//! One transparent huge page.

use memmap2::{Advice, MmapMut};
use parking_lot::Mutex;
use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};
use std::ops::{Deref, DerefMut};

/// The size and alignment of a [`HugePage`], in bytes.
pub const HUGE_PAGE: usize = 2 << 20;

/// An aligned range of memory. If the kernel grants no huge page for it, it consists of ordinary pages.
#[derive(Debug)]
pub struct HugePage {
    map: MmapMut,
    start: usize,
}

impl HugePage {
    /// Maps a page. That can take milliseconds, because the kernel may have to compact memory.
    #[must_use]
    pub fn allocate() -> Option<Self> {
        static PROCESS_SETTING: Mutex<()> = Mutex::new(());
        let mut map = MmapMut::map_anon(2 * HUGE_PAGE).ok()?;
        let start = map.as_ptr().addr().next_multiple_of(HUGE_PAGE) - map.as_ptr().addr();
        if map.advise_range(Advice::HugePage, start, HUGE_PAGE).is_ok() {
            // The server disables huge pages for the whole process to keep its heap small. Enable them for
            // this one page fault.
            let _exclusive = PROCESS_SETTING.lock();
            let lifted = transparent_huge_pages_are_disabled() == Ok(true)
                && disable_transparent_huge_pages(false).is_ok();
            map[start] = 1;
            if lifted {
                let _costs_memory_only = disable_transparent_huge_pages(true);
            }
        }
        Some(Self { map, start })
    }
}

impl Deref for HugePage {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.map[self.start..][..HUGE_PAGE]
    }
}

impl DerefMut for HugePage {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.map[self.start..][..HUGE_PAGE]
    }
}
