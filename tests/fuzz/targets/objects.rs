//! Entry point of the `objects` fuzz target. See `src/objects.rs` for its checks.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| geminga_fuzz::objects::run(data));
