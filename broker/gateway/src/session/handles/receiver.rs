//! A stream of leased messages with a ceiling on those in flight, over all partitions.

use super::consumer::Consumer;
use crate::error::Result;
use crate::link::LeaseRequest;
use crate::types::{Delivery, MessageId, Poll, Receipt};
use geminga_common::clock::Mono;
use rustc_hash::FxHashMap;
use std::collections::VecDeque;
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
/// The shortest time between two scans for expired leases.
const SCAN_INTERVAL: Duration = Duration::from_millis(10);

type OpenPoll = Pin<Box<dyn Future<Output = Result<Vec<Delivery>>> + Send + Sync>>;

/// What a receiver reports.
#[derive(Debug)]
pub enum Event {
    /// A message is now in flight.
    Delivery(Delivery),
    /// A lease has ended, so the message with this receipt and index is no longer in flight.
    Expired(Receipt, u64),
}

struct InFlight {
    /// The receipt that the caller has.
    given: Receipt,
    /// The owner's latest receipt. It can differ after a move.
    current: Receipt,
    index: u64,
    until: Mono,
}

/// Dropping a receiver releases its messages, after its earlier requests.
pub struct Receiver {
    /// The open poll, with the number of messages that it asks for. With 0 it is a ping.
    poll: Option<(usize, OpenPoll)>,
    consumer: Arc<Consumer>,
    lease: Duration,
    ceiling: usize,
    reconnected: Arc<Notify>,
    /// The rest of the last poll's messages, and when they arrived.
    arrived: (VecDeque<Delivery>, Mono),
    /// Ledger ids are unique, so message ids of different partitions differ.
    in_flight: FxHashMap<MessageId, InFlight>,
    /// When to scan `in_flight`. Few leases expire, so they are not kept in the order of their deadlines.
    scan_at: Mono,
    expired: Vec<Event>,
    unsent_acks: Vec<Receipt>,
    /// Fires at the given time.
    timer: (Mono, Pin<Box<Sleep>>),
}

impl Receiver {
    pub(super) fn new(consumer: Consumer, lease: Duration) -> Self {
        let reconnected = consumer.0.partitions.lock().reconnected.clone();
        Self {
            poll: None,
            reconnected,
            consumer: Arc::new(consumer),
            lease: lease.min(LEASE_MAX),
            ceiling: 0,
            arrived: Default::default(),
            in_flight: FxHashMap::default(),
            scan_at: Mono::MAX,
            expired: Vec::new(),
            unsent_acks: Vec::new(),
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
        self.consumer.0.access.check()
    }

    fn room(&self) -> usize {
        self.ceiling.saturating_sub(self.in_flight.len())
    }

    /// Sets the most messages in flight. It starts at 0.
    pub fn set_ceiling(&mut self, ceiling: u32) {
        self.ceiling = ceiling as usize;
        let room = self.room();
        self.poll.take_if(|(asked, _)| *asked > room);
        self.consumer.return_unseen(self.arrived.0.iter().skip(room));
        self.arrived.0.truncate(room);
    }

    /// The next event, if it needs no waiting. Only [`Self::recv`] asks for more messages.
    pub fn try_recv(&mut self) -> Option<Event> {
        while self.expired.is_empty() {
            let Some(delivery) = self.arrived.0.pop_front() else {
                self.find_expired();
                break;
            };
            let current = delivery.receipt;
            let index = delivery.index;
            match self.in_flight.get_mut(&current.id) {
                None => {
                    self.insert(InFlight {
                        given: current,
                        current,
                        index,
                        until: self.arrived.1 + self.lease,
                    });
                    return Some(Event::Delivery(delivery));
                }
                // The owner's lease starts earlier, so its next attempt can arrive before the deadline here.
                Some(held) if held.current < current => {
                    self.arrived.0.push_front(delivery);
                    return self.in_flight.remove(&current.id).map(|it| Event::Expired(it.given, index));
                }
                // A new owner has delivered a message that the client still has.
                Some(held) => {
                    held.current = current;
                    let left = held.until.saturating_sub(self.consumer.0.now());
                    self.consumer.send(current, LeaseRequest::Extend(current, left));
                }
            }
        }
        self.expired.pop()
    }

    fn find_expired(&mut self) {
        let now = self.consumer.0.now();
        if now >= self.scan_at {
            let expired = self.in_flight.extract_if(|_, it| it.until <= now);
            self.expired.extend(expired.map(|(_, it)| Event::Expired(it.given, it.index)));
            self.scan_at = self
                .in_flight
                .values()
                .map(|it| it.until)
                .fold(Mono::MAX, Mono::min)
                .max(now + SCAN_INTERVAL);
        }
    }

    /// Waits for the next event. Cancel-safe. An error is final; an unreachable owner is not one.
    pub async fn recv(&mut self) -> Result<Event> {
        loop {
            if let Some(event) = self.try_recv() {
                return Ok(event);
            }
            if self.scan_at < self.timer.0 {
                self.timer.0 = self.scan_at;
                self.timer
                    .1
                    .as_mut()
                    .reset(Instant::now() + self.scan_at.saturating_sub(self.consumer.0.now()));
            }
            let room = self.room();
            self.poll.take_if(|(asked, _)| *asked == 0 && room > 0);
            let start = || (room, Box::pin(poll(self.consumer.clone(), room, self.lease)) as _);
            let (_, open) = self.poll.get_or_insert_with(start);
            tokio::select! {
                biased;
                () = self.reconnected.notified() => self.claim_again(),
                deliveries = open => {
                    self.poll = None;
                    self.arrived = (deliveries?.into(), self.consumer.0.now());
                }
                () = &mut self.timer.1, if self.timer.0 < Mono::MAX => self.timer.0 = Mono::MAX,
            }
        }
    }

    /// An owner soon ends the leases of an earlier link, because their receiver may be gone.
    fn claim_again(&self) {
        let now = self.consumer.0.now();
        for InFlight { current, until, .. } in self.in_flight.values() {
            self.consumer.send(*current, LeaseRequest::Extend(*current, until.saturating_sub(now)));
        }
    }

    fn insert(&mut self, message: InFlight) {
        self.scan_at = self.scan_at.min(message.until);
        self.in_flight.insert(message.given.id, message);
    }

    /// `request` gets the owner's receipt, if the message was in flight.
    fn settle(
        &mut self,
        receipt: Receipt,
        request: impl FnOnce(Receipt) -> LeaseRequest,
    ) -> Option<InFlight> {
        self.in_flight.remove(&receipt.id).inspect(|it| self.consumer.send(it.current, request(it.current)))
    }

    /// Waits for messages, and returns all that have arrived and are due. Those that a topic's policy delivers before
    /// their time are released until then. Cancel-safe.
    pub(super) async fn recv_due(&mut self) -> Result<Vec<Delivery>> {
        let mut next = Some(self.recv().await?);
        let mut due = Vec::new();
        let now_ms = self.consumer.0.access.session.core.clock().wall_ms();
        while let Some(event) = next {
            if let Event::Delivery(delivery) = event {
                match delivery.message.deliver_at_ms.unwrap_or(0).saturating_sub(now_ms) {
                    0 => due.push(delivery),
                    early_ms => _ = self.release(delivery.receipt, Duration::from_millis(early_ms)),
                }
            }
            next = self.try_recv();
        }
        Ok(due)
    }

    /// Like [`Self::ack`], but may take effect only with the next [`Self::flush`].
    pub fn queue_ack(&mut self, receipt: Receipt) -> bool {
        self.in_flight.remove(&receipt.id).map(|it| self.unsent_acks.push(it.current)).is_some()
    }

    /// Sends the queued acknowledgements.
    pub fn flush(&mut self) {
        for run in self.unsent_acks.chunk_by(|a, b| a.partition == b.partition) {
            self.consumer.send(run[0], LeaseRequest::AckAll(run.to_vec()));
        }
        self.unsent_acks.clear();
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
        let Some(held) = self.settle(receipt, |receipt| LeaseRequest::Extend(receipt, lease)) else {
            return false;
        };
        self.insert(InFlight { until: self.consumer.0.now() + lease, ..held });
        true
    }
}

async fn poll(consumer: Arc<Consumer>, messages: usize, lease: Duration) -> Result<Vec<Delivery>> {
    let result = if messages == 0 {
        tokio::time::sleep(PING_INTERVAL).await;
        consumer.ping().await.map(|()| Vec::new())
    } else {
        let poll = Poll {
            messages_max: messages as u32,
            bytes_max: POLL_BYTES,
            lease,
            wait: POLL_WAIT,
            filter: None,
        };
        consumer.poll(poll).await
    };
    if result.as_ref().is_err_and(|error| error.is_temporary()) {
        tokio::time::sleep(PING_INTERVAL).await;
        return Ok(Vec::new());
    }
    result
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.flush();
        self.set_ceiling(0);
        for InFlight { current, .. } in self.in_flight.values() {
            self.consumer.send(*current, LeaseRequest::Release(*current, Duration::ZERO));
        }
    }
}
