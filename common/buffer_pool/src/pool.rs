//! The pool of receive buffers. Each huge page is split into slots of one size, until all of them are free again.

use crate::{HUGE_PAGE, HugePage};
use parking_lot::Mutex;
use std::ops::{Deref, DerefMut, RangeInclusive};
use std::{ptr, slice};

/// The sizes that the pool serves, in bytes.
pub const BUFFER_SIZES: RangeInclusive<usize> = 64 << 10..=HUGE_PAGE / 2;
/// The numbers of slots into which a page may be split, descending and below 32.
const SLOT_COUNTS: [usize; 9] = [30, 24, 20, 15, 10, 7, 4, 3, 2];
const SLOT_ALIGN: usize = 4096;

/// Its 96 MiB hold a write cache of the default size, with the space that slots waste.
static POOL: Pool = Pool::new(48);

struct Page {
    /// Never dereferenced after `address` was taken, because buffers refer to parts of it.
    _memory: HugePage,
    address: usize,
    slots: usize,
    /// One bit for each slot that a [`Buffer`] owns. Unmapping the page or changing `slots` requires 0.
    taken: u32,
    /// Whether a slot was taken since the last call of [`release_unused`].
    was_used: bool,
}

fn slot_size(slots: usize) -> usize {
    HUGE_PAGE / slots / SLOT_ALIGN * SLOT_ALIGN
}

impl Page {
    fn holds(&self, address: usize) -> bool {
        (self.address..self.address + HUGE_PAGE).contains(&address)
    }

    /// Returns the address of a free slot, which the page must have.
    fn take_slot(&mut self) -> usize {
        let slot = self.taken.trailing_ones() as usize;
        assert!(slot < self.slots, "the page has no free slot");
        self.taken |= 1 << slot;
        self.was_used = true;
        self.address + slot * slot_size(self.slots)
    }
}

struct Pool {
    pages: Mutex<Vec<Page>>,
    pages_max: usize,
}

impl Pool {
    const fn new(pages_max: usize) -> Self {
        Self { pages: Mutex::new(Vec::new()), pages_max }
    }

    fn take(&'static self, len: usize) -> Option<Buffer> {
        let fits = |slots: &usize| BUFFER_SIZES.contains(&len) && len <= slot_size(*slots);
        let slots = SLOT_COUNTS.into_iter().find(fits)?;
        let mut pages = self.pages.lock();
        let has_slot = |page: &Page| page.slots == slots && (page.taken.count_ones() as usize) < slots;
        let at = match pages.iter().position(has_slot).or_else(|| pages.iter().position(|it| it.taken == 0)) {
            Some(at) => at,
            None if pages.len() >= self.pages_max => return None,
            None => {
                drop(pages);
                let mut memory = HugePage::allocate()?;
                let address = memory.as_mut_ptr().expose_provenance();
                pages = self.pages.lock();
                pages.push(Page { _memory: memory, address, slots, taken: 0, was_used: true });
                pages.len() - 1
            }
        };
        pages[at].slots = slots;
        Some(Buffer { pool: self, address: pages[at].take_slot(), len })
    }

    fn contains(&self, bytes: &[u8]) -> bool {
        self.pages.lock().iter().any(|page| page.holds(bytes.as_ptr().addr()))
    }

    fn release_unused(&self) {
        let is_unused = |page: &mut Page| !std::mem::take(&mut page.was_used) && page.taken == 0;
        // Unmap them after the lock is released.
        let _unused: Vec<Page> = self.pages.lock().extract_if(.., is_unused).collect();
    }
}

/// Bytes of the pool, which get back to it when this is dropped.
pub struct Buffer {
    pool: &'static Pool,
    address: usize,
    len: usize,
}

impl Buffer {
    /// Takes `len` bytes, or returns `None` if that is not one of [`BUFFER_SIZES`] or the pool is used up. They may
    /// hold another client's message, so the caller must pass on only what it has overwritten.
    #[must_use]
    pub fn take(len: usize) -> Option<Self> {
        POOL.take(len)
    }
}

impl Deref for Buffer {
    type Target = [u8];

    #[expect(unsafe_code, reason = "no library splits a mapping between owners")]
    fn deref(&self) -> &[u8] {
        // SAFETY: the bytes lie within a slot of an initialised page. Only this buffer has that slot, and the page
        // stays mapped until the buffer is dropped.
        unsafe { slice::from_raw_parts(ptr::with_exposed_provenance(self.address), self.len) }
    }
}

impl DerefMut for Buffer {
    #[expect(unsafe_code, reason = "no library splits a mapping between owners")]
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`, and `self` is borrowed exclusively.
        unsafe { slice::from_raw_parts_mut(ptr::with_exposed_provenance_mut(self.address), self.len) }
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if let Some(page) = self.pool.pages.lock().iter_mut().find(|page| page.holds(self.address)) {
            page.taken &= !(1 << ((self.address - page.address) / slot_size(page.slots)));
        }
    }
}

/// Whether `bytes` are part of a [`Buffer`].
#[must_use]
pub fn contains(bytes: &[u8]) -> bool {
    POOL.contains(bytes)
}

/// Returns the pages that were not used since the previous call to the kernel.
pub fn release_unused() {
    POOL.release_unused();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_of_all_sizes_never_overlap() {
        static POOL: Pool = Pool::new(6);
        let mut held = Vec::<(Buffer, u8)>::new();
        let mut random = 1_usize;
        let mut refused = 0;
        for step in 0..3000 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1) >> 8;
            match POOL.take((64 << 10) + random % ((960 << 10) >> (step % 8))) {
                Some(mut buffer) => {
                    assert!(buffer.as_ptr().addr().is_multiple_of(SLOT_ALIGN) && POOL.contains(&buffer));
                    buffer.fill(step as u8);
                    held.push((buffer, step as u8));
                }
                None => refused += 1,
            }
            if !held.is_empty() && (held.len() > 12 || step % 3 == 0) {
                let (buffer, byte) = held.swap_remove(random % held.len());
                assert!(*buffer == *vec![byte; buffer.len()], "overwritten at step {step}");
            }
            POOL.release_unused();
        }
        assert!((1..2500).contains(&refused), "{refused}");
    }

    #[test]
    fn the_pool_is_bounded_and_releases_only_unused_pages() {
        static POOL: Pool = Pool::new(2);
        assert!([0, 1000, (1 << 20) + 1].into_iter().all(|len| POOL.take(len).is_none()));
        let mut held: Vec<Buffer> = std::iter::from_fn(|| POOL.take(1 << 20)).collect();
        assert!(held.len() == 4 && !POOL.contains(&[0; 8]));
        held.truncate(1);
        let pages_after_release = || {
            POOL.release_unused();
            POOL.pages.lock().len()
        };
        assert_eq!([pages_after_release(), pages_after_release(), pages_after_release()], [2, 1, 1]);
        drop(held);
        assert_eq!(pages_after_release(), 0);
    }
}
