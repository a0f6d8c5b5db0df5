//! Splits the bytes of a client into commands.

use super::batch::{BatchDecoder, SIZE_BYTES, peek_size};
use super::command::{Command, Publish};
use crate::error::{Code, ProtocolError};
use crate::names::Name;
use bytes::{Buf as _, Bytes, BytesMut};

const MAGIC: &[u8; 4] = b"  V2";
const LINE_MAX: usize = 1024;
/// The largest body of `IDENTIFY` and `AUTH`.
const HANDSHAKE_BODY_MAX: usize = 16 << 10;

pub(crate) struct Decoder {
    message_max: usize,
    has_magic: bool,
    /// A command whose body has not fully arrived.
    partial: Option<Command>,
    batch: Option<BatchDecoder>,
    /// The topic of the last publish.
    topic: Option<Name>,
}

impl Decoder {
    pub(crate) fn new(message_max: usize) -> Self {
        Self { message_max, has_magic: false, partial: None, batch: None, topic: None }
    }

    /// The command whose body is arriving, so that the caller can refuse it before buffering the body.
    pub(crate) fn partial(&self) -> Option<&Command> {
        self.partial.as_ref()
    }

    /// Removes the next command from `input`. `None` if more bytes are needed. An error is final.
    pub(crate) fn next(&mut self, input: &mut BytesMut) -> Result<Option<Command>, ProtocolError> {
        if !self.has_magic {
            match input.first_chunk() {
                None => return Ok(None),
                Some(MAGIC) => input.advance(MAGIC.len()),
                Some(_) => return Err(Code::BAD_PROTOCOL.with("a connection must start with \"  V2\"")),
            }
            self.has_magic = true;
        }
        if self.partial.is_none() {
            self.partial = self.take_command(input)?;
        }
        let max = self.message_max;
        let completed = match &mut self.partial {
            Some(Command::Identify(body) | Command::Auth(body)) => {
                take_body(input, HANDSHAKE_BODY_MAX, Code::BAD_BODY)?.map(|bytes| *body = bytes)
            }
            Some(Command::Publish(publish)) if publish.is_batch => {
                take_batch(&mut self.batch, input, max)?.map(|bodies| publish.bodies = bodies)
            }
            Some(Command::Publish(publish)) => {
                take_body(input, max, Code::BAD_MESSAGE)?.map(|body| publish.bodies = vec![body])
            }
            _ => Some(()),
        };
        Ok(completed.and_then(|()| self.partial.take()))
    }

    /// A `PUB` to the same topic as before shares its name.
    fn take_command(&mut self, input: &mut BytesMut) -> Result<Option<Command>, ProtocolError> {
        let after_pub = |topic: &Name| {
            Some(
                input
                    .strip_prefix(b"PUB ")?
                    .strip_prefix(topic.as_str().as_bytes())?
                    .strip_prefix(b"\n")?
                    .len(),
            )
        };
        if let Some(topic) = &self.topic
            && let Some(rest) = after_pub(topic)
        {
            input.advance(input.len() - rest);
            let publish = Publish { topic: topic.clone(), delay: None, is_batch: false, bodies: Vec::new() };
            return Ok(Some(Command::Publish(publish)));
        }
        let command = take_line(input)?;
        if let Some(Command::Publish(publish)) = &command {
            self.topic = Some(publish.topic.clone());
        }
        Ok(command)
    }
}

fn take_line(input: &mut BytesMut) -> Result<Option<Command>, ProtocolError> {
    match input.iter().take(LINE_MAX).position(|byte| *byte == b'\n') {
        Some(end) => {
            let command = Command::parse(input[..end].strip_suffix(b"\r").unwrap_or(&input[..end]))?;
            input.advance(end + 1);
            Ok(Some(command))
        }
        None if input.len() < LINE_MAX => Ok(None),
        None => Err(Code::INVALID.with(format!("a command exceeds {LINE_MAX} bytes"))),
    }
}

fn take_body(input: &mut BytesMut, max: usize, code: Code) -> Result<Option<Bytes>, ProtocolError> {
    let size = peek_size(input, max, code, "body size")?.filter(|size| input.len() >= SIZE_BYTES + size);
    Ok(size.map(|size| {
        input.advance(SIZE_BYTES);
        input.split_to(size).freeze()
    }))
}

/// As in nsqd, the sizes of the messages decide where the batch ends. The declared total only has to be in range.
fn take_batch(
    batch: &mut Option<BatchDecoder>,
    input: &mut BytesMut,
    max: usize,
) -> Result<Option<Vec<Bytes>>, ProtocolError> {
    if batch.is_none() {
        if peek_size(input, max, Code::BAD_BODY, "body size")?.is_none() {
            return Ok(None);
        }
        input.advance(SIZE_BYTES);
    }
    Ok(batch.get_or_insert_default().decode(input, max)?.inspect(|_| *batch = None))
}
