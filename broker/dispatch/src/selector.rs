//! Assigns hashes to Key_Shared consumers.
//!
//! AUTO_SPLIT uses a hash ring with a fixed number of points per consumer, so that few hashes move when a
//! consumer joins or leaves. The assignment depends only on the consumers' names and the order in which they
//! joined. Without consistent hashing, each new consumer takes half of the largest range instead.
//! STICKY uses the ranges that the consumers declare.

use std::collections::BTreeMap;

use crate::consumers::Slot;
use crate::hashing::{auto_split_slot, declared_slot, murmur3_31};
use crate::types::{AddError, ConsumerKey, HashRange};

const LAST_HASH: u16 = u16::MAX;
/// Hash slot 0 means "none" and is never looked up.
const FIRST_HASH: u16 = 1;

struct RingMember {
    slot: Slot,
    name: String,
    /// Distinguishes consumers with the same name. It is the smallest index that was free for the name.
    name_index: u32,
}

/// A consistent-hashing ring that assigns key hashes to the consumers in AUTO_SPLIT mode.
pub(crate) struct Ring {
    points_per_consumer: u32,
    members: Vec<RingMember>,
    /// The points of the ring, each with its consumer. Sorted by hash, without duplicate hashes.
    points: Vec<(u16, Slot)>,
}

impl Ring {
    pub(crate) fn new(points_per_consumer: u32) -> Self {
        Self { points_per_consumer: points_per_consumer.max(1), members: Vec::new(), points: Vec::new() }
    }

    fn add(&mut self, slot: Slot, name: &str) {
        let taken: Vec<u32> = self.members.iter().filter(|m| m.name == name).map(|m| m.name_index).collect();
        let name_index = (0u32..).find(|index| !taken.contains(index)).unwrap_or(0);
        self.members.push(RingMember { slot, name: name.to_owned(), name_index });
        let new = (0..self.points_per_consumer).map(|point| {
            (auto_split_slot(murmur3_31(format!("{name}\0{name_index}\0{point}").as_bytes())), slot)
        });
        self.points.extend(new);
        // The sort is stable, so on a collision the earlier consumer keeps the point.
        self.points.sort_by_key(|(hash, _)| *hash);
        self.points.dedup_by_key(|(hash, _)| *hash);
    }

    fn remove(&mut self, slot: Slot) {
        self.members.retain(|member| member.slot != slot);
        self.points.retain(|(_, owner)| *owner != slot);
    }

    fn owner(&self, hash: u16) -> Option<Slot> {
        let at = self.points.partition_point(|(point, _)| *point < hash);
        self.points.get(at).or(self.points.first()).map(|(_, slot)| *slot)
    }

    fn ranges(&self) -> Vec<(HashRange, Slot)> {
        let Some(&(_, wrap)) = self.points.first() else { return Vec::new() };
        let mut ranges = Vec::with_capacity(self.points.len() + 1);
        let mut start = u32::from(FIRST_HASH);
        for &(point, slot) in &self.points {
            ranges.push((HashRange { start: start as u16, end: point }, slot));
            start = u32::from(point) + 1;
        }
        if start <= u32::from(LAST_HASH) {
            ranges.push((HashRange { start: start as u16, end: LAST_HASH }, wrap));
        }
        ranges
    }
}

/// Hash ranges, as a map from start to end and consumer. Ranges never overlap.
#[derive(Default)]
pub(crate) struct Ranges {
    by_start: BTreeMap<u16, (u16, Slot)>,
}

impl Ranges {
    fn overlapping(&self, range: HashRange) -> Option<Slot> {
        let (_, (end, slot)) = self.by_start.range(..=range.end).next_back()?;
        (*end >= range.start).then_some(*slot)
    }

    fn owner(&self, hash: u16) -> Option<Slot> {
        let (_, (end, slot)) = self.by_start.range(..=hash).next_back()?;
        (*end >= hash).then_some(*slot)
    }

    /// Gives `slot` the lower half of the first largest range, or all hashes if it is the only consumer.
    fn split_largest(&mut self, slot: Slot) {
        let largest = self.by_start.iter().rev().max_by_key(|&(start, (end, _))| end - start);
        match largest.map(|(&start, &(end, owner))| (start, end, owner)) {
            None => drop(self.by_start.insert(0, (LAST_HASH, slot))),
            Some((start, end, owner)) if start < end => {
                let middle = start.midpoint(end);
                self.by_start.extend([(start, (middle, slot)), (middle + 1, (end, owner))]);
            }
            Some(_) => {}
        }
    }

    /// Joins the range of `slot` to the next one, or to the previous one if it is the last.
    fn merge_away(&mut self, slot: Slot) {
        let Some((&start, &(end, _))) = self.by_start.iter().find(|(_, (_, owner))| *owner == slot) else {
            return;
        };
        self.by_start.remove(&start);
        if let Some(next) = end.checked_add(1).and_then(|next| self.by_start.remove(&next)) {
            self.by_start.insert(start, next);
        } else if let Some(mut previous) = self.by_start.last_entry() {
            previous.get_mut().0 = end;
        }
    }
}

pub(crate) enum Selector {
    Auto(Ring),
    /// AUTO_SPLIT without consistent hashing. Each consumer has one range.
    Halves(Ranges),
    Sticky(Ranges),
}

/// Checks that there is at least one range, that none ends before it starts, and that none overlap.
pub(crate) fn check_ranges(ranges: &[HashRange]) -> Result<(), AddError> {
    if ranges.is_empty() {
        return Err(AddError::NoRanges);
    }
    for (index, &range) in ranges.iter().enumerate() {
        let overlaps = |other: &HashRange| other.start <= range.end && range.start <= other.end;
        if range.start > range.end || ranges[..index].iter().any(overlaps) {
            return Err(AddError::BadRange { range });
        }
    }
    Ok(())
}

impl Selector {
    /// Checks that the ranges do not overlap those of other consumers.
    pub(crate) fn check_free(
        &self,
        ranges: &[HashRange],
        key_of: impl Fn(Slot) -> ConsumerKey,
    ) -> Result<(), AddError> {
        let Self::Sticky(taken) = self else { return Ok(()) };
        for &range in ranges {
            if let Some(slot) = taken.overlapping(range) {
                return Err(AddError::RangeTaken { range, holder: key_of(slot) });
            }
        }
        Ok(())
    }

    pub(crate) fn add(&mut self, slot: Slot, name: &str, ranges: &[HashRange]) {
        match self {
            Self::Auto(ring) => ring.add(slot, name),
            Self::Halves(taken) => taken.split_largest(slot),
            Self::Sticky(taken) => {
                taken.by_start.extend(ranges.iter().map(|range| (range.start, (range.end, slot))));
            }
        }
    }

    pub(crate) fn remove(&mut self, slot: Slot) {
        match self {
            Self::Auto(ring) => ring.remove(slot),
            Self::Halves(taken) => taken.merge_away(slot),
            Self::Sticky(taken) => taken.by_start.retain(|_, (_, owner)| *owner != slot),
        }
    }

    /// Reduces a key's 31-bit hash to a hash slot (1 to 65535).
    pub(crate) fn hash_slot(&self, sticky_hash: u32) -> u16 {
        match self {
            Self::Auto(_) => auto_split_slot(sticky_hash),
            Self::Halves(_) | Self::Sticky(_) => declared_slot(sticky_hash),
        }
    }

    /// The consumer that a key hash slot is assigned to.
    pub(crate) fn owner(&self, hash: u16) -> Option<Slot> {
        match self {
            Self::Auto(ring) => ring.owner(hash),
            Self::Halves(taken) | Self::Sticky(taken) => taken.owner(hash),
        }
    }

    /// All assigned ranges in ascending order. Adjacent ranges with the same owner are merged.
    pub(crate) fn ranges(&self) -> Vec<(HashRange, Slot)> {
        let all = match self {
            Self::Auto(ring) => ring.ranges(),
            Self::Halves(taken) | Self::Sticky(taken) => {
                taken.by_start.iter().map(|(&start, &(end, slot))| (HashRange { start, end }, slot)).collect()
            }
        };
        let mut merged: Vec<(HashRange, Slot)> = Vec::with_capacity(all.len());
        for (range, slot) in all {
            match merged.last_mut() {
                Some((last, owner))
                    if *owner == slot && u32::from(last.end) + 1 == u32::from(range.start) =>
                {
                    last.end = range.end;
                }
                _ => merged.push((range, slot)),
            }
        }
        merged
    }
}
