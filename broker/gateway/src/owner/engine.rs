//! Translates between the requests of links and the work-queue engine. This code runs on the topic's task.

use super::input::Input;
use crate::error::GatewayError;
use crate::link::{LeaseRequest, Outlet, Response};
use crate::types::{Delivery, Message, Receipt};
use geminga_broker_queue::{self as work, Claim, Demand, Outcome, Sink, Stats};
use geminga_broker_rules::Reply;
use geminga_broker_rules::filter::Filter;
use geminga_broker_rules::stored_message::{Metadata, QueueMessage, StoredMessage};
use geminga_broker_topic::{Place, QueueEvent, Work};
use geminga_common::mailbox::Mailbox;
use std::sync::Arc;
use std::time::Duration;

/// The leases of a standing link end this long after it, so that a handle can reconnect and repeat its requests.
const DETACH_GRACE_MS: u64 = 2000;
/// The longest lease, delay and wait.
const DURATION_MAX: Duration = Duration::from_hours(366 * 24);

/// The answer to one request. For a poll, it collects the messages.
pub(super) struct Answer {
    pub(super) outlet: Arc<Outlet>,
    pub(super) id: u64,
    pub(super) partition: u32,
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
    type Content = StoredMessage;

    fn accepts(&self, _: u64, message: &StoredMessage) -> bool {
        self.filter.as_ref().is_none_or(|filter| filter.matches(message))
    }

    fn deliver(&mut self, work::Receipt { index, attempt, .. }: work::Receipt, message: StoredMessage) {
        let Place { position, nth, batch_size } = message.place;
        let receipt = Receipt { partition: self.partition, id: (position, nth), batch_size, attempt };
        self.deliveries.push(delivery(receipt, index, message));
    }

    fn end(&mut self, _: &Stats, _: Option<&str>) {
        self.outlet.answer(self.id, Ok(Response::Deliveries(std::mem::take(&mut self.deliveries))));
    }
}

fn delivery(receipt: Receipt, index: u64, stored: StoredMessage) -> Delivery {
    let Metadata { key, properties, event_ms, deliver_at_ms } =
        stored.metadata.map(|it| *it).unwrap_or_default();
    let message = Message { key, properties, event_ms, deliver_at_ms, payload: stored.payload };
    Delivery { receipt, index, publish_ms: stored.publish_ms, message }
}

fn place(Receipt { id: (position, nth), batch_size, .. }: Receipt) -> Place {
    Place { position, nth, batch_size }
}

fn settle(work: &mut Work, receipt: Receipt, outcome: Outcome) -> bool {
    work.index_of(place(receipt))
        .is_some_and(|index| work.queue.settle(index, Claim::Attempt(receipt.attempt), outcome))
}

/// A request stays unanswered if the queue ends first. The handle then repeats it on its next link.
pub(super) fn apply(
    work: &mut Work,
    link: u64,
    request: LeaseRequest,
    answer: Answer,
    inputs: &Mailbox<Input>,
) {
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
            return work.queue.consumers.poll((link, id), demand, now_ms + ms(poll.wait), Box::new(answer));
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
            let inputs = inputs.clone();
            let done = move |read: Result<Vec<QueueMessage>, _>| {
                let Ok(read) = read else { return inputs.put(Input::Queue(QueueEvent::Closed)) };
                let found = read
                    .into_iter()
                    .find(|it| (it.content.place.position, it.content.place.nth) == receipt.id)
                    .ok_or(GatewayError::NotLeased);
                answer.outlet.answer(
                    id,
                    found.map(|it| Response::Deliveries(vec![delivery(receipt, it.index, it.content)])),
                );
            };
            return work.fetch(place(receipt), Reply::new(done));
        }
    };
    if is_done && is_recorded {
        return work.when_recorded(answer.into_reply());
    }
    answer.outlet.answer(id, is_done.then_some(Response::Done).ok_or(GatewayError::NotLeased));
}

pub(super) fn detach(work: &mut Work, link: u64, is_standing: bool) {
    work.queue.consumers.remove(|id| id.0 == link);
    if is_standing {
        shorten(work, link);
    }
}

/// Ends the leases of a link soon, unless a receiver claims them in time.
pub(super) fn shorten(work: &mut Work, link: u64) {
    for (index, until_ms) in work.queue.held_by(link) {
        work.queue.extend(index, Claim::Holder(link), link, until_ms.min(work.now_ms + DETACH_GRACE_MS));
    }
}
