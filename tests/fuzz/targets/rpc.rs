//! Entry point of the `rpc` fuzz target. See `src/rpc.rs` for its checks.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| geminga_fuzz::rpc::run(data));
