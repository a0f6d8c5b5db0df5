//! The bytes that a client has sent.

use crate::error::{Exception, ReplyCode};
use crate::wire::{Frame, Payload};
use crate::writer::disconnected;
use amq_protocol::protocol::AMQPClass;
use amq_protocol::protocol::connection::AMQPMethod;
use bytes::{Buf as _, BytesMut};
use geminga_common::byte_meter::Metered;
use geminga_common::tls::ReadHalf;
use tokio::io::AsyncReadExt as _;

const READ_MIN: usize = 2 << 10;
const READ_MAX: usize = 128 << 10;

pub(super) struct Reader {
    pub(super) input: BytesMut,
    pub(super) frame_max: usize,
    socket: Metered<ReadHalf>,
    last_read: usize,
}

impl Reader {
    pub(super) fn new(socket: Metered<ReadHalf>, frame_max: usize) -> Self {
        Self { input: BytesMut::new(), frame_max, socket, last_read: 0 }
    }

    /// Reads more bytes. The buffer grows only for clients that fill it. Cancel-safe.
    pub(super) async fn fill(&mut self) -> Result<(), Exception> {
        self.input.reserve((2 * self.last_read).clamp(READ_MIN, READ_MAX.min(2 * self.frame_max)));
        let read = self.socket.read_buf(&mut self.input).await;
        self.last_read = read.ok().filter(|count| *count > 0).ok_or_else(disconnected)?;
        Ok(())
    }

    /// The next method of the class `connection`, or `None` for any other frame but a heartbeat.
    pub(super) async fn next_method(&mut self) -> Result<Option<AMQPMethod>, Exception> {
        loop {
            let Some(frame) = Frame::first(&self.input, self.frame_max)? else {
                self.fill().await?;
                continue;
            };
            let outcome = match frame.decode() {
                Ok(Payload::Heartbeat) => None,
                Ok(Payload::Method(AMQPClass::Connection(method))) if frame.channel == 0 => {
                    Some(Ok(Some(method)))
                }
                Err(error) if error.code == ReplyCode::FrameError => Some(Err(error)),
                _ => Some(Ok(None)),
            };
            self.input.advance(frame.size());
            if let Some(outcome) = outcome {
                return outcome;
            }
        }
    }
}
