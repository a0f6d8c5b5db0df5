//! Entry point of the `amqp` fuzz target. See `src/amqp.rs` for its checks.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| geminga_fuzz::amqp::run(data));
