//! Installs mimalloc, sets how long it keeps freed memory (its purge delay) and disables transparent huge
//! pages.
//!
//! Published messages stay in memory until the bookie's next flush, so tens of megabytes are allocated and
//! freed at a time. Memory that is returned to the kernel between flushes has to be faulted in and zeroed
//! again within the same second.

use std::ffi::{c_int, c_long};
use std::time::Duration;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The index of `mi_option_purge_delay` in mimalloc 3. A test checks it against the option's documented
/// default.
const PURGE_DELAY: c_int = 15;
/// Milliseconds after which unused memory is returned to the kernel, by whichever thread frees memory next.
/// That takes milliseconds, so a server does it earlier, in [`purge_periodically`].
const PURGE_DELAY_MS: c_long = 20_000;
const PURGE_INTERVAL: Duration = Duration::from_secs(10);

/// Configures the allocator. Call it first in `main`. Idempotent.
pub fn set_up() {
    disable_huge_pages();
    set_purge_delay(PURGE_DELAY_MS);
}

/// Returns unused memory to the kernel at intervals. Call it on a thread of its own.
#[expect(unsafe_code, reason = "no library wraps this call")]
pub fn purge_periodically() -> ! {
    loop {
        std::thread::park_timeout(PURGE_INTERVAL);
        geminga_buffer_pool::release_unused();
        // SAFETY: this releases only memory that is not allocated, and may be called from any thread.
        unsafe { libmimalloc_sys::mi_collect(true) };
    }
}

/// Disables the 2 MiB huge pages that mimalloc requests, because an idle server uses only a tenth of their
/// memory. This cuts idle memory from 28 MB to 17 MB and memory after load by a third, at no CPU cost per
/// message.
fn disable_huge_pages() {
    #[cfg(target_os = "linux")]
    // A failure is harmless: either the kernel has no huge pages, or the process uses more memory.
    let _costs_memory_only = rustix::thread::disable_transparent_huge_pages(true);
}

#[expect(unsafe_code, reason = "no library wraps the allocator's options")]
fn set_purge_delay(ms: c_long) {
    // SAFETY: this atomically stores a number in mimalloc's option table, which is safe from any thread.
    unsafe { libmimalloc_sys::mi_option_set(PURGE_DELAY, ms) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[expect(unsafe_code, reason = "no library wraps the allocator's options")]
    fn purge_delay() -> c_long {
        // SAFETY: this only reads a number from mimalloc's option table.
        unsafe { libmimalloc_sys::mi_option_get(PURGE_DELAY) }
    }

    #[test]
    fn the_option_index_is_the_purge_delay() {
        // The purge delay is the only option of mimalloc 3 with a documented default of 1000.
        assert_eq!(purge_delay(), 1000, "mimalloc renumbered its options: update PURGE_DELAY");
        set_up();
        assert_eq!(purge_delay(), PURGE_DELAY_MS);
    }
}
