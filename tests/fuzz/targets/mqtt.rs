//! Entry point of the `mqtt` fuzz target. See `src/mqtt.rs` for its checks.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| geminga_fuzz::mqtt::run(data));
