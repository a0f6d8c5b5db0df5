//! Entry point of the `credentials` fuzz target. See `src/credentials.rs` for its checks.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| geminga_fuzz::credentials::run(data));
