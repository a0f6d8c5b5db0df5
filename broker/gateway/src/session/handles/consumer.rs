//! Long polls over all partitions of a subscription, and requests by receipt.

use super::channel::Call;
use super::partitions::Handle;
use crate::error::{GatewayError, Result};
use crate::link::{LeaseRequest, Request, Response};
use crate::types::{Delivery, Poll, Receipt};
use futures::future::{select_all, try_join_all};
use std::time::Duration;

/// A partition that was empty this recently is asked only if all others are empty too.
const EMPTY_FOR: Duration = Duration::from_millis(50);
/// The shortest wait, in which an owner that has prefetched nothing can read the first entries.
const WAIT_MIN: Duration = Duration::from_millis(50);
/// A poll ends this long after its wait even if no owner has answered.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// A client's access to a subscription. Any handle of the subscription takes its receipts, and on a durable
/// subscription its leases outlive it.
pub struct Consumer(pub(super) Handle);

impl Consumer {
    /// Waits until the subscription exists on all partitions. It also fails if it was deleted under a standing link.
    pub(super) async fn ping(&self) -> Result<()> {
        let calls: Vec<_> = {
            let mut partitions = self.0.authorized()?;
            (0..partitions.count()).map(|index| partitions.get(index).channel.call(Request::Ping)).collect()
        };
        try_join_all(calls).await.map(drop)
    }

    /// Leases messages of one partition. The result is empty if none arrives in time. Cancel-safe.
    ///
    /// With FIFO it may hold consecutive messages of a key, which the client must process in order.
    pub async fn poll(&self, poll: Poll) -> Result<Vec<Delivery>> {
        let poll = Poll { wait: poll.wait.max(WAIT_MIN), ..poll };
        let found = tokio::time::timeout(poll.wait.saturating_add(ANSWER_TIMEOUT), self.search(poll));
        let deliveries = tokio::select! {
            biased;
            found = found => found.unwrap_or(Ok(Vec::new()))?,
            refusal = self.0.access.session.revoked(|| self.0.access.check()) => return Err(refusal),
        };
        // A message can arrive before the notice of a revocation does.
        self.0.access.check().inspect_err(|_| self.return_unseen(deliveries.iter()))?;
        Ok(deliveries)
    }

    /// Asks the partitions that may have messages in turn, then waits on all. Asking all at once under load would
    /// lease many messages only to return them.
    async fn search(&self, poll: Poll) -> Result<Vec<Delivery>> {
        let count = self.0.authorized()?.count();
        let ask = |index, wait| self.call_at(index, LeaseRequest::Poll(Poll { wait, ..poll.clone() }));
        if count == 1 {
            return ask(0, poll.wait).await.map(Response::into_deliveries);
        }
        let first = self.0.partitions.lock().next_turn();
        let started = self.0.now();
        let mut order: Vec<u32> = (0..count).map(|nth| (first + nth) % count).collect();
        for &index in &order {
            if self.0.partitions.lock().get(index).empty_at.is_some_and(|at| started < at + EMPTY_FOR) {
                continue;
            }
            // A partition that is moving must not hold up the others.
            let answer = tokio::time::timeout(EMPTY_FOR, ask(index, Duration::ZERO)).await;
            match answer.ok().transpose()?.map(Response::into_deliveries) {
                Some(deliveries) if !deliveries.is_empty() => return Ok(deliveries),
                Some(_) => self.0.partitions.lock().get(index).empty_at = Some(started),
                None => {
                    self.0.partitions.lock().get(index).empty_at = Some(self.0.now() + ANSWER_TIMEOUT);
                    break;
                }
            }
        }
        let mut calls: Vec<Call> = order.iter().map(|index| ask(*index, poll.wait)).collect();
        let (answer, winner, _) = select_all(&mut calls).await;
        calls.remove(winner);
        let mut partitions = self.0.partitions.lock();
        let now = self.0.now();
        partitions.get(order.remove(winner)).empty_at = None;
        for (index, call) in order.into_iter().zip(calls) {
            // After a short wait, an answer with messages may still be on its way.
            if !call.is_waiting() || now >= started + EMPTY_FOR {
                let empty_at = &mut partitions.get(index).empty_at;
                *empty_at = (*empty_at).max(Some(now)).filter(|_| call.is_waiting());
            }
        }
        answer.map(Response::into_deliveries)
    }

    fn call_at(&self, partition: u32, request: LeaseRequest) -> Call {
        self.0.partitions.lock().get(partition).channel.call(Request::Lease(request))
    }

    async fn call(&self, receipt: Receipt, request: LeaseRequest) -> Result<Response> {
        if receipt.partition >= self.0.authorized()?.count() {
            return Err(GatewayError::NotLeased);
        }
        self.call_at(receipt.partition, request).await
    }

    /// Queues a request about a message that this handle has received.
    pub(super) fn send(&self, receipt: Receipt, request: LeaseRequest) {
        self.0.partitions.lock().get(receipt.partition).channel.send(request);
    }

    /// Returns messages of one poll that the client has not seen.
    pub fn return_unseen<'a>(&self, deliveries: impl Iterator<Item = &'a Delivery>) {
        let receipts: Vec<_> = deliveries.map(|delivery| delivery.receipt).collect();
        if let Some(&first) = receipts.first() {
            self.send(first, LeaseRequest::Return(receipts));
        }
    }

    /// Acknowledges a message, even if its lease has ended, and waits until that is durable.
    pub async fn ack(&self, receipt: Receipt) -> Result<()> {
        self.call(receipt, LeaseRequest::Ack { receipt, durably: true }).await.map(drop)
    }

    /// Makes a running lease end after `lease` from now.
    pub async fn extend(&self, receipt: Receipt, lease: Duration) -> Result<()> {
        self.call(receipt, LeaseRequest::Extend(receipt, lease)).await.map(drop)
    }

    /// Delivers the message again after `delay`. Until then its key stays blocked, and the receipt can change the
    /// delay or acknowledge the message.
    pub async fn release(&self, receipt: Receipt, delay: Duration) -> Result<()> {
        self.call(receipt, LeaseRequest::Release(receipt, delay)).await.map(drop)
    }

    /// Reads a message again, unless it is acknowledged.
    pub async fn fetch(&self, receipt: Receipt) -> Result<Delivery> {
        self.call(receipt, LeaseRequest::Fetch(receipt))
            .await?
            .into_deliveries()
            .pop()
            .ok_or(GatewayError::NotLeased)
    }
}
