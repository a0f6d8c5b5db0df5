//! The frames that the server sends: a size and a type in four bytes each, and the data.

use super::command::MessageId;
use crate::error::ProtocolError;
use bytes::{BufMut as _, Bytes};
use geminga_common::framed::Output;

const RESPONSE: u32 = 0;
const ERROR: u32 = 1;
const MESSAGE: u32 = 2;

/// Encoded frames that wait to be sent.
#[derive(Default)]
pub(crate) struct Frames(pub(crate) Output);

impl Frames {
    pub(crate) fn ok(&mut self) {
        self.response("OK");
    }

    pub(crate) fn response(&mut self, text: &str) {
        self.frame(RESPONSE, &[text.as_bytes()], 0);
    }

    pub(crate) fn error(&mut self, error: &ProtocolError) {
        self.frame(ERROR, &[error.to_string().as_bytes()], 0);
    }

    pub(crate) fn message(&mut self, id: MessageId, publish_ms: u64, attempt: u32, body: &Bytes) {
        let nanoseconds = publish_ms.saturating_mul(1_000_000);
        let attempt = attempt.try_into().unwrap_or(u16::MAX);
        self.frame(MESSAGE, &[&nanoseconds.to_be_bytes(), &attempt.to_be_bytes(), &id.0], body.len());
        self.0.push(body);
    }

    /// Writes a frame, except for its last `body_bytes`.
    fn frame(&mut self, kind: u32, parts: &[&[u8]], body_bytes: usize) {
        let size = size_of_val(&kind) + parts.iter().map(|part| part.len()).sum::<usize>() + body_bytes;
        let out = self.0.tail();
        out.put_u32(size as u32);
        out.put_u32(kind);
        parts.iter().for_each(|part| out.extend_from_slice(part));
    }
}
