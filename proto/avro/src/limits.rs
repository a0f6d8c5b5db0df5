//! The limits on converting one value.

/// The deepest nesting of a value.
pub const DEPTH_MAX: usize = 100;

/// The most bytes or steps that the conversion of `length` bytes may take.
#[must_use]
pub fn work_max(length: usize) -> usize {
    (64 << 10) + 32 * length
}
