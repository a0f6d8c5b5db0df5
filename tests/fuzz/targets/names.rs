//! Entry point of the `names` fuzz target. See `src/names.rs` for its checks.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| geminga_fuzz::names::run(data));
