//! Facts about how this program was built.

/// The line with which an unoptimised build says so, or `None` in an optimised one.
#[must_use]
pub fn unoptimised_notice() -> Option<&'static str> {
    // Of the workspace's profiles, only `dev` has debug assertions.
    cfg!(debug_assertions)
        .then_some("this build is unoptimised; for a fast one, use `cargo run --release -p geminga`")
}
