//! Shared: round robin over the highest priority level that has an available consumer.
//!
//! Every entry before the read position is in exactly one state: acknowledged, held by one consumer
//! (`core.pending`), waiting for redelivery (`replay`), waiting for the consumer of its chunked message
//! (`chunks`), or delayed (`core.delayed`). If no consumer can receive an entry, the read position stops at
//! that entry, so the replay set does not grow. `selective` adds the states that consumers with selectors need.

use geminga_common::ids::Position;

use crate::chunks::{Chunks, Route};
use crate::multi_consumer::{MultiConsumer, for_each_missing};
use crate::position_map::PositionMap;
use crate::reader::ReadKind;
use crate::selective::{Candidate, Selective, Share, Shares};
use crate::types::{
    AddError, ConsumerKey, ConsumerSpec, Decision, Delivery, DispatchConfig, DispatcherStats, EntryMeta,
    LogView, Offered, ReadId, Released, WaitReason,
};

pub(crate) struct Shared {
    pub(crate) core: MultiConsumer,
    replay: PositionMap<()>,
    chunks: Chunks,
    selective: Selective,
}

enum Placed {
    Done,
    NoCapacity,
}

impl Shared {
    pub(crate) fn new(config: DispatchConfig, floor: Position) -> Self {
        Self {
            core: MultiConsumer::new(config, floor),
            replay: PositionMap::new(),
            chunks: Chunks::new(),
            selective: Selective::default(),
        }
    }

    pub(crate) fn add_consumer(&mut self, spec: ConsumerSpec) -> Result<(), AddError> {
        self.core.add(spec).map(|slot| self.selective.join(slot))
    }

    pub(crate) fn remove_consumer(&mut self, key: ConsumerKey) {
        let Some(slot) = self.core.consumers.slot_of(key) else { return };
        self.selective.leave(slot);
        for position in self.selective.take(&mut self.core, slot, None) {
            self.replay.insert(position, ());
        }
        for (position, _) in self.core.remove_consumer(slot) {
            self.replay.insert(position, ());
        }
        for position in self.chunks.unbind(slot) {
            self.replay.insert(position, ());
        }
    }

    pub(crate) fn replay_entries(&self) -> u64 {
        self.replay.len() + self.chunks.len()
    }

    /// The first entry that waits for redelivery.
    pub(crate) fn first_replay(&self) -> Option<Position> {
        self.replay.iter().next().map(|(position, _)| position)
    }

    pub(crate) fn decide(&mut self, now_ms: u64, log: &LogView) -> Decision {
        if let Some(reason) = self.core.not_ready_reason(log) {
            return Decision::Wait(reason);
        }
        while let Some((position, _)) = self.core.pop_due(now_ms) {
            if position >= log.floor && !self.is_known(position) {
                self.replay.insert(position, ());
            }
        }
        let forward = self.core.reader.position() < log.end;
        let has_unread = self.selective.has_unread(self.core.reader.position(), log);
        if !forward && !has_unread && self.replay.is_empty() && self.chunks.len() == 0 {
            return Decision::Wait(self.core.idle_reason());
        }
        if let Some(reason) = self.core.no_capacity_reason() {
            return Decision::Wait(reason);
        }
        let permits = self.core.consumers.total_permits();
        let positions = self.ready(self.core.reader.entries_for(permits) as usize);
        if !positions.is_empty() {
            return self.core.reader.replay(positions);
        }
        let look_ahead = u64::from(self.core.config.look_ahead_total);
        let obstacle = if !forward && self.chunks.len() == 0 {
            Some(self.core.consumers.unavailable_reason())
        } else if !forward || (look_ahead > 0 && self.chunks.len() >= look_ahead) {
            Some(WaitReason::KeysBlocked)
        } else {
            self.core.delayed_full()
        };
        let catch_up = self.selective.catch_up(&mut self.core, log.end, obstacle.is_none());
        catch_up
            .or(obstacle.map(Decision::Wait))
            .unwrap_or_else(|| self.core.reader.forward(permits, u32::MAX))
    }

    /// The first `max` waiting entries that can be read again and sent now, in ascending order.
    fn ready(&self, max: usize) -> Vec<Position> {
        let mut positions: Vec<_> = self.replay.iter().map(|(position, ())| position).take(max).collect();
        let bound = self.chunks.ready(&self.core.consumers, max);
        if !bound.is_empty() {
            positions.extend(bound);
            positions.sort_unstable();
            positions.truncate(max);
        }
        positions
    }

    pub(crate) fn offer(
        &mut self,
        read: ReadId,
        entries: &[EntryMeta],
        shares: Option<Shares<'_>>,
        next: Position,
        now_ms: u64,
        out: &mut Vec<Delivery>,
    ) -> Offered {
        self.core.consumers.end_turn();
        match self.core.reader.finish(read) {
            None => return Offered::Stale,
            Some(ReadKind::Replay(asked)) => self.offer_replay(&asked, entries, shares, next, now_ms, out),
            Some(ReadKind::CatchUp(from)) => {
                let next = next.min(self.core.reader.position());
                let earlier = &entries[..entries.partition_point(|entry| entry.position < next)];
                self.selective.covered(from, next);
                self.offer_forward(earlier, shares.or(Some(&|_, _| Share::Whole)), next, now_ms, out);
            }
            Some(ReadKind::Forward) => {
                let reached = self.offer_forward(entries, shares, next, now_ms, out);
                self.core.reader.advance(reached);
            }
        }
        Offered::Taken
    }

    fn offer_replay(
        &mut self,
        asked: &[Position],
        entries: &[EntryMeta],
        shares: Option<Shares<'_>>,
        next: Position,
        now_ms: u64,
        out: &mut Vec<Delivery>,
    ) {
        for_each_missing(asked, entries, next, |position| {
            self.replay.remove(position);
            self.chunks.remove(position);
            self.core.redelivery_counts.remove(position);
        });
        for (index, entry) in entries.iter().enumerate() {
            // Skip entries that were acknowledged during the read.
            if !self.replay.contains(entry.position) && !self.chunks.is_bound(entry.position) {
                continue;
            }
            if self.core.delay(entry, now_ms) {
                self.replay.remove(entry.position);
                self.chunks.remove(entry.position);
            } else if matches!(self.place(Candidate { index, entry, shares }, false, out), Placed::NoCapacity)
            {
                break;
            }
        }
    }

    /// Delivers newly read entries, or makes them wait. Returns the position at which the next read starts.
    fn offer_forward(
        &mut self,
        entries: &[EntryMeta],
        shares: Option<Shares<'_>>,
        next: Position,
        now_ms: u64,
        out: &mut Vec<Delivery>,
    ) -> Position {
        let rewound = !self.replay.is_empty() || self.chunks.len() > 0 || !self.core.pending.is_empty();
        for (index, entry) in entries.iter().enumerate() {
            if rewound && self.is_known(entry.position) {
                continue;
            }
            if self.core.delay(entry, now_ms) {
                continue;
            }
            if matches!(self.place(Candidate { index, entry, shares }, true, out), Placed::NoCapacity) {
                return entry.position;
            }
        }
        next
    }

    /// Whether the entry is already delivered or already waits to be sent. A read can return such entries
    /// after a rewind.
    fn is_known(&self, position: Position) -> bool {
        self.core.pending.contains(position)
            || self.replay.contains(position)
            || self.chunks.is_bound(position)
    }

    /// With selectors, an entry that no consumer can take is passed over, so the result is always `Done`.
    fn place(&mut self, candidate: Candidate<'_>, forward: bool, out: &mut Vec<Delivery>) -> Placed {
        let Candidate { index, entry, shares } = candidate;
        let is_selective = shares.is_some() || !self.selective.is_idle();
        if self.core.is_blocked() && !is_selective {
            return Placed::NoCapacity;
        }
        let mut route = Route::Free;
        if let Some(chunk) = &entry.chunk {
            let consumer = self.chunks.consumer_of(chunk);
            if forward && consumer.is_some_and(|slot| self.selective.is_behind(slot, entry.position)) {
                // That consumer may still lack earlier chunks, and will read this one after them.
                self.selective.record_passed(entry.position);
                return Placed::Done;
            }
            if forward && chunk.chunk_id > 0 && consumer.is_none() && !self.replay.is_empty() {
                // Earlier chunks of this message may wait for redelivery. Make this chunk wait with them, so
                // that all are delivered in order.
                self.replay.insert(entry.position, ());
                return Placed::Done;
            }
            route = self.chunks.route(chunk, forward, &self.core.consumers);
            if matches!(route, Route::Hold) {
                self.replay.remove(entry.position);
                self.chunks.hold(entry.position, chunk);
                return Placed::Done;
            }
        }
        let slot = match route {
            Route::To(slot) => Some(slot),
            _ if is_selective => self.selective.place(&mut self.core, candidate, out),
            _ => self.core.consumers.pick(|_, _| true),
        };
        if slot.is_none() && !is_selective {
            return Placed::NoCapacity;
        }
        if !forward {
            self.replay.remove(entry.position);
            self.chunks.remove(entry.position);
        }
        let Some(slot) = slot else { return Placed::Done };
        if let Some(chunk) = &entry.chunk {
            self.chunks.delivered(chunk, slot);
        }
        self.core.deliver(slot, index, entry, out);
        Placed::Done
    }

    pub(crate) fn held(&self, key: ConsumerKey, position: Position) -> Share {
        match self.core.consumers.slot_of(key) {
            Some(slot) if self.core.pending.get(position).is_some_and(|held| held.slot == slot) => {
                Share::Whole
            }
            Some(slot) => self.selective.held(slot, position),
            None => Share::Nothing,
        }
    }

    pub(crate) fn acked_members(&mut self, position: Position, remaining: &[u64]) {
        if self.selective.acked(&mut self.core, position, remaining) {
            self.replay.insert(position, ());
        }
    }

    pub(crate) fn acked(&mut self, position: Position) -> Option<Released> {
        self.selective.acked(&mut self.core, position, &[]);
        self.replay.remove(position);
        self.chunks.remove(position);
        let held = self.core.take_acked(position)?;
        Some(self.core.release(held.slot, held.messages))
    }

    pub(crate) fn acked_below(&mut self, floor: Position) -> Vec<Released> {
        self.replay.drain_below(floor, |_, ()| {});
        self.chunks.drop_below(floor);
        self.selective.acked_below(&mut self.core, floor);
        self.core.acked_below(floor, |_| {})
    }

    pub(crate) fn redeliver(&mut self, key: ConsumerKey, positions: Option<&[Position]>) {
        let Some(slot) = self.core.consumers.slot_of(key) else { return };
        for position in self.selective.take(&mut self.core, slot, positions) {
            self.core.count_redelivery(position);
            self.replay.insert(position, ());
        }
        for (position, _) in self.core.take_redelivered(key, positions) {
            self.replay.insert(position, ());
        }
    }

    pub(crate) fn reset(&mut self, to: Position) {
        self.selective.reset(&mut self.core);
        self.core.reset(to);
        self.replay.clear();
        self.chunks.clear();
    }

    pub(crate) fn stats(&self) -> DispatcherStats {
        self.core.stats(self.replay_entries())
    }
}
