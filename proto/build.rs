//! Generates the Rust types of `pulsar/wire.proto` and the types and service of `geminga/v1/bookie.proto`
//! into `OUT_DIR`.
//!
//! The schemas are compiled by the protox library, so the build needs no `protoc` and no generated file is
//! checked in. Every `bytes` field becomes `Bytes`. The sub-commands of Pulsar's `BaseCommand` are boxed:
//! there are about seventy, only one is ever set, and unboxed they would take over 5 kB.

use std::{error::Error, fs, path::PathBuf};

const PULSAR: &str = "pulsar/wire.proto";
const BOOKIE: &str = "geminga/v1/bookie.proto";

fn main() -> Result<(), Box<dyn Error>> {
    for file in ["build.rs", PULSAR, BOOKIE] {
        println!("cargo:rerun-if-changed={file}");
    }
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    pulsar(&out)?;
    bookie(&out)?;
    // Renaming a schema's package would break the include in lib.rs, so fail here with a clear message.
    for name in ["pulsar.proto.rs", "geminga.bookie.v1.rs"] {
        fs::metadata(out.join(name)).map_err(|_| format!("{name} was not generated"))?;
    }
    Ok(())
}

fn pulsar(out: &PathBuf) -> Result<(), Box<dyn Error>> {
    let descriptors = protox::compile([PULSAR], ["pulsar"])?;
    let mut config = prost_build::Config::new();
    config.bytes(["."]);
    let envelope = descriptors
        .file
        .iter()
        .flat_map(|file| &file.message_type)
        .find(|message| message.name() == "BaseCommand")
        .ok_or("the schema has no BaseCommand")?;
    for field in &envelope.field {
        // Box every field of `BaseCommand` except `type`: all the others are sub-commands.
        if field.name() != "type" {
            config.boxed(format!(".pulsar.proto.BaseCommand.{}", field.name()));
        }
    }
    config.out_dir(out);
    config.compile_fds(descriptors)?;
    Ok(())
}

fn bookie(out: &PathBuf) -> Result<(), Box<dyn Error>> {
    let descriptors = protox::compile([BOOKIE], ["."])?;
    prost_build::Config::new()
        .bytes(["."])
        // Use the hand-written `Packed` type, which sends payloads without first copying them into one
        // buffer.
        .extern_path(".geminga.bookie.v1.Packed", "crate::packed::Packed")
        .service_generator(Box::new(tonic_prost_build::Services {
            codec: "crate::codec::Codec",
            servers: true,
        }))
        .out_dir(out)
        .compile_fds(descriptors)?;
    Ok(())
}
