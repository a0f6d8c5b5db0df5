//! Entry point of the `kafka` fuzz target. See `src/kafka.rs` for its checks.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| geminga_fuzz::kafka::run(data));
