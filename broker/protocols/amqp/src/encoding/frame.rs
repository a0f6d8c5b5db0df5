//! Frames: size (4 bytes), offset of the body in words (1), type (1), channel (2), a performative, and a payload.

use super::descriptor as code;
use super::put::put_composite;
use super::value::Value;
use crate::error::{Exception, ReplyCode};
use crate::wire::Fields;
use bytes::{BufMut as _, BytesMut};

pub(crate) const PLAIN_HEADER: &[u8; 8] = b"AMQP\0\x01\0\0";
pub(crate) const SASL_HEADER: &[u8; 8] = b"AMQP\x03\x01\0\0";
pub(crate) const EMPTY_FRAME: &[u8] = &[0, 0, 0, 8, 2, 0, 0, 0];
pub(crate) const FRAME_HEADER: usize = 8;
pub(crate) const AMQP_FRAME: u8 = 0;
pub(crate) const SASL_FRAME: u8 = 1;

/// Writes a frame up to its payload of `payload` bytes, which the caller appends.
pub(crate) fn put_frame(
    out: &mut BytesMut,
    kind: u8,
    channel: u16,
    performative: u64,
    fields: &[Value<'_>],
    payload: usize,
) {
    let start = out.len();
    out.put_slice(&[0, 0, 0, 0, 2, kind]);
    out.put_u16(channel);
    put_composite(out, performative, fields);
    let size = (out.len() - start + payload) as u32;
    out[start..start + 4].copy_from_slice(&size.to_be_bytes());
}

/// Writes a frame without a payload.
pub(crate) fn send(out: &mut BytesMut, channel: u16, performative: u64, fields: &[Value<'_>]) {
    put_frame(out, AMQP_FRAME, channel, performative, fields, 0);
}

pub(crate) struct Attach<'a> {
    pub(crate) name: &'a str,
    pub(crate) handle: u32,
    pub(crate) client_receives: bool,
    pub(crate) sender_settle_mode: Value<'a>,
    pub(crate) receiver_settle_mode: Value<'a>,
    pub(crate) source: Value<'a>,
    pub(crate) target: Value<'a>,
    /// Whether the client resumes a link that has unsettled messages.
    pub(crate) is_recovery: bool,
    pub(crate) initial_delivery_count: u32,
    pub(crate) max_message_size: Option<u64>,
    pub(crate) properties: Value<'a>,
}

pub(crate) struct Flow {
    pub(crate) next_incoming_id: Option<u32>,
    pub(crate) incoming_window: u32,
    pub(crate) handle: Option<u32>,
    pub(crate) delivery_count: Option<u32>,
    pub(crate) link_credit: Option<u32>,
    pub(crate) drain: bool,
    pub(crate) echo: bool,
}

pub(crate) struct Transfer<'a> {
    pub(crate) handle: u32,
    pub(crate) delivery_id: Option<u32>,
    pub(crate) format: u32,
    pub(crate) settled: bool,
    pub(crate) more: bool,
    pub(crate) aborted: bool,
    pub(crate) payload: &'a [u8],
}

pub(crate) struct Disposition<'a> {
    pub(crate) client_receives: bool,
    pub(crate) first: u32,
    pub(crate) last: u32,
    pub(crate) settled: bool,
    pub(crate) state: Value<'a>,
}

/// The body of a client's frame.
pub(crate) enum Performative<'a> {
    Empty,
    SaslInit {
        mechanism: &'a str,
        response: &'a [u8],
    },
    /// The list of its fields.
    Open(Value<'a>),
    Begin {
        next_outgoing_id: u32,
        incoming_window: u32,
        handle_max: Option<u32>,
    },
    Attach(Box<Attach<'a>>),
    Flow(Flow),
    Transfer(Transfer<'a>),
    Disposition(Disposition<'a>),
    Detach {
        handle: u32,
        closed: bool,
    },
    End,
    Close,
}

/// A complete frame.
pub(crate) struct Frame<'a> {
    kind: u8,
    pub(crate) channel: u16,
    pub(crate) size: usize,
    body: &'a [u8],
}

impl<'a> Frame<'a> {
    /// The first frame of `input`, or `None` if it is incomplete. An oversized frame fails by its declared size.
    pub(crate) fn first(input: &'a [u8], frame_max: usize) -> Result<Option<Self>, Exception> {
        let mut fields = Fields(input);
        let (Some(size), Some(words), Some(kind), Some(channel)) =
            (fields.u32(), fields.u8(), fields.u8(), fields.u16())
        else {
            return Ok(None);
        };
        let size = size as usize;
        let offset = 4 * usize::from(words);
        if size > frame_max {
            return Err(
                ReplyCode::FrameError.with(format!("frame size {size} exceeds the limit of {frame_max}"))
            );
        }
        if !(FRAME_HEADER..=size).contains(&offset) {
            return Err(ReplyCode::FrameError.with("invalid frame header"));
        }
        Ok(input.get(offset..size).map(|body| Self { kind, channel, size, body }))
    }

    pub(crate) fn decode(&self) -> Result<Performative<'a>, Exception> {
        self.parse().ok_or_else(|| ReplyCode::CommandInvalid.with("malformed or unknown performative"))
    }

    fn parse(&self) -> Option<Performative<'a>> {
        if self.body.is_empty() {
            return Some(Performative::Empty);
        }
        let mut fields = Fields(self.body);
        let (descriptor, list @ Value::List(_)) = Value::read_valid(&mut fields)?.described()? else {
            return None;
        };
        Some(match (self.kind, descriptor) {
            (SASL_FRAME, code::SASL_INIT) => {
                let [mechanism, response] = list.fields();
                let response = response.bytes().unwrap_or_default();
                Performative::SaslInit { mechanism: mechanism.text()?, response }
            }
            (AMQP_FRAME, code::OPEN) => Performative::Open(list),
            (AMQP_FRAME, code::BEGIN) => {
                let [_, next_outgoing_id, incoming_window, _, handle_max] = list.fields();
                Performative::Begin {
                    next_outgoing_id: next_outgoing_id.integer()?,
                    incoming_window: incoming_window.integer()?,
                    handle_max: handle_max.integer(),
                }
            }
            (AMQP_FRAME, code::ATTACH) => Performative::Attach(Box::new(attach(list)?)),
            (AMQP_FRAME, code::FLOW) => Performative::Flow(flow(list)?),
            (AMQP_FRAME, code::TRANSFER) => Performative::Transfer(transfer(list, fields.0)?),
            (AMQP_FRAME, code::DISPOSITION) => Performative::Disposition(disposition(list)?),
            (AMQP_FRAME, code::DETACH) => {
                let [handle, closed] = list.fields();
                Performative::Detach { handle: handle.integer()?, closed: closed.is_true() }
            }
            (AMQP_FRAME, code::END) => Performative::End,
            (AMQP_FRAME, code::CLOSE) => Performative::Close,
            _ => return None,
        })
    }
}

fn attach(list: Value<'_>) -> Option<Attach<'_>> {
    let [name, handle, role, sender_settle_mode, receiver_settle_mode, source, target, rest @ ..] =
        list.fields::<14>();
    let [unsettled, incomplete_unsettled, initial_delivery_count, max_message_size, _, _, properties] = rest;
    Some(Attach {
        name: name.text()?,
        handle: handle.integer()?,
        client_receives: role.is_true(),
        sender_settle_mode,
        receiver_settle_mode,
        source,
        target,
        is_recovery: unsettled.entries().next().is_some() || incomplete_unsettled.is_true(),
        initial_delivery_count: initial_delivery_count.integer().unwrap_or(0),
        max_message_size: max_message_size.integer().filter(|size| *size > 0),
        properties,
    })
}

fn flow(list: Value<'_>) -> Option<Flow> {
    let [next_incoming_id, incoming_window, _, _, handle, delivery_count, link_credit, _, drain, echo] =
        list.fields();
    Some(Flow {
        next_incoming_id: next_incoming_id.integer(),
        incoming_window: incoming_window.integer()?,
        handle: handle.integer(),
        delivery_count: delivery_count.integer(),
        link_credit: link_credit.integer(),
        drain: drain.is_true(),
        echo: echo.is_true(),
    })
}

fn transfer<'a>(list: Value<'_>, payload: &'a [u8]) -> Option<Transfer<'a>> {
    let [handle, delivery_id, _, format, settled, more, _, _, _, aborted] = list.fields();
    Some(Transfer {
        handle: handle.integer()?,
        delivery_id: delivery_id.integer(),
        format: format.integer().unwrap_or(0),
        settled: settled.is_true(),
        more: more.is_true(),
        aborted: aborted.is_true(),
        payload,
    })
}

fn disposition(list: Value<'_>) -> Option<Disposition<'_>> {
    let [role, first, last, settled, state] = list.fields();
    let first = first.integer()?;
    Some(Disposition {
        client_receives: role.is_true(),
        first,
        last: last.integer().unwrap_or(first),
        settled: settled.is_true(),
        state,
    })
}
