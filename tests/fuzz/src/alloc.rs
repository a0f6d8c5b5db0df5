//! A counting allocator that aborts when one allocation exceeds the target's limit.
//!
//! libFuzzer's own limit needs sanitizer hooks, which stable Rust lacks. Aborting makes
//! libFuzzer save the input.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

struct Bounded;

#[global_allocator]
static ALLOCATOR: Bounded = Bounded;

/// Largest single allocation allowed now, in bytes.
static LIMIT: AtomicUsize = AtomicUsize::new(usize::MAX);
static LIVE: AtomicUsize = AtomicUsize::new(0);
static PEAK: AtomicUsize = AtomicUsize::new(0);
static ENDING: AtomicBool = AtomicBool::new(false);

/// Runs `body`, allowing `limit` bytes per allocation and eight times that in total.
///
/// # Panics
/// If the total is exceeded. A single allocation above `limit` aborts the process.
pub fn bounded<T>(limit: usize, body: impl FnOnce() -> T) -> T {
    LIMIT.store(limit, Relaxed);
    let before = start_peak();
    let out = body();
    LIMIT.store(usize::MAX, Relaxed);
    let took = peak() - before;
    assert!(took <= limit.saturating_mul(8), "{took} bytes allocated at once, in pieces of {limit} at most");
    out
}

/// Like [`bounded`], with the limits of one request of a tenant: 64 MiB, and the time that a second takes with instrumentation.
///
/// # Panics
/// If a limit is exceeded.
pub fn within_request_limits(body: impl FnOnce()) {
    let begun = std::time::Instant::now();
    bounded(8 << 20, body);
    assert!(begun.elapsed().as_secs() < 10, "it took {:?}", begun.elapsed());
}

/// Bytes allocated now.
#[must_use]
pub fn live() -> usize {
    LIVE.load(Relaxed)
}

/// Resets the peak and returns the bytes allocated now.
pub fn start_peak() -> usize {
    let now = live();
    PEAK.store(now, Relaxed);
    now
}

/// Most bytes allocated at once since [`start_peak`].
#[must_use]
pub fn peak() -> usize {
    PEAK.load(Relaxed)
}

fn took(size: usize) {
    if size > LIMIT.load(Relaxed) && !ENDING.swap(true, Relaxed) {
        eprintln!("allocation of {size} bytes, {} are allowed", LIMIT.load(Relaxed));
        std::process::abort();
    }
    let now = LIVE.fetch_add(size, Relaxed) + size;
    PEAK.fetch_max(now, Relaxed);
}

// SAFETY: each method only updates counters and passes its arguments unchanged to the system allocator.
unsafe impl GlobalAlloc for Bounded {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        took(layout.size());
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        took(layout.size());
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, ptr: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        took(new_size);
        LIVE.fetch_sub(layout.size(), Relaxed);
        unsafe { System.realloc(ptr, layout, new_size) }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        LIVE.fetch_sub(layout.size(), Relaxed);
        unsafe { System.dealloc(ptr, layout) }
    }
}
