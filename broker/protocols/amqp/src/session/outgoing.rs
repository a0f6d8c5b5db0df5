//! A link on which the client receives. The queue gets the client's credit, so a message seldom waits here.

use super::transport::{LinkState, Transport, distance};
use crate::channel::{Context, OUTPUT_FULL, UNACKED_MAX};
use crate::encoding::{Attach, Condition, Flow, Refusal};
use crate::entry::Message;
use crate::presence::{ListedLink, Part, Wait};
use crate::queue::{Consumer, Delivery, Event, Outcome, Token};
use crate::sections::{Attempt, Head, Rendered, Renderer, Selection};
use crate::wire::Fields;
use bytes::Bytes;
use geminga_common::budget::Permit;
use geminga_common::metrics::Counted;
use std::collections::{BTreeMap, VecDeque};

/// The least credit that a stream gets from a link with a filter, which may drop most messages.
const FILTER_CREDIT: u32 = 256;
/// The most bytes that one link examines before other tasks get the thread.
const EXAMINED_MAX: usize = 64 << 10;
/// The most answers of the management link that wait for credit.
const REPLIES_MAX: usize = 64;

/// The deliveries of a session that the client has not settled, by their ids, each with the handle of its link.
pub(super) type Unsettled = BTreeMap<u64, (u32, Token)>;

/// What a link needs from its session to send.
pub(super) struct Sending<'a> {
    pub(super) transport: &'a mut Transport,
    pub(super) unsettled: &'a mut Unsettled,
    pub(super) renderer: &'a mut Renderer,
}

/// The consumer behind a link. Its fields are dropped in order, so that the held messages do not come back to it.
pub(super) struct Source {
    /// Its key in the connection's inbox.
    pub(super) key: u64,
    pub(super) queue: String,
    pub(super) consumer: Consumer,
    /// Set for a stream, which takes no message back.
    stream: Option<Selection>,
    held: VecDeque<Delivery>,
    /// The messages that the queue may still send.
    granted: u32,
    /// The bytes that have left since the queue last got credit.
    freed: usize,
    /// Set until the queue has ended a drain, to whether it ends at once.
    draining: Option<bool>,
    /// The latest drain has ended because the queue had no more messages.
    is_exhausted: bool,
    is_deleted: bool,
    _listed: (Part, Counted),
}

impl Source {
    pub(super) fn new(
        cx: &Context<'_>,
        key: u64,
        queue: String,
        consumer: Consumer,
        stream: Option<Selection>,
        listed: Part,
    ) -> Self {
        Self {
            key,
            queue,
            consumer,
            stream,
            held: VecDeque::new(),
            granted: 0,
            freed: 0,
            draining: None,
            is_exhausted: false,
            is_deleted: false,
            _listed: (listed, Counted::new(&cx.metrics.consumers)),
        }
    }

    pub(super) fn receive(&mut self, event: Event) {
        match event {
            Event::Delivery(delivery) => {
                self.granted = self.granted.saturating_sub(1);
                self.held.push_back(delivery);
            }
            Event::Drained => {
                self.is_exhausted = self.draining.take() == Some(false) && self.granted > 0;
                self.granted = 0;
            }
            Event::Cancelled => self.is_deleted = true,
        }
    }

    /// Makes the queue's credit follow the client's.
    fn request(&mut self, credit: u32, wants_drain: bool) {
        let mut more = 0;
        let has_filter = self.stream.as_ref().is_some_and(|selection| !selection.is_empty());
        let wanted = if has_filter && credit > 0 { credit.max(FILTER_CREDIT) } else { credit };
        let coming = self.granted.saturating_add(self.held.len() as u32);
        let is_excessive = coming > wanted && self.stream.is_none();
        if self.draining.is_none() {
            if is_excessive && self.granted == 0 {
                // Dropping them returns them to the queue, where other consumers can have them.
                self.freed += self.held.drain(wanted as usize..).map(|it| it.payload.len()).sum::<usize>();
            }
            if !(wants_drain && self.is_exhausted) {
                more = wanted.saturating_sub(coming);
            }
        }
        if more > 0 || self.freed > 0 {
            self.granted += more;
            self.consumer.credit(more, std::mem::take(&mut self.freed));
        }
        if self.draining.is_none() && self.granted > 0 && (is_excessive || wants_drain) {
            self.draining = Some(is_excessive);
            self.consumer.drain(is_excessive);
        }
    }
}

pub(super) struct Outgoing {
    /// `None` for the management link.
    pub(super) source: Option<Source>,
    handle: u32,
    is_settled: bool,
    max_message_size: u64,
    delivery_count: u32,
    credit: u32,
    wants_drain: bool,
    wants_echo: bool,
    replies: VecDeque<(Bytes, Permit)>,
    listed: ListedLink,
}

impl Outgoing {
    pub(super) fn new(
        request: &Attach<'_>,
        source: Option<Source>,
        is_settled: bool,
        listed: ListedLink,
    ) -> Self {
        Self {
            source,
            handle: request.handle,
            is_settled,
            max_message_size: request.max_message_size.unwrap_or(u64::MAX),
            delivery_count: 0,
            credit: 0,
            wants_drain: false,
            wants_echo: false,
            replies: VecDeque::new(),
            listed,
        }
    }

    pub(super) fn receive_flow(&mut self, flow: &Flow) {
        self.wants_echo |= flow.echo;
        let Some(credit) = flow.link_credit else { return };
        self.credit = credit.saturating_sub(distance(flow.delivery_count.unwrap_or(0), self.delivery_count));
        self.wants_drain = flow.drain;
        if let Some(source) = &mut self.source {
            source.is_exhausted = false;
        }
    }

    pub(super) fn add_reply(&mut self, cx: &Context<'_>, reply: Bytes) -> Result<(), Refusal> {
        let no_credit =
            || Condition::PreconditionFailed.with("the management link has no credit for its answers");
        let memory = cx.buffered.try_take(reply.len() as u64).filter(|_| self.replies.len() < REPLIES_MAX);
        self.replies.push_back((reply, memory.ok_or_else(no_credit)?));
        Ok(())
    }

    fn obstacle(&self, cx: &Context<'_>, session: &Sending<'_>) -> Wait {
        if self.credit == 0 {
            Wait::Credit
        } else if !session.transport.has_room() {
            Wait::SessionWindow
        } else if session.unsettled.len() >= UNACKED_MAX {
            Wait::Settlement
        } else if cx.writer.out.bytes.len() >= OUTPUT_FULL {
            Wait::Socket
        } else {
            Wait::Nothing
        }
    }

    /// Sends what it can. Returns whether it has more, which waits for something else than the client's credit.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        session: &mut Sending<'_>,
        task: &std::task::Context<'_>,
    ) -> Result<bool, Refusal> {
        if self.source.as_ref().is_some_and(|source| source.is_deleted) {
            return Err(Condition::ResourceDeleted.with("the queue was deleted"));
        }
        let mut examined = 0;
        while self.obstacle(cx, session) == Wait::Nothing {
            if examined >= EXAMINED_MAX {
                task.waker().wake_by_ref();
                break;
            }
            if let Some((reply, _)) = self.replies.pop_front() {
                self.send(cx, session.transport, Rendered { start: &[], end: &reply }, &reply)?;
            } else if let Some(delivery) = self.source.as_mut().and_then(|source| source.held.pop_front()) {
                examined += self.deliver(cx, session, delivery)?;
            } else {
                break;
            }
        }
        self.listed.set_wait(self.obstacle(cx, session));
        let has_more = !self.replies.is_empty() || self.source.as_ref().is_some_and(|it| !it.held.is_empty());
        let is_exhausted = !has_more && self.source.as_ref().is_none_or(|source| source.is_exhausted);
        let is_drained = self.wants_drain && (self.credit == 0 || is_exhausted);
        // A client must not hear that its credit is used up before it has the whole of the last message.
        let is_due = is_drained || self.wants_echo;
        let must_wait = is_due && session.transport.is_sending();
        if is_due && !must_wait {
            self.report(cx, session.transport, is_drained);
        }
        if let Some(source) = &mut self.source {
            source.request(self.credit, self.wants_drain);
        }
        Ok(must_wait || (has_more && self.credit > 0))
    }

    fn report(&mut self, cx: &mut Context<'_>, transport: &mut Transport, is_drained: bool) {
        if is_drained {
            self.delivery_count = self.delivery_count.wrapping_add(std::mem::take(&mut self.credit));
        }
        let Self { handle, delivery_count, credit, wants_drain: drain, .. } = *self;
        transport.send_flow(&mut cx.writer.out, Some(LinkState { handle, delivery_count, credit, drain }));
        self.wants_drain &= !is_drained;
        self.wants_echo = false;
    }

    /// Returns the bytes that a filter has examined.
    fn deliver(
        &mut self,
        cx: &mut Context<'_>,
        session: &mut Sending<'_>,
        delivery: Delivery,
    ) -> Result<usize, Refusal> {
        let Delivery { payload, redelivered, count, released, mut token } = delivery;
        let Some(source) = &mut self.source else { return Ok(0) };
        source.freed += payload.len();
        let stream_offset = source.stream.as_ref().map(|_| token.index());
        let message = Message::decode(&payload).unwrap_or_default();
        let rendered =
            session.renderer.render(&message, Attempt { redelivered, count, released, stream_offset });
        let selection = source.stream.as_ref().filter(|selection| !selection.is_empty());
        let examined = selection.map_or(0, |_| rendered.start.len());
        let now_ms = || cx.core.clock().wall_ms();
        if selection.is_some_and(|it| !it.accepts(&Head::read(&mut Fields(rendered.start)), now_ms())) {
            return Ok(examined);
        }
        let id = self.send(cx, session.transport, rendered, &payload)?;
        cx.metrics.sent.inc();
        if self.is_settled {
            token.settle(Outcome::Ack);
        } else {
            token.mark_sent();
            session.unsettled.insert(id, (self.handle, token));
        }
        Ok(examined)
    }

    fn send(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut Transport,
        message: Rendered<'_>,
        stored: &Bytes,
    ) -> Result<u64, Refusal> {
        let size = (message.start.len() + message.end.len()) as u64;
        if size > self.max_message_size {
            let reason = format!("message size {size} exceeds the link's limit of {}", self.max_message_size);
            return Err(Condition::MessageSizeExceeded.with(reason));
        }
        self.credit -= 1;
        self.delivery_count = self.delivery_count.wrapping_add(1);
        Ok(transport.send_message(&mut cx.writer.out, self.handle, self.is_settled, message, stored))
    }
}
