//! Generates gRPC code from `.proto` files without `protoc`.
//!
//! The build script of `etcd-client` calls `tonic-prost-build`, which runs `protoc`. `cargo install` ignores
//! this repository's `.cargo/config.toml`, so no setting can point it at a substitute, but it does honour
//! `[patch]`. This package takes the place of `tonic-prost-build`, offers the calls that `etcd-client` makes,
//! and parses the schemas with protox.

mod builder;
mod services;

pub use builder::{Builder, configure};
pub use services::Services;
