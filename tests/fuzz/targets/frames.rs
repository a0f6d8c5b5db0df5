//! Entry point of the `frames` fuzz target. See `src/frames.rs` for its checks.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| geminga_fuzz::frames::run(data));
