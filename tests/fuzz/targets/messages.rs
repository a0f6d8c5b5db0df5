//! Entry point of the `messages` fuzz target. See `src/messages.rs` for its checks.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| geminga_fuzz::messages::run(data));
