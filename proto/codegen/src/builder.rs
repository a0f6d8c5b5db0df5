//! The part of `tonic-prost-build`'s interface that the build script of `etcd-client` uses.

use crate::Services;
use std::io;
use std::path::Path;

/// Options for generating Rust code from `.proto` files.
#[derive(Debug)]
pub struct Builder(Services);

/// Returns the default options, which generate both gRPC clients and servers and use prost's codec.
#[must_use]
pub fn configure() -> Builder {
    Builder(Services { codec: "tonic_prost::ProstCodec", servers: true })
}

impl Builder {
    /// Sets whether servers are generated.
    #[must_use]
    pub fn build_server(self, servers: bool) -> Self {
        Self(Services { servers, ..self.0 })
    }

    /// Writes one Rust file for each protobuf package to `OUT_DIR`.
    ///
    /// # Errors
    /// A schema cannot be read or parsed, or the output cannot be written.
    pub fn compile_protos<P: AsRef<Path>>(self, files: &[P], includes: &[P]) -> io::Result<()> {
        let descriptors =
            protox::compile(files, includes).map_err(|error| io::Error::other(error.to_string()))?;
        prost_build::Config::new().service_generator(Box::new(self.0)).compile_fds(descriptors)
    }
}
