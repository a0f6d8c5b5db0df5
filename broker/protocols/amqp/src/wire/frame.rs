//! Decodes frames: type (1 byte), channel (2), size (4), payload, and an end marker.

use super::fields::Fields;
use crate::error::{Exception, ReplyCode};
use amq_protocol::protocol::{AMQPClass, parse_class};

pub(crate) const PROTOCOL_HEADER: &[u8; 8] = b"AMQP\0\0\x09\x01";
/// The lowest frame size limit that a client may ask for.
pub(crate) const FRAME_MIN: usize = 4096;
/// The frame size limit that the server proposes.
pub(crate) const FRAME_MAX: usize = 128 << 10;
/// The bytes of a frame besides its payload.
pub(super) const OVERHEAD: usize = 8;
pub(super) const METHOD: u8 = 1;
pub(super) const HEADER: u8 = 2;
pub(super) const BODY: u8 = 3;
pub(super) const HEARTBEAT: u8 = 8;
pub(super) const END: u8 = 0xce;
pub(super) const CLASS_BASIC: u16 = 60;
const QOS: (u16, u16) = (CLASS_BASIC, 10);
const ACK: (u16, u16) = (CLASS_BASIC, 80);

/// `basic.publish`.
pub(crate) struct Publish<'a> {
    pub(crate) exchange: &'a str,
    pub(crate) routing_key: &'a str,
    pub(crate) mandatory: bool,
    pub(crate) immediate: bool,
}

impl Publish<'_> {
    const ID: (u16, u16) = (CLASS_BASIC, 40);
}

/// The decoded payload of a frame.
pub(crate) enum Payload<'a> {
    Publish(Publish<'a>),
    Ack { tag: u64, multiple: bool },
    Method(AMQPClass),
    Header { body_size: u64, properties: &'a [u8] },
    Body(&'a [u8]),
    Heartbeat,
}

/// A complete frame.
pub(crate) struct Frame<'a> {
    kind: u8,
    pub(crate) channel: u16,
    payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// The first frame of `input`, or `None` if it is incomplete. An oversized frame fails by its declared size.
    pub(crate) fn first(input: &'a [u8], frame_max: usize) -> Result<Option<Self>, Exception> {
        let mut fields = Fields(input);
        let (Some(kind), Some(channel), Some(size)) = (fields.u8(), fields.u16(), fields.u32()) else {
            return Ok(None);
        };
        // Some clients do not count the overhead, and RabbitMQ tolerates that.
        if size as usize > frame_max {
            return Err(
                ReplyCode::FrameError.with(format!("frame size {size} exceeds the limit of {frame_max}"))
            );
        }
        match (fields.take(size as usize), fields.u8()) {
            (Some(payload), Some(END)) => Ok(Some(Self { kind, channel, payload })),
            (Some(_), Some(_)) => Err(ReplyCode::FrameError.with("invalid frame end")),
            _ => Ok(None),
        }
    }

    pub(crate) fn size(&self) -> usize {
        self.payload.len() + OVERHEAD
    }

    /// The class and method to name in an exception that this frame causes.
    pub(crate) fn method_id(&self) -> (u16, u16) {
        let mut fields = Fields(self.payload);
        match self.kind {
            METHOD => fields.u16().zip(fields.u16()).unwrap_or_default(),
            HEADER | BODY => Publish::ID,
            _ => (0, 0),
        }
    }

    pub(crate) fn decode(&self) -> Result<Payload<'a>, Exception> {
        let malformed = || ReplyCode::FrameError.with(format!("malformed frame of type {}", self.kind));
        let payload = self.parse().ok_or_else(malformed)?;
        // The codec skips this field.
        if self.method_id() == QOS && self.payload.get(4..8) != Some(&[0; 4]) {
            return Err(ReplyCode::NotImplemented.with("prefetch_size must be 0"));
        }
        Ok(payload)
    }

    fn parse(&self) -> Option<Payload<'a>> {
        let mut fields = Fields(self.payload);
        let payload = match self.kind {
            METHOD => match (fields.u16()?, fields.u16()?) {
                Publish::ID => {
                    let _ticket = fields.u16()?;
                    let exchange = fields.text()?;
                    let routing_key = fields.text()?;
                    let bits = fields.u8()?;
                    Payload::Publish(Publish {
                        exchange,
                        routing_key,
                        mandatory: bits & 1 != 0,
                        immediate: bits & 2 != 0,
                    })
                }
                ACK => Payload::Ack { tag: fields.u64()?, multiple: fields.u8()? & 1 != 0 },
                _ => {
                    let (rest, method) = parse_class(self.payload).ok()?;
                    fields.0 = rest;
                    Payload::Method(method)
                }
            },
            HEADER => {
                let class = fields.u16()?;
                let _weight = fields.u16()?;
                let body_size = fields.u64()?;
                return (class == CLASS_BASIC).then_some(Payload::Header { body_size, properties: fields.0 });
            }
            BODY => return Some(Payload::Body(self.payload)),
            HEARTBEAT if self.channel == 0 => Payload::Heartbeat,
            _ => return None,
        };
        fields.0.is_empty().then_some(payload)
    }
}
