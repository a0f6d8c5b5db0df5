//! A link on which the client sends. It assembles and publishes messages, and settles them in order.

use super::address::Address;
use super::failure::Failure;
use super::transport::{LinkState, Transport};
use crate::channel::{Context, Publisher};
use crate::encoding::descriptor::{ACCEPTED, REJECTED, RELEASED};
use crate::encoding::{Attach, Condition, Refusal, Transfer, Value, composite};
use crate::entry::Message;
use crate::error::{Exception, described};
use crate::presence::{ListedLink, Wait};
use crate::sections::{Converter, Head, Sections};
use crate::topology::EXTRA_KEYS_MAX;
use crate::wire::FRAME_MAX;
use geminga_common::budget::Permit;
use std::collections::VecDeque;

/// The most messages that a link has on their way to storage.
const CREDIT: u32 = 1024;
/// As in RabbitMQ. The answers to these requests wait until all frames that have arrived are handled.
const MANAGEMENT_CREDIT: u32 = 8;

pub(super) enum Destination {
    Fixed(Address),
    /// Each message has its address.
    Anonymous,
    Management,
}

#[derive(Clone, Copy)]
pub(super) struct DeliveryId {
    id: u32,
    /// Whether the client wants no outcome.
    is_settled: bool,
}

/// The frames of a message so far.
pub(super) struct Partial {
    delivery: DeliveryId,
    bytes: Vec<u8>,
    _memory: Vec<[Permit; 2]>,
}

/// A complete message.
pub(super) enum Received<'a> {
    Single(DeliveryId, &'a [u8]),
    Assembled(Partial),
}

impl Received<'_> {
    pub(super) fn parts(&self) -> (DeliveryId, &[u8]) {
        match self {
            Self::Single(delivery, bytes) => (*delivery, bytes),
            Self::Assembled(partial) => (partial.delivery, &partial.bytes),
        }
    }
}

#[derive(Clone, PartialEq)]
enum Verdict {
    Accepted,
    /// No queue matches.
    Released,
    Rejected(Box<Refusal>),
}

pub(super) struct Incoming {
    pub(super) destination: Destination,
    handle: u32,
    delivery_count: u32,
    credit: u32,
    partial: Option<Partial>,
    publisher: Publisher,
    /// The publisher's pending messages, with their verdicts unless a queue refuses them.
    pending: VecDeque<(DeliveryId, Verdict)>,
    listed: ListedLink,
}

fn check_head(head: &Head<'_>, user: &str) -> Result<(), Refusal> {
    if head.property("user-id").bytes().is_some_and(|id| id != user.as_bytes()) {
        let reason = format!("user_id differs from the authenticated user '{user}'");
        return Err(Condition::UnauthorizedAccess.with(reason));
    }
    let is_key = |key| matches!(key, Value::String(_));
    match head.annotation("x-cc") {
        Value::Null => Ok(()),
        keys @ Value::List(_) if keys.elements().all(is_key) && keys.elements().count() <= EXTRA_KEYS_MAX => {
            Ok(())
        }
        _ => Err(Condition::InvalidField
            .with(format!("the annotation 'x-cc' must be a list of at most {EXTRA_KEYS_MAX} strings"))),
    }
}

impl Incoming {
    pub(super) fn new(request: &Attach<'_>, destination: Destination, listed: ListedLink) -> Self {
        Self {
            destination,
            handle: request.handle,
            delivery_count: request.initial_delivery_count,
            credit: 0,
            partial: None,
            publisher: Publisher::default(),
            pending: VecDeque::new(),
            listed,
        }
    }

    pub(super) fn state(&self) -> LinkState {
        LinkState {
            handle: self.handle,
            delivery_count: self.delivery_count,
            credit: self.credit,
            drain: false,
        }
    }

    /// Returns the message after its last frame.
    pub(super) fn assemble<'a>(
        &mut self,
        cx: &Context<'_>,
        transfer: &Transfer<'a>,
    ) -> Result<Option<Received<'a>>, Refusal> {
        let mut partial = match self.partial.take() {
            Some(partial) if transfer.delivery_id.is_none_or(|id| id == partial.delivery.id) => partial,
            Some(_) => {
                return Err(
                    Condition::InvalidField.with("the frames of a message differ in their delivery-id")
                );
            }
            None => Partial { delivery: self.start(transfer)?, bytes: Vec::new(), _memory: Vec::new() },
        };
        partial.delivery.is_settled |= transfer.settled;
        if transfer.aborted {
            return Ok(None);
        }
        if !transfer.more && partial.bytes.is_empty() {
            return Ok(Some(Received::Single(partial.delivery, transfer.payload)));
        }
        let size = partial.bytes.len() + transfer.payload.len();
        let limit = cx.size_limit.max();
        if size > limit {
            return Err(
                Condition::MessageSizeExceeded.with(format!("message size exceeds the limit of {limit}"))
            );
        }
        if size > partial.bytes.capacity() {
            let more = (size.max(2 * partial.bytes.capacity()).min(limit) - partial.bytes.capacity()) as u64;
            let memory = cx.buffered.try_take(more).zip(cx.incomplete.try_take(more)).ok_or_else(|| {
                Condition::ResourceLimitExceeded
                    .with(format!("incomplete messages exceed {} bytes", cx.buffered.limit()))
            })?;
            partial._memory.push(memory.into());
            partial.bytes.reserve_exact(partial.bytes.capacity() + more as usize - partial.bytes.len());
        }
        partial.bytes.extend_from_slice(transfer.payload);
        if transfer.more {
            self.partial = Some(partial);
            return Ok(None);
        }
        Ok(Some(Received::Assembled(partial)))
    }

    fn start(&mut self, transfer: &Transfer<'_>) -> Result<DeliveryId, Refusal> {
        let no_credit = || Condition::TransferLimitExceeded.with("the link has no credit");
        self.credit = self.credit.checked_sub(1).ok_or_else(no_credit)?;
        self.delivery_count = self.delivery_count.wrapping_add(1);
        if transfer.format != 0 {
            return Err(
                Condition::NotImplemented.with(format!("message format {} not supported", transfer.format))
            );
        }
        let missing = || Condition::InvalidField.with("the first frame of a message needs a delivery-id");
        Ok(DeliveryId { id: transfer.delivery_id.ok_or_else(missing)?, is_settled: transfer.settled })
    }

    /// A refused message also ends its link, unless the fault is its own address and the client learns of that.
    pub(super) async fn publish(
        &mut self,
        cx: &mut Context<'_>,
        converter: &mut Converter,
        received: &Received<'_>,
    ) -> Result<(), Failure> {
        let (delivery, bytes) = received.parts();
        let is_anonymous = matches!(self.destination, Destination::Anonymous);
        let refusal = match self.enqueue(cx, converter, bytes).await {
            Ok(true) => {
                self.pending.push_back((delivery, Verdict::Accepted));
                return Ok(());
            }
            Ok(false) => {
                let exists = self.check_queue_exists(cx).await;
                // After a deletion, the end of the link is the only answer.
                let is_settled = delivery.is_settled || exists.is_err();
                self.pending.push_back((DeliveryId { is_settled, ..delivery }, Verdict::Released));
                return exists;
            }
            Err(Failure::Link(refusal)) => refusal,
            Err(failure) => return Err(failure),
        };
        self.publisher.skip();
        let is_missing = refusal.condition == Condition::NotFound;
        let verdict = if is_missing && !is_anonymous {
            Verdict::Released
        } else {
            Verdict::Rejected(refusal.clone().into())
        };
        self.pending.push_back((delivery, verdict));
        if is_anonymous && !delivery.is_settled { Ok(()) } else { Err(refusal.into()) }
    }

    /// Answers a request of the management link, if the client has not settled it.
    pub(super) fn accept(&mut self, received: &Received<'_>) {
        self.publisher.skip();
        self.pending.push_back((received.parts().0, Verdict::Accepted));
    }

    async fn check_queue_exists(&self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let Destination::Fixed(Address::Queue(name) | Address::Bare(name)) = &self.destination else {
            return Ok(());
        };
        match cx.read(|topology| Ok(topology.queues.contains_key(name))).await? {
            true => Ok(()),
            false => Err(Condition::ResourceDeleted.with(described("queue", name) + " was deleted").into()),
        }
    }

    /// Returns whether any queue matches.
    async fn enqueue(
        &mut self,
        cx: &mut Context<'_>,
        converter: &mut Converter,
        bytes: &[u8],
    ) -> Result<bool, Failure> {
        let sections = Sections::parse(bytes).map_err(|reason| Condition::DecodeError.with(reason))?;
        check_head(&sections.head, cx.access.user_id())?;
        let own;
        let address = if let Destination::Fixed(address) = &self.destination {
            address
        } else {
            own = sections.head.property("to").text().and_then(Address::parse);
            let invalid = "anonymous terminus requires a valid 'to' address";
            own.as_ref().ok_or_else(|| Condition::PreconditionFailed.with(invalid))?
        };
        let (exchange, routing_key) = address.route();
        let arrival_ms = cx.core.clock().wall_ms();
        let head = Message { arrival_ms, exchange, routing_key, ..converter.head(&sections) };
        let too_large = |reason: String| Condition::MessageSizeExceeded.with(reason);
        if head.properties.len().max(head.sections.map_or(0, <[u8]>::len)) > FRAME_MAX {
            return Err(too_large(format!("the annotations and properties exceed {FRAME_MAX} bytes")).into());
        }
        let body_size = Converter::body_size(&sections);
        cx.size_limit.check(&head, body_size as u64).map_err(|error| too_large(error.text))?;
        let payload = Converter::encode(&head, &sections, body_size);
        let is_routed = self.publisher.route(cx, &payload).await?;
        self.publisher.enqueue(cx, payload).await?;
        Ok(is_routed)
    }

    /// Waits until all messages are stored or refused, and settles them.
    pub(super) async fn flush(
        &mut self,
        cx: &mut Context<'_>,
        transport: &Transport,
    ) -> Result<(), Exception> {
        self.publisher.wait(cx).await?;
        let _the_link_ends_anyway = self.settle(cx, transport);
        Ok(())
    }

    /// Sends the outcomes and the credit that are due. Returns whether messages are pending.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut Transport,
        task: &mut std::task::Context<'_>,
    ) -> Result<bool, Refusal> {
        let is_pending = self.publisher.confirms.poll(task, cx.metrics).is_pending();
        self.settle(cx, transport)?;
        let full =
            if matches!(self.destination, Destination::Management) { MANAGEMENT_CREDIT } else { CREDIT };
        let room = full.saturating_sub(self.pending.len() as u32);
        if room >= self.credit + full / 4 {
            self.credit = room;
            transport.send_flow(&mut cx.writer.out, Some(self.state()));
        }
        self.listed.set_wait(if self.credit == 0 { Wait::Storage } else { Wait::Nothing });
        Ok(is_pending)
    }

    /// Fails if a message was not stored whose client wants no outcome, unless a length limit has dropped it.
    fn settle(&mut self, cx: &mut Context<'_>, transport: &Transport) -> Result<(), Refusal> {
        let confirms = &mut self.publisher.confirms;
        let refusal = confirms.check().err().map(Refusal::from);
        let mut is_unreported = false;
        let mut run: Option<([u32; 2], Verdict)> = None;
        let mut send = |(ids, verdict): ([u32; 2], Verdict)| {
            let state = match verdict {
                Verdict::Accepted => composite(ACCEPTED, &[]),
                Verdict::Released => composite(RELEASED, &[]),
                Verdict::Rejected(refusal) => composite(REJECTED, &[Value::Described(&refusal.encode())]),
            };
            transport.send_disposition(&mut cx.writer.out, true, ids, Value::Described(&state));
        };
        for (is_stored, count) in confirms.take_completed() {
            for (DeliveryId { id, is_settled }, mut verdict) in self.pending.drain(..count as usize) {
                if !is_stored {
                    let full =
                        || Condition::ResourceLimitExceeded.with("a queue has reached its length limit");
                    verdict = Verdict::Rejected(refusal.clone().unwrap_or_else(full).into());
                    is_unreported |= is_settled;
                }
                match &mut run {
                    _ if is_settled => {}
                    Some(([_, last], same)) if last.wrapping_add(1) == id && *same == verdict => *last = id,
                    _ => run.replace(([id, id], verdict)).into_iter().for_each(&mut send),
                }
            }
        }
        run.into_iter().for_each(send);
        refusal.filter(|_| is_unreported).map_or(Ok(()), Err)
    }
}
