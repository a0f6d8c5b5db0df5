//! This crate has no code. Cargo compiles a dependency, and all that depends on it, once for each set of features.
//! As a default member of the workspace, this crate makes `cargo run` choose the same sets as the tests.
//!
//! Builds that select only `geminga`, as `cargo install` and the packages do, leave it out.
