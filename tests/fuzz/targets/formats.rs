//! Entry point of the `formats` fuzz target. See `src/formats.rs` for its checks.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| geminga_fuzz::formats::run(data));
