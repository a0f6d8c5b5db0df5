//! Key_Shared: every key goes to one consumer, in order.
//!
//! Every entry before the read position is in exactly one state: acknowledged, held by one consumer
//! (`core.pending`), waiting (`replay`), or delayed (`core.delayed`). A waiting entry is also in one of two
//! indexes. It is in `ready[owner]` if its owner may receive it as soon as it has permits. It is in `parked`
//! if its hash is draining or has no owner. Choosing entries to send therefore never scans blocked keys.
//!
//! Two rules keep each key in order. An entry from a forward read waits if its hash already has waiting
//! entries. No entry is sent while another consumer has unacknowledged entries with the same hash.
//! `allow_out_of_order` disables both rules.

use std::collections::{BTreeMap, HashMap};

use geminga_common::ids::Position;

use crate::consumers::Slot;
use crate::hash_states::HashStates;
use crate::multi_consumer::{MultiConsumer, PendingAck, for_each_missing};
use crate::position_map::PositionMap;
use crate::reader::ReadKind;
use crate::selector::{Ranges, Ring, Selector, check_ranges};
use crate::types::{
    AddError, ConsumerKey, ConsumerSpec, Decision, Delivery, DispatchConfig, DispatcherStats, DrainingHash,
    EntryMeta, HashRange, KeySharedMode, LogView, Offered, ReadId, Released, WaitReason,
};

pub(crate) struct KeyShared {
    pub(crate) core: MultiConsumer,
    /// How hashes are assigned and ordered. `None` until the first consumer chooses the Key_Shared mode.
    policy: Option<Policy>,
    hashes: HashStates,
    /// Entries that wait to be read again and sent, each with the hash of its key.
    replay: PositionMap<u32>,
    /// For each consumer slot, the entries of `replay` that may be sent as soon as the consumer has permits.
    ready: Vec<PositionMap<()>>,
    /// Entries of `replay` whose hash has no consumer, or whose hash's previous consumer still has
    /// unacknowledged entries. May also contain entries that have left `replay`.
    parked: HashMap<u16, Vec<Position>>,
    /// Hashes for which redelivery was requested while a replay is in flight. That replay must skip them, or
    /// it could deliver later entries of a key before the redelivered ones.
    redelivered_hashes: Vec<u16>,
    drained_total: u64,
    /// For each consumer slot, how many hashes moved to another consumer and then had their last
    /// unacknowledged entry released by this one.
    drained: Vec<u64>,
}

struct Policy {
    selector: Selector,
    out_of_order: bool,
}

enum Placed {
    Sent,
    Waits,
    NoCapacity,
}

impl KeyShared {
    pub(crate) fn new(config: DispatchConfig, floor: Position) -> Self {
        Self {
            core: MultiConsumer::new(config, floor),
            policy: None,
            hashes: HashStates::new(),
            replay: PositionMap::new(),
            ready: Vec::new(),
            parked: HashMap::new(),
            redelivered_hashes: Vec::new(),
            drained_total: 0,
            drained: Vec::new(),
        }
    }

    pub(crate) fn add_consumer(&mut self, spec: ConsumerSpec) -> Result<(), AddError> {
        let ranges: &[HashRange] = match &spec.key_shared {
            KeySharedMode::AutoSplit => &[],
            KeySharedMode::Sticky(ranges) => {
                check_ranges(ranges)?;
                ranges
            }
        };
        let sticky = matches!(spec.key_shared, KeySharedMode::Sticky(_));
        if let Some(policy) = self.policy.as_ref().filter(|_| !self.core.consumers.is_empty()) {
            if sticky != matches!(policy.selector, Selector::Sticky(_)) {
                return Err(AddError::KeySharedModeMismatch);
            }
            if spec.allow_out_of_order != policy.out_of_order {
                return Err(AddError::OutOfOrderMismatch);
            }
            policy.selector.check_free(ranges, |slot| self.core.consumers.at(slot).spec.key)?;
        } else {
            let selector = if sticky {
                Selector::Sticky(Ranges::default())
            } else if self.core.config.consistent_hashing {
                Selector::Auto(Ring::new(self.core.config.key_shared_points))
            } else {
                Selector::Halves(Ranges::default())
            };
            self.policy = Some(Policy { selector, out_of_order: spec.allow_out_of_order });
            self.recount_waiting();
        }
        let name = spec.name.clone();
        let ranges = ranges.to_vec();
        let slot = self.core.add(spec)?;
        if self.ready.len() <= slot as usize {
            self.ready.resize_with(slot as usize + 1, PositionMap::new);
        }
        self.drained.resize(self.ready.len(), 0);
        self.drained[slot as usize] = 0;
        if let Some(policy) = &mut self.policy {
            policy.selector.add(slot, &name, &ranges);
        }
        self.reindex_waiting();
        Ok(())
    }

    pub(crate) fn remove_consumer(&mut self, key: ConsumerKey) {
        let Some(slot) = self.core.consumers.slot_of(key) else { return };
        for (position, held) in self.core.remove_consumer(slot) {
            self.release_hash(&held);
            self.add_to_replay(position, held.hash);
        }
        if let Some(policy) = &mut self.policy {
            policy.selector.remove(slot);
        }
        self.redelivered_hashes.clear();
        self.reindex_waiting();
    }

    /// Recounts the waiting entries of each hash slot after a change of the Key_Shared mode, which can map
    /// key hashes to different slots. No consumer has unacknowledged entries at this point.
    fn recount_waiting(&mut self) {
        self.hashes = HashStates::new();
        let waiting: Vec<_> = self.replay.iter().collect();
        for (_, sticky_hash) in waiting {
            let hash = self.hash_slot(sticky_hash);
            self.hashes.at(hash).waiting += 1;
        }
    }

    /// Reduces a key's 31-bit hash to a hash slot (1 to 65535), as the current Key_Shared mode requires.
    fn hash_slot(&self, sticky_hash: u32) -> u16 {
        self.policy.as_ref().map_or(0, |policy| policy.selector.hash_slot(sticky_hash))
    }

    fn owner(&self, hash: u16) -> Option<Slot> {
        self.policy.as_ref().and_then(|policy| policy.selector.owner(hash))
    }

    fn ordered(&self) -> bool {
        self.policy.as_ref().is_some_and(|policy| !policy.out_of_order)
    }

    /// The consumer that `hash` is assigned to, unless another consumer still has unacknowledged entries with
    /// that hash.
    fn owner_if_drained(&self, hash: u16) -> Option<Slot> {
        let owner = self.owner(hash)?;
        let state = self.hashes.get(hash);
        let draining = self.ordered() && state.outstanding > 0 && state.holder != owner;
        (!draining).then_some(owner)
    }

    /// Puts an entry into the replay set: the entries that wait to be read again and sent.
    fn add_to_replay(&mut self, position: Position, sticky_hash: u32) {
        let hash = self.hash_slot(sticky_hash);
        if self.replay.insert(position, sticky_hash).is_none() {
            self.hashes.at(hash).waiting += 1;
        }
        self.index_waiting(position, hash);
    }

    fn index_waiting(&mut self, position: Position, hash: u16) {
        match self.owner_if_drained(hash) {
            Some(owner) => {
                self.ready[owner as usize].insert(position, ());
            }
            None => self.parked.entry(hash).or_default().push(position),
        }
    }

    /// Sorts the waiting entries into `ready` and `parked` again, after hashes have moved between consumers.
    fn reindex_waiting(&mut self) {
        self.parked.clear();
        for ready in &mut self.ready {
            ready.clear();
        }
        let waiting: Vec<_> = self.replay.iter().collect();
        for (position, sticky_hash) in waiting {
            self.index_waiting(position, self.hash_slot(sticky_hash));
        }
    }

    /// Removes an entry from the entries that wait to be read again and sent.
    fn remove_from_replay(&mut self, position: Position) {
        let Some(sticky_hash) = self.replay.remove(position) else { return };
        let hash = self.hash_slot(sticky_hash);
        self.hashes.at(hash).waiting -= 1;
        if let Some(owner) = self.owner(hash) {
            self.ready[owner as usize].remove(position);
        }
    }

    /// Records that a consumer no longer has an unacknowledged entry. If it was the last one with its hash,
    /// the entries that were blocked on that hash may be sent.
    fn release_hash(&mut self, held: &PendingAck) {
        if !self.ordered() {
            return;
        }
        let hash = self.hash_slot(held.hash);
        let owner = self.owner(hash);
        let state = self.hashes.at(hash);
        state.outstanding = state.outstanding.saturating_sub(1);
        if state.outstanding > 0 {
            return;
        }
        state.blocked_attempts = 0;
        if owner != Some(held.slot) {
            self.drained_total += 1;
            self.drained[held.slot as usize] += 1;
        }
        for position in self.parked.remove(&hash).unwrap_or_default() {
            if self.replay.contains(position) {
                self.index_waiting(position, hash);
            }
        }
    }

    pub(crate) fn replay_entries(&self) -> u64 {
        self.replay.len()
    }

    /// The first waiting entry that may be sent to this consumer.
    pub(crate) fn first_replay(&self, key: ConsumerKey) -> Option<Position> {
        let slot = self.core.consumers.slot_of(key)?;
        self.ready[slot as usize].iter().next().map(|(position, _)| position)
    }

    pub(crate) fn decide(&mut self, now_ms: u64, log: &LogView) -> Decision {
        if let Some(reason) = self.core.not_ready_reason(log) {
            return Decision::Wait(reason);
        }
        while let Some((position, hash)) = self.core.pop_due(now_ms) {
            if position >= log.floor
                && !self.core.pending.contains(position)
                && !self.replay.contains(position)
            {
                self.add_to_replay(position, hash);
            }
        }
        let forward = self.core.reader.position() < log.end;
        if !forward && self.replay.is_empty() {
            return Decision::Wait(self.core.idle_reason());
        }
        if let Some(reason) = self.core.no_capacity_reason() {
            return Decision::Wait(reason);
        }
        let positions = self.choose_replay();
        if !positions.is_empty() {
            return self.core.reader.replay(positions);
        }
        let look_ahead = self.look_ahead_left();
        if !forward || look_ahead == 0 {
            return Decision::Wait(WaitReason::KeysBlocked);
        }
        if let Some(reason) = self.core.delayed_full() {
            return Decision::Wait(reason);
        }
        self.core.reader.forward(self.core.consumers.total_permits(), look_ahead)
    }

    /// The waiting entries that can be sent now, in ascending order, limited by each consumer's permits.
    fn choose_replay(&self) -> Vec<Position> {
        let reader = &self.core.reader;
        let mut positions = Vec::new();
        for &slot in self.core.consumers.order() {
            let ready = &self.ready[slot as usize];
            if ready.is_empty() || !self.core.consumers.is_available(slot) {
                continue;
            }
            let max = reader.entries_for(self.core.consumers.permits(slot)) as usize;
            positions.extend(ready.iter().map(|(position, ())| position).take(max));
        }
        positions.sort_unstable();
        positions.truncate(reader.entries_for(u64::MAX) as usize);
        positions
    }

    /// How many more entries may wait for blocked keys before the dispatcher stops reading new entries.
    fn look_ahead_left(&self) -> u32 {
        let config = &self.core.config;
        let consumers = u64::try_from(self.core.consumers.len()).unwrap_or(u64::MAX);
        let each = u64::from(config.look_ahead_per_consumer).saturating_mul(consumers);
        let limit = match (each, u64::from(config.look_ahead_total)) {
            (0, 0) => u64::MAX,
            (0, total) => total,
            (each, 0) => each,
            (each, total) => each.min(total),
        };
        u32::try_from(limit.saturating_sub(self.replay.len())).unwrap_or(u32::MAX)
    }

    pub(crate) fn offer(
        &mut self,
        read: ReadId,
        entries: &[EntryMeta],
        next: Position,
        now_ms: u64,
        out: &mut Vec<Delivery>,
    ) -> Offered {
        let redelivered_hashes = std::mem::take(&mut self.redelivered_hashes);
        match self.core.reader.finish(read) {
            None => {
                // This result is from a cancelled read. Keep the redelivered hashes for the read in flight,
                // if any.
                self.redelivered_hashes = redelivered_hashes;
                return Offered::Stale;
            }
            Some(ReadKind::Replay(asked)) => {
                for_each_missing(&asked, entries, next, |position| {
                    self.remove_from_replay(position);
                    self.core.redelivery_counts.remove(position);
                });
                self.offer_replay(entries, &redelivered_hashes, now_ms, out);
            }
            Some(ReadKind::Forward | ReadKind::CatchUp(_)) => {
                let reached = self.offer_forward(entries, next, now_ms, out);
                self.core.reader.advance(reached);
            }
        }
        Offered::Taken
    }

    fn offer_replay(
        &mut self,
        entries: &[EntryMeta],
        redelivered_hashes: &[u16],
        now_ms: u64,
        out: &mut Vec<Delivery>,
    ) {
        for (index, entry) in entries.iter().enumerate() {
            // Skip the entry if, during the read, it was acknowledged or redelivery was requested for its
            // hash.
            let hash = self.hash_slot(entry.sticky_hash);
            if !self.replay.contains(entry.position) || redelivered_hashes.contains(&hash) {
                continue;
            }
            if self.core.delay(entry, now_ms) {
                self.remove_from_replay(entry.position);
                continue;
            }
            let Some(slot) = self.owner_if_drained(hash) else { continue };
            if self.core.is_blocked() {
                return;
            }
            if self.core.consumers.is_available(slot) {
                self.remove_from_replay(entry.position);
                self.send(slot, index, entry, out);
            }
        }
    }

    /// Delivers newly read entries, or makes them wait. Returns the position at which the next read starts.
    fn offer_forward(
        &mut self,
        entries: &[EntryMeta],
        next: Position,
        now_ms: u64,
        out: &mut Vec<Delivery>,
    ) -> Position {
        for (index, entry) in entries.iter().enumerate() {
            // After a rewind, a read can return entries that are already delivered or already wait to be
            // sent.
            if self.core.pending.contains(entry.position) || self.replay.contains(entry.position) {
                continue;
            }
            if self.core.delay(entry, now_ms) {
                continue;
            }
            match self.place(index, entry, out) {
                Placed::Sent => {}
                Placed::Waits => self.add_to_replay(entry.position, entry.sticky_hash),
                Placed::NoCapacity => return entry.position,
            }
        }
        next
    }

    fn place(&mut self, index: usize, entry: &EntryMeta, out: &mut Vec<Delivery>) -> Placed {
        if self.core.is_blocked() || !self.core.consumers.any_available() {
            return Placed::NoCapacity;
        }
        let hash = self.hash_slot(entry.sticky_hash);
        let overtakes = self.ordered() && self.hashes.get(hash).waiting > 0;
        let slot = self.owner_if_drained(hash);
        if slot.is_none() && self.ordered() {
            let attempts = &mut self.hashes.at(hash).blocked_attempts;
            *attempts = attempts.saturating_add(1);
        }
        match slot {
            Some(slot) if !overtakes && self.core.consumers.is_available(slot) => {
                self.send(slot, index, entry, out);
                Placed::Sent
            }
            _ if self.look_ahead_left() == 0 => Placed::NoCapacity,
            _ => Placed::Waits,
        }
    }

    fn send(&mut self, slot: Slot, index: usize, entry: &EntryMeta, out: &mut Vec<Delivery>) {
        if self.ordered() {
            let hash = self.hash_slot(entry.sticky_hash);
            let state = self.hashes.at(hash);
            state.holder = slot;
            state.outstanding += 1;
        }
        self.core.deliver(slot, index, entry, out);
    }

    pub(crate) fn acked(&mut self, position: Position) -> Option<Released> {
        self.remove_from_replay(position);
        let held = self.core.take_acked(position)?;
        let released = self.core.release(held.slot, held.messages);
        self.release_hash(&held);
        Some(released)
    }

    pub(crate) fn acked_below(&mut self, floor: Position) -> Vec<Released> {
        let mut waiting = Vec::new();
        self.replay.drain_below(floor, |position, hash| waiting.push((position, hash)));
        for (position, sticky_hash) in waiting {
            let hash = self.hash_slot(sticky_hash);
            self.hashes.at(hash).waiting -= 1;
            if let Some(owner) = self.owner(hash) {
                self.ready[owner as usize].remove(position);
            }
        }
        let mut acked = Vec::new();
        let released = self.core.acked_below(floor, |held| acked.push(*held));
        for held in &acked {
            self.release_hash(held);
        }
        released
    }

    pub(crate) fn redeliver(&mut self, key: ConsumerKey, positions: Option<&[Position]>) {
        let replaying = !self.core.reader.replaying().is_empty();
        for (position, held) in self.core.take_redelivered(key, positions) {
            self.release_hash(&held);
            self.add_to_replay(position, held.hash);
            let hash = self.hash_slot(held.hash);
            if replaying && self.ordered() && !self.redelivered_hashes.contains(&hash) {
                self.redelivered_hashes.push(hash);
            }
        }
    }

    pub(crate) fn reset(&mut self, to: Position) {
        self.core.reset(to);
        self.hashes = HashStates::new();
        self.replay.clear();
        for ready in &mut self.ready {
            ready.clear();
        }
        self.parked.clear();
        self.redelivered_hashes.clear();
    }

    pub(crate) fn drained_by(&self, key: ConsumerKey) -> u64 {
        self.core.consumers.slot_of(key).map_or(0, |slot| self.drained[slot as usize])
    }

    pub(crate) fn stats(&self) -> DispatcherStats {
        let mut stats = self.core.stats(self.replay.len());
        stats.draining_cleared_total = self.drained_total;
        let Some(policy) = &self.policy else { return stats };
        let mut ranges: BTreeMap<Slot, Vec<HashRange>> = BTreeMap::new();
        for (range, slot) in policy.selector.ranges() {
            ranges.entry(slot).or_default().push(range);
        }
        for (slot, consumer) in self.core.consumers.order().iter().zip(&mut stats.consumers) {
            consumer.hash_ranges = ranges.remove(slot).unwrap_or_default();
        }
        if !policy.out_of_order {
            let draining =
                self.hashes.outstanding().filter(|(hash, state)| self.owner(*hash) != Some(state.holder));
            stats.draining.extend(draining.map(|(hash, state)| DrainingHash {
                hash,
                holder: self.core.consumers.at(state.holder).spec.key,
                unacked_entries: state.outstanding,
                blocked_attempts: state.blocked_attempts,
            }));
        }
        stats
    }
}
