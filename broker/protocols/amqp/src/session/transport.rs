//! The windows of a session, which count frames, and the frames that it sends.

use crate::encoding::descriptor::{DISPOSITION, FLOW, TRANSFER};
use crate::encoding::{AMQP_FRAME, FRAME_HEADER, Flow, Value, put_frame, send};
use crate::sections::Rendered;
use crate::wire::Output;
use bytes::{Buf as _, Bytes};

/// The credit of links limits a client, and this window does not.
pub(super) const INCOMING_WINDOW: u32 = 1 << 20;
pub(super) const OUTGOING_WINDOW: u32 = i32::MAX.cast_unsigned();
/// The most bytes of a transfer's frame besides its payload.
const TRANSFER_OVERHEAD: usize = FRAME_HEADER + 40;

/// The distance between two sequence numbers, or 0 if `to` is before `from`.
pub(super) fn distance(from: u32, to: u32) -> u32 {
    to.wrapping_sub(from).cast_signed().max(0).cast_unsigned()
}

/// What a `flow` says about a link.
#[derive(Clone, Copy)]
pub(super) struct LinkState {
    pub(super) handle: u32,
    pub(super) delivery_count: u32,
    pub(super) credit: u32,
    pub(super) drain: bool,
}

/// A message of which the client's window has not admitted all frames.
struct Unfinished {
    handle: u32,
    id: u32,
    is_settled: bool,
    rest: Bytes,
}

pub(super) struct Transport {
    pub(super) channel: u16,
    next_incoming_id: u32,
    /// `next_incoming_id` in the latest `flow`.
    announced_id: u32,
    next_outgoing_id: u32,
    remote_window: u32,
    /// It does not wrap around. The protocol has its lower 32 bits.
    pub(super) next_delivery_id: u64,
    unfinished: Option<Unfinished>,
}

impl Transport {
    pub(super) fn new(channel: u16, next_incoming_id: u32, remote_window: u32) -> Self {
        Self {
            channel,
            next_incoming_id,
            announced_id: next_incoming_id,
            next_outgoing_id: 0,
            remote_window,
            next_delivery_id: 0,
            unfinished: None,
        }
    }

    pub(super) fn send(&self, out: &mut Output, performative: u64, fields: &[Value<'_>]) {
        send(out.bytes.tail(), self.channel, performative, fields);
    }

    pub(super) fn send_flow(&mut self, out: &mut Output, link: Option<LinkState>) {
        self.announced_id = self.next_incoming_id;
        let of_link = |field: fn(LinkState) -> Value<'static>| link.map_or(Value::Null, field);
        let fields = [
            Value::UInt(self.next_incoming_id),
            Value::UInt(INCOMING_WINDOW),
            Value::UInt(self.next_outgoing_id),
            Value::UInt(OUTGOING_WINDOW),
            of_link(|link| Value::UInt(link.handle)),
            of_link(|link| Value::UInt(link.delivery_count)),
            of_link(|link| Value::UInt(link.credit)),
            Value::Null,
            of_link(|link| Value::Bool(link.drain)),
        ];
        self.send(out, FLOW, &fields);
    }

    /// Settles deliveries. `state` is an encoded outcome.
    pub(super) fn send_disposition(
        &self,
        out: &mut Output,
        as_receiver: bool,
        ids: [u32; 2],
        state: Value<'_>,
    ) {
        let [first, last] = ids.map(Value::UInt);
        self.send(out, DISPOSITION, &[Value::Bool(as_receiver), first, last, Value::Bool(true), state]);
    }

    pub(super) fn count_transfer(&mut self, out: &mut Output) {
        self.next_incoming_id = self.next_incoming_id.wrapping_add(1);
        if distance(self.announced_id, self.next_incoming_id) >= INCOMING_WINDOW / 2 {
            self.send_flow(out, None);
        }
    }

    pub(super) fn receive_flow(&mut self, out: &mut Output, flow: &Flow) {
        let in_transit = distance(flow.next_incoming_id.unwrap_or(0), self.next_outgoing_id);
        self.remote_window = flow.incoming_window.saturating_sub(in_transit);
        self.send_unfinished(out);
    }

    pub(super) fn is_sending(&self) -> bool {
        self.unfinished.is_some()
    }

    /// Whether a further message may start.
    pub(super) fn has_room(&self) -> bool {
        self.remote_window > 0
    }

    /// Call it only if there is room. `stored` contains the message's end. Returns the id of the delivery.
    pub(super) fn send_message(
        &mut self,
        out: &mut Output,
        handle: u32,
        is_settled: bool,
        message: Rendered<'_>,
        stored: &Bytes,
    ) -> u64 {
        let id = self.next_delivery_id;
        self.next_delivery_id += 1;
        let mut delivery = Unfinished { handle, id: id as u32, is_settled, rest: Bytes::new() };
        let size = message.start.len() + message.end.len();
        if size + TRANSFER_OVERHEAD <= out.frame_max {
            self.start_frame(out, &delivery, size, false);
            out.bytes.tail().extend_from_slice(message.start);
            out.bytes.push_part(stored, message.end);
        } else {
            delivery.rest = [message.start, message.end].concat().into();
            self.unfinished = Some(delivery);
            self.send_unfinished(out);
        }
        id
    }

    fn send_unfinished(&mut self, out: &mut Output) {
        while self.has_room()
            && let Some(mut delivery) = self.unfinished.take()
        {
            let size = delivery.rest.len().min(out.frame_max - TRANSFER_OVERHEAD);
            let has_more = size < delivery.rest.len();
            self.start_frame(out, &delivery, size, has_more);
            out.bytes.push_part(&delivery.rest, &delivery.rest[..size]);
            delivery.rest.advance(size);
            self.unfinished = has_more.then_some(delivery);
        }
    }

    fn start_frame(&mut self, out: &mut Output, delivery: &Unfinished, size: usize, has_more: bool) {
        self.remote_window -= 1;
        self.next_outgoing_id = self.next_outgoing_id.wrapping_add(1);
        let tag = delivery.id.to_be_bytes();
        let fields = [
            Value::UInt(delivery.handle),
            Value::UInt(delivery.id),
            Value::Binary(&tag),
            Value::UInt(0),
            Value::Bool(delivery.is_settled),
            Value::Bool(has_more),
        ];
        put_frame(out.bytes.tail(), AMQP_FRAME, self.channel, TRANSFER, &fields, size);
    }

    /// Drops the rest of a message whose link has ended.
    pub(super) fn forget(&mut self, handle: u32) {
        self.unfinished.take_if(|delivery| delivery.handle == handle);
    }
}
