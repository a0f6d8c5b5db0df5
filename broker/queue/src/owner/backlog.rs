//! The messages that wait for a consumer or for dead-lettering.
//!
//! A durable queue scans its topic only as far as it must: to the first ready message, or to the end if it has
//! priorities or a byte limit, or seems to exceed its length limit. Of a scanned message it keeps one bit,
//! and the payload only while the cache has room.

use super::memory::Memory;
use super::store::{Location, Store};
use crate::protocol::{Attributes, DeathReason, Protocol};
use crate::types::{QueueError, QueueSpec};
use bytes::Bytes;
use geminga_common::budget::Permit;
use roaring::RoaringTreemap;
use std::collections::BTreeMap;

/// The cached bytes of a durable queue, beyond one read.
const CACHE_BYTES_MAX: usize = 2 << 20;
/// The bytes of one queue in memory.
const MEMORY_BYTES_MAX: usize = 64 << 20;
/// Counted for each message in memory in addition to its payload.
const OVERHEAD: usize = 256;
/// How many indexes are read beyond a message that was not cached.
const READ_AHEAD: u64 = 1024;
const DEAD_LETTERS_BYTES_MAX: usize = 1 << 20;

pub(super) struct Item {
    pub(super) index: u64,
    pub(super) attributes: Attributes,
    /// Empty while a durable message is with a consumer.
    payload: Bytes,
    location: Option<Location>,
    _memory: Option<(Permit, Permit)>,
}

impl Item {
    /// Returns the payload. A durable message is read again if it is needed again.
    pub(super) fn take_payload(&mut self) -> Bytes {
        if self.location.is_some() { std::mem::take(&mut self.payload) } else { self.payload.clone() }
    }
}

/// The messages of a lane leave it in the order of their indexes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    Dying(DeathReason),
    /// By priority.
    Ready(u8),
}

pub(super) struct Backlog<'a> {
    pub(super) spec: &'a QueueSpec,
    pub(super) protocol: &'a dyn Protocol,
    pub(super) store: Option<Store>,
    /// Has no empty lanes.
    lanes: BTreeMap<Lane, RoaringTreemap>,
    /// The number and the size of the scanned ready messages.
    ready: (u64, u64),
    cache: BTreeMap<u64, Item>,
    cached_bytes: usize,
    memory: Memory,
    next_index: u64,
}

impl<'a> Backlog<'a> {
    pub(super) fn new(
        spec: &'a QueueSpec,
        protocol: &'a dyn Protocol,
        store: Option<Store>,
        memory: Memory,
    ) -> Self {
        let (lanes, cache) = Default::default();
        Self { spec, protocol, store, lanes, ready: (0, 0), cache, cached_bytes: 0, memory, next_index: 0 }
    }

    pub(super) fn len(&self) -> u64 {
        self.ready.0 + self.store.as_ref().map_or(0, Store::unscanned)
    }

    /// Whether the ready messages would exceed a limit with this many more messages and bytes.
    pub(super) fn exceeds_limit(&self, (messages, bytes): (u64, u64)) -> bool {
        let settings = &self.spec.settings;
        settings.max_length.is_some_and(|max| self.len() + messages > max)
            || settings.max_bytes.is_some_and(|max| self.ready.1 + bytes > max)
    }

    fn item(&self, index: u64, location: Option<Location>, payload: Bytes) -> Item {
        let mut attributes = self.protocol.attributes(&payload);
        attributes.priority = attributes.priority.min(self.spec.settings.max_priority);
        attributes.ttl_ms = attributes.ttl_ms.into_iter().chain(self.spec.settings.message_ttl_ms).min();
        Item { index, attributes, payload, location, _memory: None }
    }

    /// Adds a message to a queue in memory.
    pub(super) fn push(&mut self, payload: Bytes) -> Result<(), QueueError> {
        let memory = self.memory.try_take((payload.len() + OVERHEAD) as u64);
        if memory.is_none() || self.cached_bytes >= MEMORY_BYTES_MAX {
            return Err(QueueError::Refused("the memory for non-durable queues is full".to_owned()));
        }
        self.next_index += 1;
        self.insert(Item { _memory: memory, ..self.item(self.next_index, None, payload) }, None);
        Ok(())
    }

    /// Puts a message at its place among the ready ones, or among those that die for a reason.
    pub(super) fn insert(&mut self, item: Item, death: Option<DeathReason>) {
        let lane = death.map_or(Lane::Ready(item.attributes.priority), Lane::Dying);
        if self.lanes.entry(lane).or_default().insert(item.index) && death.is_none() {
            self.ready = (self.ready.0 + 1, self.ready.1 + u64::from(item.attributes.size));
        }
        if self.store.is_none() || (self.cached_bytes < CACHE_BYTES_MAX && !item.payload.is_empty()) {
            self.cache(item);
        }
    }

    fn cache(&mut self, item: Item) {
        self.cache.entry(item.index).or_insert_with(|| {
            self.cached_bytes += item.payload.len() + OVERHEAD;
            item
        });
    }

    /// Frees the payloads that can be read again, except for a copy of the one at the head.
    pub(super) fn shrink(&mut self) {
        if self.store.is_some() && self.cache.len() > 1 {
            let head = self.first_ready().and_then(|(_, index)| self.cache.remove(&index));
            (self.cache, self.cached_bytes) = Default::default();
            head.into_iter()
                .for_each(|it| self.cache(Item { payload: Bytes::copy_from_slice(&it.payload), ..it }));
        }
    }

    /// Returns `None` if the message was not loaded.
    fn remove(&mut self, lane: Lane, index: u64) -> Option<Item> {
        if self.lanes.get_mut(&lane).is_some_and(|indexes| indexes.remove(index) && indexes.is_empty()) {
            self.lanes.remove(&lane);
        }
        let item =
            self.cache.remove(&index).inspect(|item| self.cached_bytes -= item.payload.len() + OVERHEAD);
        if let Lane::Ready(_) = lane {
            let size = item.as_ref().map_or(self.ready.1 / self.ready.0, |item| item.attributes.size.into());
            self.ready =
                (self.ready.0 - 1, if self.ready.0 == 1 { 0 } else { self.ready.1.saturating_sub(size) });
        }
        item
    }

    fn first_ready(&self) -> Option<(Lane, u64)> {
        let (lane, indexes) =
            self.lanes.last_key_value().filter(|(lane, _)| matches!(lane, Lane::Ready(_)))?;
        Some((*lane, indexes.min()?))
    }

    /// Loads the first ready message.
    pub(super) async fn head(&mut self) -> Result<Option<&Item>, QueueError> {
        // Unscanned messages may be aborted, and must not push others out of a full queue.
        let scans_all = self.spec.settings.max_priority > 0
            || self.spec.settings.max_bytes.is_some()
            || self.exceeds_limit((0, 0));
        loop {
            while let Some(store) = &mut self.store
                && store.unscanned() > 0
                && (self.ready.0 == 0 || scans_all || store.is_inexact())
            {
                for (index, location, payload) in store.scan(self.protocol).await?.messages {
                    self.insert(self.item(index, Some(location), payload), None);
                }
            }
            let Some((lane, index)) = self.first_ready() else { return Ok(None) };
            if self.load(lane, index).await? {
                return Ok(self.cache.get(&index));
            }
        }
    }

    /// Removes the message that [`Self::head`] has just returned.
    pub(super) fn pop(&mut self) -> Option<Item> {
        self.first_ready().and_then(|(lane, index)| self.remove(lane, index))
    }

    /// Caches the first message of a lane. Returns `false` if it is gone, because a policy or an administrator has
    /// acknowledged it.
    async fn load(&mut self, lane: Lane, index: u64) -> Result<bool, QueueError> {
        let Some(store) = &self.store else { return Ok(true) };
        if let Some(item) = self.cache.get(&index) {
            let is_acked = item.location.is_some_and(|it| it.position < store.status.floor);
            return Ok(!is_acked || self.remove(lane, index).is_none());
        }
        let mut next = Some((index, store.position_before(index)));
        if self.cached_bytes >= CACHE_BYTES_MAX {
            self.shrink();
        }
        // A read ends at the next acknowledged entry. Without reading ahead, each message would repeat the same reads.
        let last =
            self.lanes.get(&lane).and_then(RoaringTreemap::max).unwrap_or(index).min(index + READ_AHEAD);
        while let Some(((at, from), store)) = next.zip(self.store.as_mut())
            && (at <= index || (at <= last && self.cached_bytes < CACHE_BYTES_MAX))
        {
            let chunk = store.read(from, self.protocol).await?;
            for (index, location, payload) in chunk.messages {
                if self.lanes.get(&lane).is_some_and(|indexes| indexes.contains(index)) {
                    // A slice could keep much more than the message allocated.
                    self.cache(self.item(index, Some(location), Bytes::copy_from_slice(&payload)));
                }
            }
            next = chunk.next;
        }
        while let Some(first) = self.lanes.get(&lane).and_then(RoaringTreemap::min)
            && next.is_none_or(|(end, _)| first < end)
            && !self.cache.contains_key(&first)
        {
            self.remove(lane, first);
        }
        Ok(self.cache.contains_key(&index))
    }

    /// Removes some of the messages that wait for dead-lettering.
    pub(super) async fn take_dying(
        &mut self,
        taken: &mut Vec<(Item, DeathReason)>,
    ) -> Result<(), QueueError> {
        let mut bytes = 0;
        while bytes < DEAD_LETTERS_BYTES_MAX
            && let Some((&lane @ Lane::Dying(reason), indexes)) = self.lanes.first_key_value()
            && let Some(index) = indexes.min()
        {
            if self.load(lane, index).await?
                && let Some(item) = self.remove(lane, index)
            {
                bytes += item.payload.len() + OVERHEAD;
                taken.push((item, reason));
            }
        }
        Ok(())
    }

    pub(super) fn ack(&mut self, item: &Item) {
        if let Some((store, location)) = self.store.as_mut().zip(item.location) {
            store.ack(location);
        }
    }

    /// Removes the ready messages durably. They are read one by one only if other messages must stay.
    pub(super) async fn purge(&mut self, has_unsettled: bool) -> Result<(), QueueError> {
        let must_keep = has_unsettled || matches!(self.lanes.keys().next(), Some(Lane::Dying(_)));
        if let Some(store) = self.store.as_mut().filter(|_| !must_keep) {
            store.skip_all().await?;
            (self.lanes, self.ready, self.cache, self.cached_bytes) = Default::default();
            return Ok(());
        }
        while self.head().await?.is_some() {
            self.pop().inspect(|item| self.ack(item));
        }
        let Some(store) = &mut self.store else { return Ok(()) };
        store.sync().await
    }
}
