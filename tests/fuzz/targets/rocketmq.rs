//! Entry point of the `rocketmq` fuzz target. See `src/rocketmq.rs` for its checks.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| geminga_fuzz::rocketmq::run(data));
