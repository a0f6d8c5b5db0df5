//! Translates between the requests of links and the work-queue engine. This code runs on the topic's task.

use super::input::Input;
use crate::entry::{decoding_cost, deliveries};
use crate::error::LeaseError;
use crate::link::{LeaseRequest, Outlet, Response};
use crate::types::{Delivery, Properties, Receipt, is_paused, topic_properties};
use geminga_bookie_client::entry::Kind;
use geminga_broker_core::filter::Filter;
use geminga_broker_core::format::NATIVE;
use geminga_broker_core::mailbox::Mailbox;
use geminga_broker_core::topic::{Place, ReadEntry, Work, WorkProtocol};
use geminga_broker_core::{Core, Reply};
use geminga_broker_dispatch::work::{self, Claim, Demand, Outcome, Sink, Stats};
use geminga_common::ids::Position;
use geminga_common::names::TopicName;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

/// Messages may be delivered for this long after a pause.
pub(crate) const PAUSE_DELAY: Duration = Leasing::PAUSE_DELAY;
/// The leases of a standing link end this long after it, so that a handle can reconnect and repeat its requests.
const DETACH_GRACE_MS: u64 = 2000;
/// The longest lease, delay and wait.
const DURATION_MAX: Duration = Duration::from_hours(366 * 24);

pub(super) struct Leasing {
    pub(super) core: Arc<Core>,
    pub(super) topic: TopicName,
    pub(super) partition: u32,
    pub(super) is_fifo: bool,
    pub(super) is_durable: bool,
    pub(super) inputs: Mailbox<Input>,
}

impl WorkProtocol for Leasing {
    type Sink = Answer;

    fn kind(&self) -> Kind {
        NATIVE
    }

    fn split(&self, read: &ReadEntry, out: &mut Vec<work::Message<Delivery>>) -> Result<(), String> {
        let hash = |key: &String| BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
        out.extend(deliveries(read, self.partition).map_err(|it| it.to_string())?.map(|content| {
            work::Message {
                index: content.index,
                attributes: work::Attributes::default(),
                key: content.message.key.as_ref().filter(|_| self.is_fifo).map(hash),
                bytes: content.message.size(),
                content,
            }
        }));
        Ok(())
    }

    fn decoding_cost(&self, read: &ReadEntry) -> usize {
        decoding_cost(&read.entry.payload) + 32 * read.entry.header.messages as usize
    }

    fn is_paused(&self, properties: &Properties) -> bool {
        is_paused(properties) || is_paused(&topic_properties(&self.core, &self.topic))
    }

    fn reached(&self, position: Position) {
        if !self.is_durable {
            self.inputs.put(Input::Reached(position));
        }
    }

    fn closed(&self) {
        self.inputs.put(Input::Closed);
    }
}

/// The answer to one request. For a poll, it collects the messages.
pub(super) struct Answer {
    pub(super) outlet: Arc<Outlet>,
    pub(super) id: u64,
    /// Whether the client waits for the answer, and so relies on a new deadline.
    pub(super) is_awaited: bool,
    pub(super) filter: Option<Arc<Filter>>,
    pub(super) deliveries: Vec<Delivery>,
}

impl Answer {
    fn into_reply(self) -> Reply<()> {
        Reply::new(move |stored| {
            stored.into_iter().for_each(|()| self.outlet.answer(self.id, Ok(Response::Done)))
        })
    }
}

impl Sink for Answer {
    type Content = Delivery;

    fn accepts(&self, _: u64, it: &Delivery) -> bool {
        self.filter.as_ref().is_none_or(|filter| filter.matches(&it.message))
    }

    fn deliver(&mut self, work::Receipt { attempt, .. }: work::Receipt, it: Delivery) {
        self.deliveries.push(Delivery { receipt: Receipt { attempt, ..it.receipt }, ..it });
    }

    fn end(&mut self, _: &Stats, _: Option<&str>) {
        self.outlet.answer(self.id, Ok(Response::Deliveries(std::mem::take(&mut self.deliveries))));
    }
}

fn place(Receipt { id: (position, nth), batch_size, .. }: Receipt) -> Place {
    Place { position, nth, batch_size }
}

fn settle(work: &mut Work<Leasing>, receipt: Receipt, outcome: Outcome) -> bool {
    work.index_of(place(receipt))
        .is_some_and(|index| work.queue.settle(index, Claim::Attempt(receipt.attempt), outcome))
}

/// A request stays unanswered if the queue ends first. The handle then repeats it on its next link.
pub(super) fn apply(work: &mut Work<Leasing>, link: u64, request: LeaseRequest, answer: Answer) {
    let now_ms = work.now_ms;
    let id = answer.id;
    let ms = |time: Duration| time.min(DURATION_MAX).as_millis() as u64;
    let is_recorded =
        answer.is_awaited && matches!(request, LeaseRequest::Extend(..) | LeaseRequest::Release(..));
    let is_done = match request {
        LeaseRequest::Poll(poll) => {
            let messages = poll.messages_max;
            let bytes = poll.bytes_max.try_into().unwrap_or(i64::MAX);
            let demand = Demand { messages, bytes, lease_ms: Some(ms(poll.lease)), ..Demand::default() };
            return work.queue.consumers.poll((link, id), demand, now_ms + ms(poll.wait), answer);
        }
        LeaseRequest::Cancel => {
            return work
                .queue
                .consumers
                .cancel_poll((link, id))
                .into_iter()
                .for_each(|mut it| it.end(&Stats::default(), None));
        }
        LeaseRequest::Ack { receipt, durably } => {
            work.ack(place(receipt));
            if durably {
                return work.when_stored(answer.into_reply());
            }
            true
        }
        LeaseRequest::AckAll(receipts) => {
            receipts.into_iter().for_each(|receipt| work.ack(place(receipt)));
            true
        }
        LeaseRequest::Extend(receipt, lease) => work.index_of(place(receipt)).is_some_and(|index| {
            work.queue.extend(index, Claim::Attempt(receipt.attempt), link, now_ms + ms(lease))
        }),
        LeaseRequest::Release(receipt, delay) => {
            settle(work, receipt, Outcome::Release(Some(now_ms + ms(delay))))
        }
        LeaseRequest::Return(receipts) => {
            receipts.into_iter().for_each(|receipt| _ = settle(work, receipt, Outcome::Unsent));
            true
        }
        LeaseRequest::Fetch(receipt) => {
            let inputs = work.protocol().inputs.clone();
            let done = move |read: Result<Vec<work::Message<Delivery>>, _>| {
                let Ok(read) = read else { return inputs.put(Input::Closed) };
                let found = read
                    .into_iter()
                    .find(|it| it.content.receipt.id == receipt.id)
                    .ok_or(LeaseError::NotLeased);
                answer.outlet.answer(
                    id,
                    found.map(|it| Response::Deliveries(vec![Delivery { receipt, ..it.content }])),
                );
            };
            return work.fetch(place(receipt), Reply::new(done));
        }
    };
    if is_done && is_recorded {
        return work.when_recorded(answer.into_reply());
    }
    answer.outlet.answer(id, is_done.then_some(Response::Done).ok_or(LeaseError::NotLeased));
}

pub(super) fn detach(work: &mut Work<Leasing>, link: u64, is_standing: bool) {
    work.queue.consumers.remove(|id| id.0 == link);
    if is_standing {
        shorten(work, link);
    }
}

/// Ends the leases of a link soon, unless a receiver claims them in time.
pub(super) fn shorten(work: &mut Work<Leasing>, link: u64) {
    for (index, until_ms) in work.queue.held_by(link) {
        work.queue.extend(index, Claim::Holder(link), link, until_ms.min(work.now_ms + DETACH_GRACE_MS));
    }
}
