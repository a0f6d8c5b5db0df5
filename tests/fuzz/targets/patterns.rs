//! Entry point of the `patterns` fuzz target. See `src/patterns.rs` for its checks.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| geminga_fuzz::patterns::run(data));
