//! Encodes the frames of the Pulsar binary protocol.
//!
//! [`encode_command`] encodes any command. The commands that a broker sends for every message have
//! hand-written encoders, which write directly into the connection's output buffer without building a
//! `BaseCommand` or allocating. Their output decodes to the same command as the generated encoder's.

use bytes::{BufMut, BytesMut};
use prost::Message as _;
use prost::encoding::{encode_varint, encoded_len_varint};

use crate::{
    payload::encode_payload,
    pulsar::{BaseCommand, MessageMetadata, base_command::Type},
    wire::{put_small_field, small_field_len},
};

/// A whole PING frame.
const PING: [u8; 13] = [0, 0, 0, 9, 0, 0, 0, 5, 0x08, 18, 0x92, 0x01, 0];
/// A whole PONG frame.
const PONG: [u8; 13] = [0, 0, 0, 9, 0, 0, 0, 5, 0x08, 19, 0x9a, 0x01, 0];

/// Converts a size to the `u32` of a frame's size field.
fn size_field(size: usize) -> u32 {
    u32::try_from(size).expect("a frame is far below 4 GiB")
}

/// Appends a frame that holds only `command`.
///
/// # Panics
/// If the command is 4 GiB or larger.
pub fn encode_command(command: &BaseCommand, out: &mut BytesMut) {
    encode_head(command, 0, out);
}

/// Appends the start of a frame: its size fields and `command`. The caller must append `rest_len` more bytes.
pub(crate) fn encode_head(command: &BaseCommand, rest_len: usize, out: &mut BytesMut) {
    let size = command.encoded_len();
    out.reserve(8 + size);
    out.put_u32(size_field(4 + size + rest_len));
    out.put_u32(size_field(size));
    command.encode(out).expect("BytesMut grows as needed");
}

/// Appends a frame with command, checksum, metadata and payload, as a client writes a SEND.
///
/// # Panics
/// If the frame is 4 GiB or larger.
pub fn encode_with_payload(
    command: &BaseCommand,
    metadata: &MessageMetadata,
    payload: &[u8],
    out: &mut BytesMut,
) {
    encode_head(command, 10 + metadata.encoded_len() + payload.len(), out);
    encode_payload(metadata, payload, out);
}

/// Appends a PING frame.
pub fn ping(out: &mut BytesMut) {
    out.put_slice(&PING);
}

/// Appends a PONG frame.
pub fn pong(out: &mut BytesMut) {
    out.put_slice(&PONG);
}

/// Encoded size of a `BaseCommand` whose sub-command has `body` bytes. Assumes a type number below 128.
fn envelope_len(command: Type, body: usize) -> usize {
    let key = (command as u64) << 3 | 2;
    2 + encoded_len_varint(key) + encoded_len_varint(body as u64) + body
}

/// Appends the start of a frame, up to the body of the sub-command (such as `CommandMessage`): the size
/// fields, the command type, and the sub-command's protobuf key and length. The caller must append the `body`
/// bytes of the sub-command, and then `rest_len` bytes.
fn put_envelope(command: Type, body: usize, rest_len: usize, out: &mut BytesMut) {
    let size = envelope_len(command, body);
    out.reserve(8 + size);
    out.put_u32(size_field(4 + size + rest_len));
    out.put_u32(size_field(size));
    put_small_field(1, command as u64, out);
    encode_varint((command as u64) << 3 | 2, out);
    encode_varint(body as u64, out);
}

/// Appends a SEND_RECEIPT frame. `sequence_id` and `highest_sequence_id` must match the SEND, or clients drop
/// the connection. For a duplicate, pass `u64::MAX` as `ledger` and `entry`.
pub fn send_receipt(
    producer_id: u64,
    sequence_id: u64,
    highest_sequence_id: Option<u64>,
    ledger: u64,
    entry: u64,
    out: &mut BytesMut,
) {
    let id = small_field_len(ledger) + small_field_len(entry);
    let body = small_field_len(producer_id)
        + small_field_len(sequence_id)
        + small_field_len(id as u64)
        + id
        + highest_sequence_id.map_or(0, small_field_len);
    put_envelope(Type::SendReceipt, body, 0, out);
    put_small_field(1, producer_id, out);
    put_small_field(2, sequence_id, out);
    out.put_u8(3 << 3 | 2);
    encode_varint(id as u64, out);
    put_small_field(1, ledger, out);
    put_small_field(2, entry, out);
    if let Some(highest) = highest_sequence_id {
        put_small_field(4, highest, out);
    }
}

/// The fields of a MESSAGE command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageHeader<'a> {
    /// The consumer's id on its connection.
    pub consumer_id: u64,
    /// Ledger of the entry.
    pub ledger: u64,
    /// Entry id.
    pub entry: u64,
    /// Partition index, or -1 for a non-partitioned topic. The default -1 is not encoded.
    pub partition: i32,
    /// Number of earlier deliveries. Not encoded if 0.
    pub redelivery_count: u32,
    /// For a partly acknowledged batch: set bits mark the messages that are still unacknowledged. Empty if
    /// the whole entry is unacknowledged.
    pub ack_set: &'a [i64],
    /// Pulsar's consumer epoch, from the consumer's last subscribe or redelivery request. The client drops
    /// messages that carry an older epoch.
    pub consumer_epoch: Option<u64>,
}

/// Appends the size fields and command of a MESSAGE frame. The caller then appends the `rest_len` bytes of
/// the stored entry.
///
/// # Panics
/// If the frame is 4 GiB or larger.
pub fn message_header(header: &MessageHeader<'_>, rest_len: usize, out: &mut BytesMut) {
    let partition = u64::try_from(header.partition).ok();
    let id =
        small_field_len(header.ledger) + small_field_len(header.entry) + partition.map_or(0, small_field_len);
    let redelivery = (header.redelivery_count > 0).then_some(u64::from(header.redelivery_count));
    let body = small_field_len(header.consumer_id)
        + small_field_len(id as u64)
        + id
        + redelivery.map_or(0, small_field_len)
        + header.ack_set.iter().map(|word| small_field_len(word.cast_unsigned())).sum::<usize>()
        + header.consumer_epoch.map_or(0, small_field_len);
    put_envelope(Type::Message, body, rest_len, out);
    put_small_field(1, header.consumer_id, out);
    out.put_u8(2 << 3 | 2);
    encode_varint(id as u64, out);
    put_small_field(1, header.ledger, out);
    put_small_field(2, header.entry, out);
    if let Some(partition) = partition {
        put_small_field(3, partition, out);
    }
    if let Some(count) = redelivery {
        put_small_field(3, count, out);
    }
    for word in header.ack_set {
        put_small_field(4, word.cast_unsigned(), out);
    }
    if let Some(epoch) = header.consumer_epoch {
        put_small_field(5, epoch, out);
    }
}

/// Appends the ACK_RESPONSE frame of a successful acknowledgement outside any transaction; failures and
/// transactions go through [`encode_command`].
pub fn ack_response(consumer_id: u64, request_id: u64, out: &mut BytesMut) {
    let body = small_field_len(consumer_id) + small_field_len(request_id);
    put_envelope(Type::AckResponse, body, 0, out);
    put_small_field(1, consumer_id, out);
    put_small_field(6, request_id, out);
}
