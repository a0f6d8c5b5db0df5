//! Entry point of the `schemas` fuzz target. See `src/schemas.rs` for its checks.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| geminga_fuzz::schemas::run(data));
