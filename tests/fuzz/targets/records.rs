//! Entry point of the `records` fuzz target. See `src/records.rs` for its checks.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| geminga_fuzz::records::run(data));
