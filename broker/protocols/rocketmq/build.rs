//! Generates the message types of `proto/rocketmq.proto` into `OUT_DIR`. No service code is generated.

const SCHEMA: &str = "proto/rocketmq.proto";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed={SCHEMA}");
    let descriptors = protox::compile([SCHEMA], ["proto"])?;
    Ok(prost_build::Config::new().bytes(["."]).btree_map(["."]).compile_fds(descriptors)?)
}
