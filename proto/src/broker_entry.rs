//! Codec for Pulsar's broker entry metadata: an entry's arrival time and the topic-wide index of its last
//! message.
//!
//! The block precedes the message and is outside the producer's checksum, so it can be added or stripped
//! without copying the message or recomputing the checksum. Geminga's broker does not add it to the entries
//! that it stores.

use bytes::{BufMut, BytesMut};

use crate::{
    decode::DecodeError,
    payload::MAGIC_BROKER_ENTRY,
    wire::{Reader, put_small_field, small_field_len},
};

/// Maximum size in bytes of encoded broker entry metadata: magic number, size and two varint fields.
pub const MAX_ENCODED: usize = 2 + 4 + 11 + 11;

/// Pulsar's broker entry metadata: the optional timestamp and index that a broker puts before a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BrokerEntry {
    /// When the entry arrived at the broker, in milliseconds since the Unix epoch.
    pub broker_timestamp: Option<u64>,
    /// Index of the entry's last message. Counts messages, not entries, from 0 over the life of the topic.
    pub index: Option<u64>,
}

impl BrokerEntry {
    /// Appends the encoded broker entry metadata to `out`, including its magic number and size field.
    pub fn encode(&self, out: &mut BytesMut) {
        let size = self.broker_timestamp.map_or(0, small_field_len) + self.index.map_or(0, small_field_len);
        out.reserve(MAX_ENCODED);
        out.put_u16(MAGIC_BROKER_ENTRY);
        // The cast is safe: the size is at most 22, for two fields of at most eleven bytes.
        out.put_u32(size as u32);
        if let Some(at) = self.broker_timestamp {
            put_small_field(1, at, out);
        }
        if let Some(index) = self.index {
            put_small_field(2, index, out);
        }
    }

    /// Decodes the contents returned by [`crate::payload::MessageParts::broker_entry`]. Unknown fields are
    /// skipped.
    ///
    /// # Errors
    /// Malformed protobuf.
    pub fn decode(contents: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(contents);
        let mut entry = Self::default();
        while let Some(key) = reader.next_key()? {
            match key.field {
                1 => entry.broker_timestamp = Some(reader.u64(key)?),
                2 => entry.index = Some(reader.u64(key)?),
                _ => reader.skip(key)?,
            }
        }
        Ok(entry)
    }
}
