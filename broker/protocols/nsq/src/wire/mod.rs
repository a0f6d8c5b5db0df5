//! The bytes of the TCP protocol, without I/O.

mod batch;
mod command;
mod compression;
mod decoder;
mod frames;
mod identify;
#[cfg(test)]
mod tests;

pub(crate) use batch::BatchDecoder;
pub(crate) use command::{Command, DELAY_MAX, MessageId, Publish, Verdict};
pub(crate) use compression::{Codec, Compression};
pub(crate) use decoder::Decoder;
pub(crate) use frames::Frames;
pub(crate) use identify::{MESSAGE_TIMEOUT_MAX, Settings, VERSION};
