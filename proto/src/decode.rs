//! Decodes the commands of the Pulsar binary protocol.
//!
//! SEND, FLOW and ACK are on the hot path, so hand-written decoders read them directly from the frame without
//! building a `BaseCommand`. CONNECT has its own decoder to bound memory use. Everything else goes through
//! [`decode_command`].
//!
//! Unknown fields are skipped, because newer clients send them. Malformed input is an error and never a
//! panic. If the generated decoder accepts a command that has its required fields, the hand-written decoder
//! returns the same values.

use bytes::Bytes;
use prost::Message as _;

pub use crate::decode_error::DecodeError;
use crate::{
    pulsar::{BaseCommand, CommandAck, CommandConnect, base_command::Type},
    wire::Reader,
};

/// The SEND command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Send {
    /// The producer's id on its connection.
    pub producer_id: u64,
    /// Sequence id of the message, or of the first one of a batch.
    pub sequence_id: u64,
    /// Number of messages that the sender claims for the entry; 1 by default. May be zero or negative, so
    /// check it before use.
    pub num_messages: i32,
    /// Sequence id of the last message of a batch, to be echoed in the receipt.
    pub highest_sequence_id: Option<u64>,
    /// The entry is one chunk of a larger message.
    pub is_chunk: bool,
    /// Whether the entry is a marker: an internal Pulsar control message that no application sees.
    pub marker: bool,
    /// Lower half of the transaction id.
    pub txnid_least_bits: Option<u64>,
    /// Upper half of the transaction id.
    pub txnid_most_bits: Option<u64>,
    /// Whether the SEND has a `message_id`. In Pulsar, only replication to a shadow topic sets that field.
    pub has_message_id: bool,
}

/// The FLOW command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flow {
    /// The consumer's id on its connection.
    pub consumer_id: u64,
    /// Number of additional permits. The caller must reject 0 and values of 2^31 or more.
    pub message_permits: u32,
}

/// The type number of an encoded `BaseCommand`, or `None` if it has no type or is malformed before that
/// field.
///
/// Real clients send the type first, so this usually reads two bytes. If the field is repeated, the first
/// value is returned.
#[must_use]
pub fn peek_type(command: &[u8]) -> Option<i32> {
    let mut reader = Reader::new(command);
    while let Some(key) = reader.next_key().ok()? {
        if key.field == 1 {
            return reader.i32(key).ok();
        }
        reader.skip(key).ok()?;
    }
    None
}

/// Calls `body` with the bytes of each occurrence of the sub-command `expected` in an encoded `BaseCommand`
/// (protobuf merges repeated occurrences). Fails if the command has another type.
fn sub_command<'a>(
    command: &'a [u8],
    expected: Type,
    mut body: impl FnMut(&'a [u8]) -> Result<(), DecodeError>,
) -> Result<(), DecodeError> {
    let expected = expected as i32;
    let mut reader = Reader::new(command);
    let mut found = None;
    let mut seen = false;
    while let Some(key) = reader.next_key()? {
        if key.field == 1 {
            found = Some(reader.i32(key)?);
        } else if key.field == expected.cast_unsigned() {
            body(reader.bytes(key)?)?;
            seen = true;
        } else {
            reader.skip(key)?;
        }
    }
    match found {
        None => Err(DecodeError::Missing("type")),
        Some(found) if found != expected => Err(DecodeError::WrongCommand { expected, found }),
        Some(_) if !seen => Err(DecodeError::Missing("command")),
        Some(_) => Ok(()),
    }
}

/// Reads a SEND from an encoded `BaseCommand`.
///
/// # Errors
/// Malformed protobuf, another command, a missing required field.
pub fn decode_send(command: &[u8]) -> Result<Send, DecodeError> {
    let mut producer_id = None;
    let mut sequence_id = None;
    let mut send = Send {
        producer_id: 0,
        sequence_id: 0,
        num_messages: 1,
        highest_sequence_id: None,
        is_chunk: false,
        marker: false,
        txnid_least_bits: None,
        txnid_most_bits: None,
        has_message_id: false,
    };
    sub_command(command, Type::Send, |body| {
        let mut reader = Reader::new(body);
        while let Some(key) = reader.next_key()? {
            match key.field {
                1 => producer_id = Some(reader.u64(key)?),
                2 => sequence_id = Some(reader.u64(key)?),
                3 => send.num_messages = reader.i32(key)?,
                4 => send.txnid_least_bits = Some(reader.u64(key)?),
                5 => send.txnid_most_bits = Some(reader.u64(key)?),
                6 => send.highest_sequence_id = Some(reader.u64(key)?),
                7 => send.is_chunk = reader.bool(key)?,
                8 => send.marker = reader.bool(key)?,
                9 => {
                    reader.bytes(key)?;
                    send.has_message_id = true;
                }
                _ => reader.skip(key)?,
            }
        }
        Ok(())
    })?;
    send.producer_id = producer_id.ok_or(DecodeError::Missing("producer_id"))?;
    send.sequence_id = sequence_id.ok_or(DecodeError::Missing("sequence_id"))?;
    Ok(send)
}

/// Reads a FLOW from an encoded `BaseCommand`.
///
/// # Errors
/// Malformed protobuf, another command, a missing required field.
pub fn decode_flow(command: &[u8]) -> Result<Flow, DecodeError> {
    let mut consumer_id = None;
    let mut permits = None;
    sub_command(command, Type::Flow, |body| {
        let mut reader = Reader::new(body);
        while let Some(key) = reader.next_key()? {
            match key.field {
                1 => consumer_id = Some(reader.u64(key)?),
                2 => permits = Some(reader.u32(key)?),
                _ => reader.skip(key)?,
            }
        }
        Ok(())
    })?;
    Ok(Flow {
        consumer_id: consumer_id.ok_or(DecodeError::Missing("consumer_id"))?,
        message_permits: permits.ok_or(DecodeError::Missing("messagePermits"))?,
    })
}

/// Reads a CONNECT from an encoded `BaseCommand`.
///
/// Only the CONNECT body is decoded. An unauthenticated peer could add other sub-commands to the frame, and
/// the generated decoder can turn two bytes of those into a hundred bytes of memory.
///
/// # Errors
/// Malformed protobuf, another command, a missing `client_version`.
pub fn decode_connect(command: &[u8]) -> Result<CommandConnect, DecodeError> {
    let mut connect = CommandConnect::default();
    let mut has_version = false;
    sub_command(command, Type::Connect, |body| {
        connect.merge(body)?;
        let mut reader = Reader::new(body);
        while let Some(key) = reader.next_key()? {
            has_version |= key.field == 1;
            reader.skip(key)?;
        }
        Ok(())
    })?;
    if has_version { Ok(connect) } else { Err(DecodeError::Missing("client_version")) }
}

/// Reads an ACK from an encoded `BaseCommand`.
///
/// The list of message ids needs an allocation anyway, so the generated decoder reads the body and only the
/// envelope is parsed by hand.
///
/// # Errors
/// Malformed protobuf, another command, a missing `consumer_id`, `ack_type`, or part of a message id.
pub fn decode_ack(command: &[u8]) -> Result<CommandAck, DecodeError> {
    let mut ack = CommandAck::default();
    let mut has_consumer = false;
    let mut has_type = false;
    sub_command(command, Type::Ack, |body| {
        ack.merge(body)?;
        let mut reader = Reader::new(body);
        while let Some(key) = reader.next_key()? {
            match key.field {
                1 => has_consumer = true,
                2 => has_type = true,
                3 => check_message_id(reader.clone().bytes(key)?)?,
                _ => {}
            }
            reader.skip(key)?;
        }
        Ok(())
    })?;
    if !has_consumer {
        return Err(DecodeError::Missing("consumer_id"));
    }
    if !has_type {
        return Err(DecodeError::Missing("ack_type"));
    }
    Ok(ack)
}

/// Checks that a message id has both a ledger and an entry id. A missing one would silently be read as 0.
fn check_message_id(body: &[u8]) -> Result<(), DecodeError> {
    let mut reader = Reader::new(body);
    let mut ledger = false;
    let mut entry = false;
    while let Some(key) = reader.next_key()? {
        ledger |= key.field == 1;
        entry |= key.field == 2;
        reader.skip(key)?;
    }
    match (ledger, entry) {
        (true, true) => Ok(()),
        (false, _) => Err(DecodeError::Missing("ledgerId")),
        (true, false) => Err(DecodeError::Missing("entryId")),
    }
}

/// Decodes any Pulsar command with the decoder that prost generated. `bytes` fields share the frame's memory.
///
/// The caller must check that the sub-command for the type and its required fields are present.
///
/// # Errors
/// Malformed protobuf or no type.
pub fn decode_command(command: Bytes) -> Result<BaseCommand, DecodeError> {
    if peek_type(&command).is_none() {
        // The command has no type field. Run prost's decoder only to report malformed input, and discard its
        // result: it would substitute the default type for the missing one.
        BaseCommand::decode(command)?;
        return Err(DecodeError::Missing("type"));
    }
    Ok(BaseCommand::decode(command)?)
}
