//! Encodes the frames for a client.

use super::fields::put_short;
use super::frame::{BODY, CLASS_BASIC, END, HEADER, HEARTBEAT, METHOD, OVERHEAD};
use crate::error::ReplyCode;
use amq_protocol::protocol::{AMQPClass, basic, channel, connection, gen_class};
use bytes::{BufMut as _, Bytes, BytesMut};
use geminga_common::framed;

const RETURN: u16 = 50;
const DELIVER: u16 = 60;
const GET_OK: u16 = 71;

/// A method that carries a message to the client.
#[derive(Clone, Copy)]
pub(crate) enum Envelope<'a> {
    Return(ReplyCode),
    Deliver { consumer: &'a str, tag: u64, redelivered: bool },
    GetOk { tag: u64, redelivered: bool, remaining: u32 },
}

fn put_head(out: &mut BytesMut, kind: u8, channel: u16, size: usize) {
    let [high, low] = channel.to_be_bytes();
    out.put_slice(&[kind, high, low]);
    out.put_u32(size as u32);
}

/// Frames that wait to be written.
pub(crate) struct Output {
    pub(crate) bytes: framed::Output,
    pub(crate) frame_max: usize,
}

impl Output {
    pub(crate) fn new(frame_max: usize) -> Self {
        Self { bytes: framed::Output::default(), frame_max }
    }

    fn frame(&mut self, kind: u8, channel: u16, payload: impl FnOnce(&mut BytesMut)) {
        let out = self.bytes.tail();
        put_head(out, kind, channel, 0);
        let start = out.len();
        payload(out);
        let size = (out.len() - start) as u32;
        out[start - 4..start].copy_from_slice(&size.to_be_bytes());
        out.put_u8(END);
    }

    pub(crate) fn heartbeat(&mut self) {
        self.frame(HEARTBEAT, 0, |_| {});
    }

    pub(crate) fn method(&mut self, channel: u16, method: &AMQPClass) {
        match gen_class(method)(Vec::with_capacity(64).into()) {
            Ok(encoded) => self.frame(METHOD, channel, |out| out.put_slice(&encoded.write)),
            Err(error) => tracing::error!(%error, "cannot encode an AMQP method"),
        }
    }

    pub(crate) fn connection(&mut self, method: connection::AMQPMethod) {
        self.method(0, &AMQPClass::Connection(method));
    }

    pub(crate) fn channel(&mut self, channel: u16, method: channel::AMQPMethod) {
        self.method(channel, &AMQPClass::Channel(method));
    }

    pub(crate) fn basic(&mut self, channel: u16, method: basic::AMQPMethod) {
        self.method(channel, &AMQPClass::Basic(method));
    }

    /// Writes the method that precedes a message. The codec would refuse a routing key that contains NUL.
    pub(crate) fn envelope(
        &mut self,
        channel: u16,
        envelope: Envelope<'_>,
        exchange: &str,
        routing_key: &str,
    ) {
        self.frame(METHOD, channel, |out| {
            out.put_u16(CLASS_BASIC);
            match envelope {
                Envelope::Return(code) => {
                    out.put_u16(RETURN);
                    out.put_u16(code as u16);
                    put_short(out, code.name().as_bytes());
                }
                Envelope::Deliver { consumer, .. } => {
                    out.put_u16(DELIVER);
                    put_short(out, consumer.as_bytes());
                }
                Envelope::GetOk { .. } => out.put_u16(GET_OK),
            }
            if let Envelope::Deliver { tag, redelivered, .. } | Envelope::GetOk { tag, redelivered, .. } =
                envelope
            {
                out.put_u64(tag);
                out.put_u8(redelivered.into());
            }
            put_short(out, exchange.as_bytes());
            put_short(out, routing_key.as_bytes());
            if let Envelope::GetOk { remaining, .. } = envelope {
                out.put_u32(remaining);
            }
        });
    }

    /// Writes a content header, which the protocol cannot split, and the body frames. `body` lies within `stored`.
    pub(crate) fn content(&mut self, channel: u16, properties: &[u8], body: &[u8], stored: &Bytes) {
        self.frame(HEADER, channel, |out| {
            out.put_u16(CLASS_BASIC);
            out.put_u16(0);
            out.put_u64(body.len() as u64);
            out.put_slice(properties);
        });
        for part in body.chunks(self.frame_max - OVERHEAD) {
            put_head(self.bytes.tail(), BODY, channel, part.len());
            self.bytes.push_part(stored, part);
            self.bytes.tail().put_u8(END);
        }
    }
}
