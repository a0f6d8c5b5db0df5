//! Turns the services that prost finds in a schema into tonic clients and servers.

use tonic_build::CodeGenBuilder;
use tonic_build::manual::{Method, Service};

/// A service generator for `prost_build::Config`.
#[derive(Debug)]
pub struct Services {
    /// The Rust path of the gRPC codec type that the generated code uses.
    pub codec: &'static str,
    /// Whether servers are generated as well as clients.
    pub servers: bool,
}

impl prost_build::ServiceGenerator for Services {
    fn generate(&mut self, schema: prost_build::Service, out: &mut String) {
        let start = Service::builder().name(&schema.name).package(&schema.package);
        let service =
            schema.methods.iter().fold(start, |service, rpc| service.method(self.method(rpc))).build();
        let service = NamedService { service, wire_name: schema.proto_name };
        let generator = CodeGenBuilder::new();
        out.push_str(&generator.generate_client(&service, "").to_string());
        if self.servers {
            out.push_str(&generator.generate_server(&service, "").to_string());
        }
    }
}

impl Services {
    fn method(&self, rpc: &prost_build::Method) -> Method {
        let mut method = Method::builder()
            .name(&rpc.name)
            .route_name(&rpc.proto_name)
            .input_type(from_submodule(&rpc.input_type))
            .output_type(from_submodule(&rpc.output_type))
            .codec_path(self.codec);
        if rpc.client_streaming {
            method = method.client_streaming();
        }
        if rpc.server_streaming {
            method = method.server_streaming();
        }
        method.build()
    }
}

/// A service whose name on the wire may differ from its Rust name: etcd's `KV` is `Kv` in Rust.
struct NamedService {
    service: Service,
    wire_name: String,
}

impl tonic_build::Service for NamedService {
    type Comment = String;
    type Method = Method;

    fn identifier(&self) -> &str {
        &self.wire_name
    }

    fn name(&self) -> &str {
        self.service.name()
    }

    fn package(&self) -> &str {
        self.service.package()
    }

    fn methods(&self) -> &[Method] {
        self.service.methods()
    }

    fn comment(&self) -> &[String] {
        self.service.comment()
    }
}

/// Prefixes a relative path to a message type with `super::`, because clients and servers are generated one
/// module below the messages.
fn from_submodule(path: &str) -> String {
    if path.starts_with("crate::") || path.starts_with("::") {
        path.to_owned()
    } else {
        format!("super::{path}")
    }
}
