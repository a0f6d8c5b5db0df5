//! The bytes that a client has sent.

use crate::error::{Exception, ReplyCode};
use crate::wire::{Frame, Payload};
use crate::writer::disconnected;
use amq_protocol::protocol::AMQPClass;
use amq_protocol::protocol::connection::AMQPMethod;
use bytes::Buf as _;
use geminga_common::byte_meter::Metered;
use geminga_common::framed::{Input, PartialFrame};
use geminga_common::tls::ReadHalf;

const READ_MAX: usize = 128 << 10;

pub(super) struct Reader {
    pub(super) input: Input,
    pub(super) frame_max: usize,
    socket: Metered<ReadHalf>,
    partial: PartialFrame,
}

impl Reader {
    pub(super) fn new(socket: Metered<ReadHalf>, frame_max: usize, partial: PartialFrame) -> Self {
        Self { input: Input::default(), frame_max, socket, partial }
    }

    /// Reads more bytes. Cancel-safe.
    pub(super) async fn fill(&mut self) -> Result<(), Exception> {
        self.fill_messages(0).await
    }

    /// Like [`Self::fill`], while the channels hold `incomplete` bytes for messages that are still arriving.
    pub(super) async fn fill_messages(&mut self, incomplete: usize) -> Result<(), Exception> {
        let read = self.input.read(&mut self.socket, READ_MAX.min(2 * self.frame_max));
        match self.partial.read(incomplete, read).await {
            Ok(Ok(1..)) => Ok(()),
            Ok(_) => Err(disconnected()),
            Err(refusal) => Err(ReplyCode::ConnectionForced.with(refusal.to_string())),
        }
    }

    pub(super) async fn protocol_header(&mut self) -> Result<[u8; 8], Exception> {
        let mut header = [0; 8];
        while self.input.bytes.len() < header.len() {
            self.fill().await?;
        }
        self.input.bytes.copy_to_slice(&mut header);
        Ok(header)
    }

    /// The next method of the class `connection`, or `None` for any other frame but a heartbeat.
    pub(super) async fn next_method(&mut self) -> Result<Option<AMQPMethod>, Exception> {
        loop {
            let Some(frame) = Frame::first(&self.input.bytes, self.frame_max)? else {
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
            self.input.bytes.advance(frame.size());
            if let Some(outcome) = outcome {
                return outcome;
            }
        }
    }
}
