//! Geminga's wire formats. The codecs are pure functions over bytes.
//!
//! Between brokers and bookies:
//! - [`bookie`]: messages, client and server generated from `geminga/v1/bookie.proto`
//! - [`packed`]: the hand-written message that carries a batch of entries
//! - [`codec`]: the gRPC codec
//!
//! Pulsar:
//! - [`pulsar`]: the messages generated from `pulsar/wire.proto`
//! - [`frame`]: splitting a connection's byte stream into frames
//! - [`payload`]: the part of SEND and MESSAGE after the command: broker entry metadata, checksum, metadata,
//!   payload
//! - [`encode`], [`decode`]: command codecs, hand-written for the hot path
//! - [`metadata_view`]: allocation-free access to the message metadata that a broker needs
//! - [`replication`]: the metadata of messages that are copied between clusters
//! - [`broker_entry`]: Pulsar's broker entry metadata
//! - [`batch`]: the messages of an uncompressed batch
//! - [`member_view`]: allocation-free access to their keys and properties
//! - [`compression`]: the four codecs, with limits on the decompressed size
//! - [`checksum`], [`murmur`]: CRC32C and the key hash
//! - [`test_support`]: the fuzzing entry point
//!
//! `wire` holds the protobuf primitives for the hand-written codecs.

pub mod batch;
pub mod broker_entry;
pub mod checksum;
pub mod codec;
pub mod compression;
pub mod decode;
mod decode_error;
pub mod encode;
pub mod frame;
pub mod member_view;
pub mod metadata_view;
pub mod murmur;
pub mod packed;
pub mod payload;
pub mod replication;
pub mod test_support;
mod wire;

#[cfg(test)]
mod tests;

/// The messages of the Pulsar binary protocol, generated from `pulsar/wire.proto` at build time.
///
/// Generated decoding does not notice a missing `required` field: it reads as the type's zero value.
#[allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic, rustdoc::all)]
pub mod pulsar {
    include!(concat!(env!("OUT_DIR"), "/pulsar.proto.rs"));
}

/// The broker-to-bookie protocol, generated from `geminga/v1/bookie.proto` at build time.
#[allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic, rustdoc::all)]
pub mod bookie {
    include!(concat!(env!("OUT_DIR"), "/geminga.bookie.v1.rs"));
}
