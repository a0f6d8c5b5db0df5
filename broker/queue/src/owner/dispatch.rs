//! Takes messages from the head of a queue, for consumers or for dead-lettering, and settles them.

use super::backlog::{Backlog, Item};
use super::consumers::Consumers;
use crate::link::{Delivered, Notice};
use crate::protocol::{DeathReason, Protocol};
use crate::types::{Outcome, Overflow, QueueError, QueueSpec, Stats};
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_broker_core::Core;
use geminga_broker_core::session::QueueRate;
use geminga_common::clock::Mono;
use roaring::RoaringTreemap;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The most messages that one [`Dispatch::advance`] takes, so that requests are not delayed for long.
const STEPS_MAX: usize = 8192;
/// The bytes of refused messages that wait for dead-lettering. More are dropped, and their publishers know.
const REFUSED_BYTES_MAX: usize = 8 << 20;
const DEAD_LETTER_RETRY_INTERVAL: Duration = Duration::from_secs(1);

async fn dead_letter(protocol: &dyn Protocol, spec: &QueueSpec, messages: Vec<(Bytes, DeathReason)>) {
    while !protocol.dead_letter(spec, messages.clone()).await {
        tokio::time::sleep(DEAD_LETTER_RETRY_INTERVAL).await;
    }
}

/// The earlier deliveries of the messages in a queue.
#[derive(Default)]
pub(super) struct History {
    /// The ownership of the topic in which this was recorded.
    epoch: u64,
    /// Messages below this index may have been delivered before the queue was started.
    loaded_end: u64,
    requeued: RoaringTreemap,
    /// Only kept with a delivery limit.
    counts: BTreeMap<u64, u32>,
}

pub(super) struct Dispatch<'a> {
    pub(super) core: &'a Arc<Core>,
    pub(super) backlog: Backlog<'a>,
    pub(super) consumers: Consumers,
    /// By link and index.
    unacked: BTreeMap<(u64, u64), Item>,
    pub(super) history: History,
    rate: QueueRate,
    /// The messages and bytes that were delivered since the last report.
    unreported: [u64; 2],
    pub(super) paused_until: Mono,
    refused: (Vec<Bytes>, usize),
    /// The messages that `dead_lettering` is storing.
    dying: Vec<(Item, DeathReason)>,
    pub(super) dead_lettering: Option<BoxFuture<'a, ()>>,
}

impl<'a> Dispatch<'a> {
    pub(super) fn new(core: &'a Arc<Core>, backlog: Backlog<'a>, earlier: Option<History>) -> Self {
        let (epoch, loaded_end) =
            backlog.store.as_ref().map_or((0, 0), |it| (it.reader.owner_epoch(), it.end));
        let earlier =
            earlier.filter(|it| it.epoch == epoch && backlog.store.as_ref().is_some_and(|it| !it.is_new));
        let spec = backlog.spec;
        Self {
            core,
            consumers: Consumers::new(spec.settings.single_active),
            unacked: BTreeMap::new(),
            history: earlier.unwrap_or_else(|| History { epoch, loaded_end, ..History::default() }),
            rate: QueueRate::dispatch(core, &spec.topic, spec.subscription.clone()),
            unreported: [0; 2],
            paused_until: Mono::ZERO,
            refused: (Vec::new(), 0),
            dying: Vec::new(),
            dead_lettering: None,
            backlog,
        }
    }

    pub(super) fn stats(&self) -> Stats {
        Stats {
            ready: self.backlog.len(),
            unacked: self.unacked.len() as u64,
            consumers: self.consumers.len() as u64,
        }
    }

    /// Delivers, expires and drops what it can. Returns after how long it must be called again.
    pub(super) async fn advance(&mut self) -> Result<Duration, QueueError> {
        let wait = self.take_from_head().await?;
        if self.dead_lettering.is_none() {
            self.backlog.take_dying(&mut self.dying).await?;
            let refused =
                std::mem::take(&mut self.refused).0.into_iter().map(|it| (it, DeathReason::Overflow));
            let dying = self.dying.iter_mut().map(|(item, reason)| (item.take_payload(), *reason));
            let messages = Some(dying.chain(refused).collect::<Vec<_>>()).filter(|it| !it.is_empty());
            self.dead_lettering =
                messages.map(|it| dead_letter(self.backlog.protocol, self.backlog.spec, it).boxed());
        }
        Ok(wait)
    }

    async fn take_from_head(&mut self) -> Result<Duration, QueueError> {
        let (now, now_ms) = (self.core.clock().mono(), self.core.clock().wall_ms());
        for _ in 0..STEPS_MAX {
            let Some(&Item { index, attributes, .. }) = self.backlog.head().await? else {
                return Ok(Duration::MAX);
            };
            let can_deliver = self.consumers.has_credit() && now >= self.paused_until;
            // A time to live of 0 allows delivery to a consumer that is already waiting.
            let left_ms = match attributes.ttl_ms {
                Some(0) => u64::from(can_deliver && !self.is_redelivered(index)),
                ttl_ms => {
                    attributes.arrival_ms.saturating_add(ttl_ms.unwrap_or(u64::MAX)).saturating_sub(now_ms)
                }
            };
            if left_ms == 0 {
                self.backlog.pop().into_iter().for_each(|item| self.kill(item, DeathReason::Expired));
            } else if can_deliver {
                self.deliver(now);
            } else if self.backlog.spec.settings.overflow == Overflow::DropHead
                && self.backlog.exceeds_limit((0, 0))
            {
                self.backlog.pop().into_iter().for_each(|item| self.kill(item, DeathReason::Overflow));
            } else {
                return Ok(Duration::from_millis(left_ms)
                    .min(self.paused_until.checked_sub(now).unwrap_or(Duration::MAX)));
            }
        }
        Ok(Duration::ZERO)
    }

    /// Passes the number of consumers and the new deliveries to the topic's stats.
    pub(super) fn report(&mut self, now: Mono) {
        if let Some(store) = &mut self.backlog.store {
            store.reporter.set_consumers(self.consumers.len());
            store.reporter.delivered(std::mem::take(&mut self.unreported), now);
        }
    }

    fn is_redelivered(&self, index: u64) -> bool {
        index < self.history.loaded_end || self.history.requeued.contains(index)
    }

    fn pop(&mut self, now: Mono) -> Option<(Item, Delivered, Bytes)> {
        let mut item = self.backlog.pop()?;
        let (index, payload) = (item.index, item.take_payload());
        self.paused_until = self.rate.charge(payload.len(), now);
        self.unreported = [self.unreported[0] + 1, self.unreported[1] + payload.len() as u64];
        let count = self.history.counts.get(&index).copied().unwrap_or(0);
        Some((item, Delivered { index, redelivered: self.is_redelivered(index), count }, payload))
    }

    /// The head must be loaded, and a consumer must have credit.
    fn deliver(&mut self, now: Mono) {
        if let Some((item, delivered, payload)) = self.pop(now)
            && let Some(((link, consumer), notices)) = self.consumers.serve(payload.len())
        {
            notices(Notice::Deliver(consumer, delivered), payload);
            self.unacked.insert((link, item.index), item);
        }
    }

    pub(super) async fn get(&mut self, link: u64) -> Result<Option<(Delivered, Bytes)>, QueueError> {
        while self.take_from_head().await?.is_zero() {}
        let Some((item, delivered, payload)) = self.pop(self.core.clock().mono()) else { return Ok(None) };
        self.unacked.insert((link, item.index), item);
        Ok(Some((delivered, payload)))
    }

    pub(super) fn settle(&mut self, link: u64, index: u64, outcome: Outcome) {
        let Some(item) = self.unacked.remove(&(link, index)) else { return };
        match outcome {
            Outcome::Ack => self.finish(&item),
            Outcome::Reject => self.kill(item, DeathReason::Rejected),
            Outcome::Unsent => self.backlog.insert(item, None),
            Outcome::Requeue => {
                if let Some(limit) = self.backlog.spec.settings.delivery_limit
                    && *self
                        .history
                        .counts
                        .entry(index)
                        .and_modify(|it| *it = it.saturating_add(1))
                        .or_insert(1)
                        > limit
                {
                    return self.kill(item, DeathReason::DeliveryLimit);
                }
                self.history.requeued.insert(index);
                self.backlog.insert(item, None);
            }
        }
    }

    pub(super) fn requeue_all(&mut self, link: u64) {
        while let Some((&(_, index), _)) = self.unacked.range((link, 0)..=(link, u64::MAX)).next() {
            self.settle(link, index, Outcome::Requeue);
        }
    }

    fn finish(&mut self, item: &Item) {
        self.history.requeued.remove(item.index);
        self.history.counts.remove(&item.index);
        self.backlog.ack(item);
    }

    fn kill(&mut self, item: Item, reason: DeathReason) {
        if self.backlog.spec.settings.dead_letters {
            self.backlog.insert(item, Some(reason))
        } else {
            self.finish(&item)
        }
    }

    /// Dead-letters a message that was not admitted.
    pub(super) fn refuse(&mut self, payload: Bytes) {
        if self.backlog.spec.settings.dead_letters && self.refused.1 < REFUSED_BYTES_MAX {
            self.refused.1 += payload.len();
            self.refused.0.push(payload);
        }
    }

    /// Call this when `dead_lettering` has succeeded.
    pub(super) fn dead_lettered(&mut self) {
        self.dead_lettering = None;
        std::mem::take(&mut self.dying).iter().for_each(|(item, _)| self.finish(item));
    }

    pub(super) async fn purge(&mut self) -> Result<(), QueueError> {
        self.backlog.purge(!self.unacked.is_empty() || !self.dying.is_empty()).await?;
        self.history.requeued &= self.unacked.keys().map(|(_, index)| *index).collect::<RoaringTreemap>();
        self.history.counts.retain(|index, _| self.history.requeued.contains(*index));
        Ok(())
    }
}
