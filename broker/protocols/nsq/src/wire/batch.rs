//! The body of `MPUB` and of a binary `/mpub`: a count, and each message behind its size.

use crate::error::{Code, ProtocolError};
use bytes::{Buf as _, Bytes, BytesMut};
use geminga_broker_gateway::BATCH_MAX;

/// The length of a size or count.
pub(super) const SIZE_BYTES: usize = 4;

/// Reads a size or count from 1 to `max`. `None` if it has not arrived.
pub(super) fn peek_size(
    bytes: &[u8],
    max: usize,
    code: Code,
    what: &str,
) -> Result<Option<usize>, ProtocolError> {
    let Some(size) = bytes.first_chunk().copied().map(i32::from_be_bytes) else { return Ok(None) };
    match usize::try_from(size) {
        Ok(size) if (1..=max).contains(&size) => Ok(Some(size)),
        _ => Err(code.with(format!("{what} {size} is outside the range from 1 to {max}"))),
    }
}

/// Decodes one batch while it arrives. It checks each size once, and allocates only for a complete batch.
#[derive(Default)]
pub(crate) struct BatchDecoder {
    checked_messages: usize,
    checked_bytes: usize,
}

impl BatchDecoder {
    /// Removes the batch from `input` if it is complete. `max` limits its total size.
    pub(crate) fn decode(
        &mut self,
        input: &mut BytesMut,
        max: usize,
    ) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        let Some(count) = peek_size(input, BATCH_MAX, Code::BAD_BODY, "message count")? else {
            return Ok(None);
        };
        while self.checked_messages < count {
            let rest = input.get(SIZE_BYTES + self.checked_bytes..).unwrap_or_default();
            let Some(size) = peek_size(rest, max, Code::BAD_MESSAGE, "message size")? else {
                return Ok(None);
            };
            self.checked_messages += 1;
            self.checked_bytes += SIZE_BYTES + size;
            if self.checked_bytes > max {
                return Err(Code::BAD_BODY.with(format!("the messages together exceed {max} bytes")));
            }
        }
        if input.len() < SIZE_BYTES + self.checked_bytes {
            return Ok(None);
        }
        input.advance(SIZE_BYTES);
        let mut batch = input.split_to(self.checked_bytes).freeze();
        let next = |_| {
            let size = batch.get_u32();
            batch.split_to(size as usize)
        };
        Ok(Some((0..count).map(next).collect()))
    }
}
