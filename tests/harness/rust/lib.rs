//! Support code for the tests that span several crates.
//!
//! | Target | Covers |
//! |---|---|
//! | `tidy` | repository rules: imports, file sizes, banned words and licences |
//! | `cluster` | etcd, bookies and brokers as processes that are killed and paused |
//! | `process` | the real binary: start, stop, refused starts and restart |
//! | `copies` | how often a payload is copied between the sockets |
//! | `fuzz/` | coverage-guided fuzzing, in a separate package |
//!
//! - [`audit`]: compares metadata with the entries that bookies hold; `examples/audit` is its command
//! - [`client`]: a Pulsar client that never retries
//! - [`https`]: a minimal HTTPS client
//! - [`process`]: runs `geminga standalone` as a child process
//! - [`server`]: runs a server inside the test's process
//! - [`wire`]: a low-level Pulsar client that reads only on request

pub mod audit;
pub mod client;
pub mod https;
pub mod process;
pub mod server;
pub mod wire;
