//! Assembles the messages for a poll, and passes acknowledgements to the topic in batches.

use super::feed::Feed;
use super::input::Input;
use super::window::{Lease, Room, Window};
use crate::error::{LeaseError, Result};
use crate::link::{Outlet, Response};
use crate::types::{Delivery, MessageId, Poll, Receipt, SubscriptionStats};
use bytes::Bytes;
use futures::StreamExt as _;
use geminga_broker_core::filter::Filter;
use geminga_broker_core::topic::AckedId;
use geminga_broker_core::{Reply, TopicError};
use geminga_common::clock::Mono;
use geminga_common::ids::{EntryId, LedgerId, Position};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The most acknowledgements that are remembered for messages outside the window.
const EARLY_ACKS_MAX: usize = 100_000;
/// The most entries that are read again at a time.
const READS_MAX: usize = 8;

#[derive(Default)]
struct Acks {
    ids: Vec<AckedId>,
    calls: Vec<(Arc<Outlet>, u64)>,
    durably: bool,
}

pub(super) struct Backlog {
    pub(super) feed: Feed,
    pub(super) window: Window,
    acks: Acks,
    /// After a move, clients acknowledge messages that the dispatcher is already delivering again.
    early_acks: BTreeSet<MessageId>,
    floor: Position,
    /// The position after the last decoded entry.
    decoded_to: Position,
    /// The latest poll's filter, with its text.
    filter: Option<(String, Filter)>,
}

impl Backlog {
    pub(super) fn new(feed: Feed, is_fifo: bool) -> Self {
        let (window, floor) = (Window::new(is_fifo), Position::new(LedgerId(0), EntryId(0)));
        Self {
            feed,
            window,
            acks: Acks::default(),
            early_acks: BTreeSet::new(),
            floor,
            decoded_to: floor,
            filter: None,
        }
    }

    /// Whether a poll may find a message.
    pub(super) fn has_candidates(&self) -> bool {
        self.window.ready() > 0 || (!self.feed.entries.is_empty() && self.window.has_room())
    }

    /// Drops the messages below the subscription's floor, which have expired or were skipped.
    pub(super) fn set_floor(&mut self, floor: Position) {
        self.floor = floor;
        self.early_acks = self.early_acks.split_off(&(floor, 0));
        while let Some(id) = self.window.first().filter(|id| id.0 < floor) {
            self.window.remove(id);
        }
    }

    /// The first unacknowledged position, apart from entries whose delivery time has not come.
    pub(super) fn resume_position(&self) -> Position {
        self.window.first().map_or(self.decoded_to, |id| id.0).max(self.floor)
    }

    /// Leases messages for a poll. The result is empty only if none can be delivered now.
    pub(super) async fn take(&mut self, link: u64, poll: &Poll, until: Mono) -> Result<Vec<Delivery>> {
        if self.filter.as_ref().map(|(text, _)| text) != poll.filter.as_ref() {
            let parsed =
                poll.filter.as_deref().map(Filter::parse).transpose().map_err(TopicError::InvalidFilter)?;
            self.filter = poll.filter.clone().zip(parsed);
        }
        let mut room =
            Room { messages: poll.messages_max.max(1) as usize, bytes: poll.bytes_max, is_first: true };
        let mut deliveries = Vec::new();
        while room.messages > 0 {
            let decoded = self.decode(room.messages).await;
            let mut leases = self.window.lease(link, room, until);
            if leases.is_empty() {
                return if deliveries.is_empty() { decoded.map(|()| deliveries) } else { Ok(deliveries) };
            }
            if leases.iter().any(|lease| lease.content.is_none()) {
                Box::pin(self.read_again(&mut leases)).await?;
            }
            for Lease { id, attempt, content } in leases {
                match content {
                    None => _ = self.window.remove(id),
                    Some(it)
                        if self.filter.as_ref().is_some_and(|(_, filter)| !filter.matches(&it.message)) =>
                    {
                        self.ack(it.receipt);
                    }
                    Some(it) => {
                        room.take(it.message.size());
                        deliveries.push(Delivery { receipt: Receipt { attempt, ..it.receipt }, ..*it });
                    }
                }
            }
            tokio::task::consume_budget().await;
        }
        Ok(deliveries)
    }

    /// Decodes entries until `wanted` messages are ready. It stops at an unreadable entry until that is acknowledged.
    async fn decode(&mut self, wanted: usize) -> Result<()> {
        while self.window.ready() < wanted
            && self.window.has_room()
            && let Some(entry) = self.feed.entries.front()
        {
            let (position, reader) = (entry.position, &self.feed.reader);
            let messages = match reader.decode(entry).await {
                Ok(messages) => messages,
                Err(error) if Box::pin(reader.consumer.read(position)).await?.is_some() => return Err(error),
                Err(_) => Vec::new(),
            };
            self.feed.pop();
            self.decoded_to = self.decoded_to.max(Position::new(position.ledger, position.entry.next()));
            for message in messages {
                if position >= self.floor && !self.early_acks.remove(&message.receipt.id) {
                    self.window.insert(message);
                }
            }
        }
        Ok(())
    }

    /// Fills in the content of redelivered messages, unless they were acknowledged in another way.
    async fn read_again(&mut self, leases: &mut [Lease]) -> Result<()> {
        let mut missing = BTreeMap::new();
        for lease in leases.iter_mut().filter(|lease| lease.content.is_none()) {
            missing.insert(lease.id, &mut lease.content);
        }
        let (positions, reader): (BTreeSet<_>, _) =
            (missing.keys().map(|id| id.0).collect(), &self.feed.reader);
        let mut reads =
            futures::stream::iter(positions).map(|at| reader.read(at)).buffer_unordered(READS_MAX);
        while let Some(messages) = reads.next().await {
            for mut it in messages? {
                let Some(content) = missing.remove(&it.receipt.id) else { continue };
                if it.receipt.batch_size > 1 {
                    // A slice would keep the rest of the batch allocated.
                    it.message.payload = Bytes::copy_from_slice(&it.message.payload);
                }
                *content = Some(Box::new(it));
            }
        }
        Ok(())
    }

    /// Reads an unacknowledged message.
    pub(super) async fn fetch(&mut self, receipt: Receipt) -> Result<Delivery> {
        self.flush();
        let found =
            self.feed.reader.read(receipt.id.0).await?.into_iter().find(|it| it.receipt.id == receipt.id);
        found.map(|found| Delivery { receipt, ..found }).ok_or(LeaseError::NotLeased)
    }

    fn ack(&mut self, Receipt { id: id @ (position, nth), batch_size, .. }: Receipt) {
        if !self.window.remove(id) && self.early_acks.len() < EARLY_ACKS_MAX {
            self.early_acks.insert(id);
        }
        let ids = &mut self.acks.ids;
        if ids.last().is_none_or(|last| (last.position, last.batch_size) != (position, batch_size)) {
            let words = if batch_size > 1 { batch_size.div_ceil(64) } else { 0 };
            ids.push(AckedId { position, batch_size, ack_set: vec![u64::MAX; words as usize] });
        }
        if let Some(bits) = ids.last_mut().and_then(|last| last.ack_set.get_mut(nth as usize / 64)) {
            *bits &= !(1 << (nth % 64));
        }
    }

    /// Acknowledges a message. `call` is answered after the next [`Self::flush`].
    pub(super) fn ack_for(&mut self, call: (Arc<Outlet>, u64), receipt: Receipt, durably: bool) {
        self.ack(receipt);
        self.acks.calls.push(call);
        self.acks.durably |= durably;
    }

    /// Passes the new acknowledgements and failed attempts to the topic.
    pub(super) fn flush(&mut self) {
        let consumer = &self.feed.reader.consumer;
        if !self.window.failures.is_empty() {
            consumer.record_failures(std::mem::take(&mut self.window.failures).into_iter().collect());
        }
        if !self.acks.ids.is_empty() {
            let (Acks { ids, calls, durably }, inputs) = (std::mem::take(&mut self.acks), self.feed.inputs());
            let reply = Reply::new(move |result| match result {
                Ok(()) => calls.iter().for_each(|(outlet, id)| outlet.answer(*id, Ok(Response::Done))),
                Err(_) => inputs.put(Input::Closed),
            });
            consumer.ack(ids, durably, reply);
        }
    }

    /// The counts of the messages in the feed and the window, and the number of their entries.
    pub(super) fn stats(&self) -> (SubscriptionStats, u64) {
        let (mut stats, mut entries) = self.window.stats();
        for entry in self.feed.entries.iter().filter(|entry| entry.position >= self.floor) {
            stats.depth += u64::from(entry.unacked());
            entries += 1;
        }
        (stats, entries)
    }
}
