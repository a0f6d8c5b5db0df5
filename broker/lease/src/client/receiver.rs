//! A stream of leased messages with a ceiling on those in flight, over all partitions.

use super::subscription::Subscription;
use crate::error::Result;
use crate::link::LeaseRequest;
use crate::types::{Delivery, MessageId, Poll, Receipt};
use geminga_common::clock::Mono;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, Sleep};

const POLL_BYTES: usize = 256 << 10;
/// New partitions are noticed within this time.
const POLL_WAIT: Duration = Duration::from_secs(10);
/// How often a receiver that cannot take messages checks that its subscription exists.
const PING_INTERVAL: Duration = Duration::from_secs(2);
const LEASE_MAX: Duration = Duration::from_secs(24 * 3600);

type OpenPoll = Pin<Box<dyn Future<Output = Result<Vec<Delivery>>> + Send + Sync>>;

/// What a receiver reports.
#[derive(Debug)]
pub enum Event {
    /// A message is now in flight.
    Delivery(Delivery),
    /// A lease has ended, so its message is no longer in flight.
    Expired(Receipt),
}

struct InFlight {
    /// The receipt that the caller has.
    given: Receipt,
    /// The owner's latest receipt. It can differ after a move.
    current: Receipt,
    until: Mono,
}

/// Dropping a receiver releases its messages, after its earlier requests.
pub struct Receiver {
    /// The open poll, with the number of messages that it asks for. With 0 it is a ping.
    poll: Option<(usize, OpenPoll)>,
    subscription: Arc<Subscription>,
    lease: Duration,
    ceiling: usize,
    reconnected: Arc<Notify>,
    /// The rest of the last poll's messages, and when they arrived.
    arrived: (VecDeque<Delivery>, Mono),
    /// Ledger ids are unique, so message ids of different partitions differ.
    in_flight: HashMap<MessageId, InFlight>,
    deadlines: BTreeSet<(Mono, MessageId)>,
    /// Fires at the given time, which is not after the first deadline.
    timer: (Mono, Pin<Box<Sleep>>),
}

impl Receiver {
    pub(super) fn new(subscription: Subscription, lease: Duration) -> Self {
        let reconnected = subscription.0.partitions.lock().reconnected.clone();
        Self {
            poll: None,
            reconnected,
            subscription: Arc::new(subscription),
            lease: lease.min(LEASE_MAX),
            ceiling: 0,
            arrived: Default::default(),
            in_flight: HashMap::new(),
            deadlines: BTreeSet::new(),
            timer: (Mono::MAX, Box::pin(tokio::time::sleep(LEASE_MAX))),
        }
    }

    /// The number of messages in flight.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Checks that the session may still consume. Each poll does that too.
    pub fn check(&self) -> Result<()> {
        self.subscription.0.access.check()
    }

    fn room(&self) -> usize {
        self.ceiling.saturating_sub(self.in_flight.len())
    }

    /// Sets the most messages in flight. It starts at 0.
    pub fn set_ceiling(&mut self, ceiling: u32) {
        self.ceiling = ceiling as usize;
        let room = self.room();
        self.poll.take_if(|(asked, _)| *asked > room);
        self.subscription.return_unseen(self.arrived.0.iter().skip(room));
        self.arrived.0.truncate(room);
    }

    /// The next event, if it needs no waiting. Only [`Self::recv`] asks for more messages.
    pub fn try_recv(&mut self) -> Option<Event> {
        let now = self.subscription.0.now();
        loop {
            let next = self.arrived.0.front().map(|delivery| delivery.receipt);
            // The owner's lease starts earlier, so its next attempt can arrive before the deadline here.
            let superseded =
                next.and_then(|next| self.in_flight.get(&next.id).filter(|it| it.current < next));
            let due = || self.in_flight.get(&self.deadlines.first().filter(|(at, _)| *at <= now)?.1);
            if let Some(given) = superseded.or_else(due).map(|it| it.given) {
                self.remove(given);
                return Some(Event::Expired(given));
            }
            let delivery = self.arrived.0.pop_front()?;
            let current = delivery.receipt;
            let Some(held) = self.in_flight.get_mut(&current.id) else {
                self.insert(InFlight { given: current, current, until: self.arrived.1 + self.lease });
                return Some(Event::Delivery(delivery));
            };
            // A new owner has delivered a message that the client still has.
            held.current = current;
            self.subscription.send(current, LeaseRequest::Extend(current, held.until.saturating_sub(now)));
        }
    }

    /// Waits for the next event. Cancel-safe. An error is final; an unreachable owner is not one.
    pub async fn recv(&mut self) -> Result<Event> {
        loop {
            if let Some(event) = self.try_recv() {
                return Ok(event);
            }
            if let Some(&(at, _)) = self.deadlines.first().filter(|(at, _)| *at < self.timer.0) {
                self.timer.0 = at;
                self.timer.1.as_mut().reset(Instant::now() + at.saturating_sub(self.subscription.0.now()));
            }
            let room = self.room();
            self.poll.take_if(|(asked, _)| *asked == 0 && room > 0);
            let start = || (room, Box::pin(poll(self.subscription.clone(), room, self.lease)) as _);
            let (_, open) = self.poll.get_or_insert_with(start);
            tokio::select! {
                biased;
                () = self.reconnected.notified() => self.claim_again(),
                deliveries = open => {
                    self.poll = None;
                    self.arrived = (deliveries?.into(), self.subscription.0.now());
                }
                () = &mut self.timer.1, if self.timer.0 < Mono::MAX => self.timer.0 = Mono::MAX,
            }
        }
    }

    /// An owner soon ends the leases of an earlier link, because their receiver may be gone.
    fn claim_again(&self) {
        let now = self.subscription.0.now();
        for InFlight { current, until, .. } in self.in_flight.values() {
            self.subscription.send(*current, LeaseRequest::Extend(*current, until.saturating_sub(now)));
        }
    }

    fn insert(&mut self, message: InFlight) {
        self.deadlines.insert((message.until, message.given.id));
        self.in_flight.insert(message.given.id, message);
    }

    /// Returns the owner's receipt if the message was in flight.
    fn remove(&mut self, receipt: Receipt) -> Option<Receipt> {
        let message = self.in_flight.remove(&receipt.id)?;
        self.deadlines.remove(&(message.until, receipt.id));
        Some(message.current)
    }

    fn settle(&mut self, receipt: Receipt, request: impl FnOnce(Receipt) -> LeaseRequest) -> Option<Receipt> {
        self.remove(receipt).inspect(|current| self.subscription.send(*current, request(*current)))
    }

    /// Acknowledges a message. A crash within `cursor_write_ms` undoes that. Returns whether it was in flight.
    pub fn ack(&mut self, receipt: Receipt) -> bool {
        self.settle(receipt, |receipt| LeaseRequest::Ack { receipt, durably: false }).is_some()
    }

    /// Delivers a message again after `delay`. Returns whether it was in flight.
    pub fn release(&mut self, receipt: Receipt, delay: Duration) -> bool {
        self.settle(receipt, |receipt| LeaseRequest::Release(receipt, delay)).is_some()
    }

    /// Makes a message's lease end after `lease` from now. Returns whether it is in flight.
    pub fn extend(&mut self, receipt: Receipt, lease: Duration) -> bool {
        let lease = lease.min(LEASE_MAX);
        let Some(current) = self.settle(receipt, |receipt| LeaseRequest::Extend(receipt, lease)) else {
            return false;
        };
        self.insert(InFlight { given: receipt, current, until: self.subscription.0.now() + lease });
        true
    }
}

async fn poll(subscription: Arc<Subscription>, messages: usize, lease: Duration) -> Result<Vec<Delivery>> {
    let result = if messages == 0 {
        tokio::time::sleep(PING_INTERVAL).await;
        subscription.ping().await.map(|()| Vec::new())
    } else {
        let poll = Poll {
            messages_max: messages as u32,
            bytes_max: POLL_BYTES,
            lease,
            wait: POLL_WAIT,
            filter: None,
        };
        subscription.poll(poll).await
    };
    if result.as_ref().is_err_and(|error| error.is_temporary()) {
        tokio::time::sleep(PING_INTERVAL).await;
        return Ok(Vec::new());
    }
    result
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.set_ceiling(0);
        for InFlight { current, .. } in self.in_flight.values() {
            self.subscription.send(*current, LeaseRequest::Release(*current, Duration::ZERO));
        }
    }
}
