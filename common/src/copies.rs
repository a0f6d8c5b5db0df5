//! Counts the payload bytes that are copied in user space, so that a test can check that a message is copied
//! only once between sockets. All code that copies payloads calls [`note`], which is a no-op without the
//! `test-util` feature.

/// Records a copy of `bytes` payload bytes.
#[inline]
pub fn note(bytes: usize) {
    #[cfg(any(test, feature = "test-util"))]
    TOTAL.fetch_add(bytes as u64, std::sync::atomic::Ordering::Relaxed);
    #[cfg(not(any(test, feature = "test-util")))]
    let _ = bytes;
}

#[cfg(any(test, feature = "test-util"))]
static TOTAL: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);

/// The payload bytes that this process has copied so far, as reported to `note`.
#[cfg(any(test, feature = "test-util"))]
#[must_use]
pub fn total() -> u64 {
    TOTAL.load(std::sync::atomic::Ordering::Relaxed)
}
