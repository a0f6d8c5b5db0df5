//! Entry point of the `store` fuzz target. See `src/store.rs` for its checks.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| geminga_fuzz::store::run(data));
