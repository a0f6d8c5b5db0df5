//! Parses a decompressed and decrypted batch: `[size u32be][SingleMessageMetadata][payload]`, repeated.
//!
//! Dispatch never parses batches. Payloads share the batch's memory, no allocation depends on the announced
//! count, and the iterator ends after the first error.

use bytes::Bytes;
use prost::Message as _;

use crate::{decode::DecodeError, pulsar::SingleMessageMetadata, wire::Reader};

/// One message of a batch.
#[derive(Clone, Debug, PartialEq)]
pub struct BatchMember {
    /// Header of the message.
    pub metadata: SingleMessageMetadata,
    /// Payload of the message; empty for one that compaction removed.
    pub payload: Bytes,
}

/// Iterates over the messages of an uncompressed batch.
#[derive(Clone, Debug)]
pub struct BatchIter {
    rest: Bytes,
    left: usize,
}

impl BatchIter {
    /// Iterates over `count` messages, which is the batch's `num_messages_in_batch`; a negative count means
    /// none. Trailing bytes are ignored, as clients ignore them.
    #[must_use]
    pub fn new(payload: Bytes, count: i32) -> Self {
        Self { rest: payload, left: usize::try_from(count).unwrap_or(0) }
    }

    fn read_member(&mut self) -> Result<BatchMember, DecodeError> {
        let size = u32::from_be_bytes(*self.rest.first_chunk::<4>().ok_or(DecodeError::Truncated)?) as usize;
        if self.rest.len() - 4 < size {
            return Err(DecodeError::BadSize("single message metadata size"));
        }
        let mut body = self.rest.split_off(4);
        let header = body.split_to(size);
        if !has_payload_size(&header)? {
            return Err(DecodeError::Missing("payload_size"));
        }
        let metadata = SingleMessageMetadata::decode(header)?;
        let payload_size = usize::try_from(metadata.payload_size)
            .ok()
            .filter(|&n| n <= body.len())
            .ok_or(DecodeError::BadSize("payload_size"))?;
        let payload = body.split_to(payload_size);
        self.rest = body;
        Ok(BatchMember { metadata, payload })
    }
}

/// Whether the encoded `SingleMessageMetadata` has a `payload_size`. prost's decoder reads a missing one as
/// 0, so the payload would be parsed as the next message's header.
fn has_payload_size(header: &[u8]) -> Result<bool, DecodeError> {
    let mut reader = Reader::new(header);
    let mut found = false;
    while let Some(key) = reader.next_key()? {
        found |= key.field == 3;
        reader.skip(key)?;
    }
    Ok(found)
}

impl Iterator for BatchIter {
    type Item = Result<BatchMember, DecodeError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        let member = self.read_member();
        if member.is_err() {
            self.left = 0;
        }
        Some(member)
    }
}
