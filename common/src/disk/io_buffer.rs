//! A growable buffer for large direct writes, backed by one huge page where the kernel allows it.

use super::AlignedBuf;
use geminga_buffer_pool::{HUGE_PAGE, HugePage};
use parking_lot::Mutex;
use std::ops::{Deref, DerefMut};

/// Huge pages that are not in use. They are never freed, because allocating one may have to compact memory.
/// Their number is bounded by the threads that write.
static UNUSED: Mutex<Vec<HugePage>> = Mutex::new(Vec::new());

fn take_page() -> Option<HugePage> {
    let unused = UNUSED.lock().pop();
    unused.or_else(HugePage::allocate)
}

#[derive(Debug, Default)]
enum Memory {
    #[default]
    None,
    Heap(AlignedBuf),
    Huge(HugePage),
}

/// Bytes whose address is aligned for direct I/O.
#[derive(Debug, Default)]
pub struct IoBuffer {
    memory: Memory,
    len: usize,
}

impl IoBuffer {
    /// Buffers up to this size use the heap, so that a server with little traffic needs no huge page.
    pub const SMALL: usize = 32 << 10;

    /// A buffer of `len` bytes that may hold data of an earlier write. The caller must overwrite all of it.
    #[must_use]
    pub fn for_overwrite(len: usize) -> Self {
        let huge = (Self::SMALL < len && len <= HUGE_PAGE).then(take_page).flatten();
        Self { memory: huge.map_or_else(|| Memory::Heap(AlignedBuf::zeroed(len)), Memory::Huge), len }
    }

    /// Appends `bytes`.
    #[inline]
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        let start = self.len;
        let end = self.len + bytes.len();
        if end > self.capacity_mut().len() {
            self.grow(end);
        }
        self.capacity_mut()[start..end].copy_from_slice(bytes);
        self.len = end;
    }

    /// Removes the first `count` bytes.
    pub fn remove_front(&mut self, count: usize) {
        self.copy_within(count.., 0);
        self.len -= count;
    }

    #[cold]
    fn grow(&mut self, capacity: usize) {
        let mut larger = Self::for_overwrite(capacity.next_power_of_two());
        larger.len = self.len;
        larger.copy_from_slice(self);
        *self = larger;
    }

    #[inline]
    fn capacity_mut(&mut self) -> &mut [u8] {
        match &mut self.memory {
            Memory::None => &mut [],
            Memory::Heap(buf) => buf.as_mut_slice(),
            Memory::Huge(page) => page,
        }
    }
}

impl Deref for IoBuffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match &self.memory {
            Memory::None => &[],
            Memory::Heap(buf) => &buf.as_slice()[..self.len],
            Memory::Huge(page) => &page[..self.len],
        }
    }
}

impl DerefMut for IoBuffer {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        let len = self.len;
        &mut self.capacity_mut()[..len]
    }
}

impl Drop for IoBuffer {
    fn drop(&mut self) {
        if let Memory::Huge(page) = std::mem::take(&mut self.memory) {
            UNUSED.lock().push(page);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::ALIGN;

    #[test]
    fn content_and_alignment_survive_growth_into_and_beyond_a_huge_page() {
        let mut buffer = IoBuffer::default();
        let mut expected = Vec::new();
        for size in [7, 5000, IoBuffer::SMALL, HUGE_PAGE / 2, HUGE_PAGE, 9] {
            let piece: Vec<u8> = (0..size).map(|at| (at % 251) as u8).collect();
            buffer.extend_from_slice(&piece);
            expected.extend(piece);
            buffer.remove_front(3);
            expected.drain(..3);
            assert!(*buffer == *expected, "after {size} more bytes");
            assert!(buffer.as_ptr().addr().is_multiple_of(ALIGN));
        }
    }
}
