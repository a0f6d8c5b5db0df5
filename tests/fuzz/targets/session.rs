//! Entry point of the `session` fuzz target. See `src/session.rs` for its checks.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| geminga_fuzz::session::run(data));
