//! Entry point of the `rest` fuzz target. See `src/rest.rs` for its checks.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| geminga_fuzz::rest::run(data));
