//! Entry point of the `nsq` fuzz target. See `src/nsq.rs` for its checks.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| geminga_fuzz::nsq::run(data));
