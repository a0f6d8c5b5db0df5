//! The state of a partition, and its rows. No I/O.
//!
//! | Key | Value |
//! |---|---|
//! | `c` | the byte 1 (version of all rows), then the index from which the log must be replayed (8 bytes) |
//! | `g` | a [`Generation`]; only from cluster level 8 on |
//! | `h`, shard (4 bytes) | a [`ShardHold`] |
//! | `p`, producer (8 bytes) | its stored sequences; see `producers` |
//! | `r`, topic name | the index (8 bytes; with the top bit if it has come from another partition), then the retained entry |
//!
//! Numbers are big endian. A crash may keep only the first rows of a checkpoint. That is harmless, because `c` is
//! written last and replaying an entry twice changes nothing.

use super::generation::{self, Generation};
use super::producers::{self, Producers};
use super::retained::{self, Retained};
use crate::format::Summary;
use crate::log::routing::partition_of;
use crate::log::types::{Hold, LogError, Stored};
use crate::log::wire::Response;
use bytes::Bytes;
use geminga_broker_gateway::table::{RowChange, Rows};
use prost::Message as _;
use std::collections::{HashMap, HashSet};

const VERSION: u8 = 1;
const CHECKPOINT_KEY: u8 = b'c';
const HOLD_KEY: u8 = b'h';
const EXPIRY_INTERVAL_MS: u64 = 60_000;

/// A released hold keeps its row, so that a delayed request cannot bring it back.
#[derive(prost::Message)]
struct ShardHold {
    #[prost(uint64, tag = "1")]
    epoch: u64,
    #[prost(uint64, tag = "2")]
    counter: u64,
    #[prost(uint64, optional, tag = "3")]
    from: Option<u64>,
}

#[derive(PartialEq, Eq, Debug)]
pub(super) enum Admission {
    /// The caller must append the entry and then call [`State::settle`].
    New,
    /// The same message is being appended. Ask again when that has succeeded or failed.
    InProgress,
    /// The same message is durable.
    Duplicate,
    /// A later owner of the publisher's shard has already appended, or the routing has changed.
    Fenced,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) retained: Retained,
    retains: bool,
    pub(super) producers: Producers,
    pub(super) generation: Generation,
    /// The number of partitions whose limits this one has. 0 counts as 1.
    pub(super) shares: usize,
    /// The producer and sequence of each append in progress.
    in_progress: HashSet<(u64, u64)>,
    /// The highest epoch of each shard among the appends since the load.
    epochs: HashMap<u32, u64>,
    holds: HashMap<u32, ShardHold>,
    /// All entries below this index are applied.
    pub(super) applied: u64,
    /// The value of `applied` in the latest checkpoint.
    saved: Option<u64>,
    expired_ms: u64,
}

impl State {
    /// Without a checkpoint, the state starts at `end`. `None` if a row is malformed.
    pub(super) fn restore(rows: Rows, end: u64, retains: bool) -> Option<Self> {
        let mut state = Self { retains, applied: end, ..Self::default() };
        for (key, value) in rows {
            match key.split_first()? {
                (&CHECKPOINT_KEY, []) => {
                    state.applied =
                        end.min(u64::from_be_bytes(value.strip_prefix(&[VERSION])?.try_into().ok()?));
                }
                (&generation::KEY, []) => state.generation = Generation::decode(value).ok()?,
                (&HOLD_KEY, shard) => {
                    state
                        .holds
                        .insert(u32::from_be_bytes(shard.try_into().ok()?), ShardHold::decode(value).ok()?);
                }
                (&producers::KEY, id) => state.producers.restore(id, &value)?,
                (&retained::KEY, _) => state.retained.restore(value)?,
                _ => return None,
            }
        }
        Some(state)
    }

    pub(super) fn applied(&self) -> u64 {
        self.applied
    }

    /// The index from which the latest checkpoint needs the log.
    pub(super) fn saved(&self) -> u64 {
        self.saved.unwrap_or(0)
    }

    /// Decides on an entry. If it is new and there is a `refusal`, that is returned.
    pub(super) fn admit(
        &mut self,
        shard: u32,
        epoch: u64,
        summary: &Summary,
        entry: &Bytes,
        refusal: Option<&LogError>,
    ) -> Result<Admission, LogError> {
        let highest = self.epochs.entry(shard).or_default();
        *highest = epoch.max(*highest);
        if epoch < *highest {
            return Ok(Admission::Fenced);
        }
        let id = (summary.once.producer, summary.once.sequence);
        if self.in_progress.contains(&id) {
            return Ok(Admission::InProgress);
        }
        if self.producers.contains(summary.once) {
            return Ok(Admission::Duplicate);
        }
        if summary.generation < self.generation.number {
            return Ok(Admission::Fenced);
        }
        if summary.generation > self.generation.number || self.generation.is_sealed {
            // This state is from an earlier load of the topic, or its change is being repeated.
            return Err(LogError::Unavailable);
        }
        refusal.cloned().map_or(Ok(()), Err)?;
        if summary.message.retain && self.retains {
            self.retained.check(entry, self.shares.max(1))?;
        }
        self.in_progress.insert(id);
        Ok(Admission::New)
    }

    /// Records that an entry is durable at `index`, or that its append has failed. Indexes must ascend.
    pub(super) fn settle(&mut self, summary: &Summary, entry: &[u8], index: Option<u64>) {
        self.in_progress.remove(&(summary.once.producer, summary.once.sequence));
        let Some(index) = index else { return };
        self.producers.insert(summary.once, summary.message.time_ms);
        if summary.message.retain && self.retains {
            self.retained.apply(index, entry);
        }
        self.applied = index + 1;
    }

    /// Changes a shard's hold unless the request is outdated, and returns its row.
    pub(super) fn hold(
        &mut self,
        shard: u32,
        (epoch, counter): (u64, u64),
        hold: Hold,
        end: u64,
    ) -> RowChange {
        let known = self.holds.entry(shard).or_default();
        if (epoch, counter) >= (known.epoch, known.counter) {
            let from = match hold {
                Hold::From(index) => Some(index),
                Hold::End => Some(known.from.map_or(end, |from| from.min(end))),
                Hold::Release => None,
            };
            *known = ShardHold { epoch, counter, from };
        }
        ([&[HOLD_KEY][..], &shard.to_be_bytes()].concat().into(), Some(known.encode_to_vec().into()))
    }

    /// Refuses further entries until the generation is opened, unless the partition has entered it before.
    pub(super) fn seal(&mut self, number: u32, active: u32, partitions: u32) {
        if number > self.generation.number {
            self.generation = Generation { number, active, is_sealed: true };
            self.shares = generation::shares(partitions, active);
        }
    }

    fn is_sealed_for(&self, number: u32) -> bool {
        self.generation.number == number && self.generation.is_sealed
    }

    /// Adds the retained messages and producers of another partition. `None` if one is malformed.
    pub(super) fn import(&mut self, number: u32, part: &Response) -> Option<()> {
        if !self.is_sealed_for(number) {
            return Some(());
        }
        part.entries.iter().for_each(|it| self.retained.apply(it.index | Stored::IMPORTED, &it.entry));
        part.producers.iter().try_for_each(|row| self.producers.import(row))
    }

    /// Takes entries again, once all partitions have their imports.
    pub(super) fn open(&mut self, number: u32, own_index: u32) {
        if self.is_sealed_for(number) {
            self.generation.is_sealed = false;
            self.retained.keep_only(|name| partition_of(name, self.generation.active) == own_index);
        }
    }

    /// A checkpoint with the generation. That comes last, so that a crash cannot keep it without its changes.
    pub(super) fn checkpoint_generation(&mut self, now_ms: u64) -> Vec<RowChange> {
        let mut changes = self.checkpoint(0, now_ms);
        changes.push((vec![generation::KEY].into(), Some(self.generation.encode_to_vec().into())));
        changes
    }

    /// The shards whose holds are below `end`.
    pub(super) fn shards_behind(&self, end: u64) -> impl Iterator<Item = u32> {
        self.holds
            .iter()
            .filter(move |(_, hold)| hold.from.is_some_and(|from| from < end))
            .map(|(shard, _)| *shard)
    }

    pub(super) fn has_appends(&self) -> bool {
        !self.in_progress.is_empty()
    }

    /// The lowest index that a shard or the next recovery needs.
    pub(super) fn floor(&self) -> u64 {
        self.holds.values().filter_map(|hold| hold.from).fold(self.saved(), u64::min)
    }

    /// The rows that have changed. `end` is an end of the log from before this call.
    pub(super) fn checkpoint(&mut self, end: u64, now_ms: u64) -> Vec<RowChange> {
        // Other protocols' entries need not be applied.
        if self.in_progress.is_empty() {
            self.applied = self.applied.max(end);
        }
        if now_ms.abs_diff(self.expired_ms) >= EXPIRY_INTERVAL_MS
            || self.producers.is_full(self.shares.max(1))
        {
            self.expired_ms = now_ms;
            self.retained.expire(now_ms);
            self.producers.expire(now_ms, self.shares.max(1));
        }
        let mut changes: Vec<_> = self.retained.take_changes().chain(self.producers.take_changes()).collect();
        if self.saved.replace(self.applied) != Some(self.applied) {
            let value = [&[VERSION][..], &self.applied.to_be_bytes()].concat();
            changes.push((vec![CHECKPOINT_KEY].into(), Some(value.into())));
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::{EntryBuilder, Once};
    use crate::message::Message;

    fn entry(sequence: u64) -> (Summary, Bytes) {
        let message = Message {
            topic: "t".into(),
            payload: "p".into(),
            retain: true,
            time_ms: 5,
            ..Message::default()
        };
        let entry = EntryBuilder::of(&message).seal(Some(Once { producer: 7, sequence, settled: 1 }));
        (Summary::of(&entry).unwrap(), entry)
    }

    #[test]
    fn rows_match_their_golden_bytes() {
        let mut state = State::restore(Rows::new(), 0, true).unwrap();
        let (summary, entry) = entry(3);
        state.settle(&summary, &entry, Some(8));
        let changes = [vec![state.hold(1, (2, 3), Hold::End, 4)], state.checkpoint(0, 0)].concat();
        let golden: [(&[u8], &[u8]); 4] = [
            (b"h\0\0\0\x01", b"\x08\x02\x10\x03\x18\x04"),
            (b"rt", &[&b"\0\0\0\0\0\0\0\x08"[..], &entry].concat()),
            (b"p\0\0\0\0\0\0\0\x07", b"\x08\x05\x10\x01\x1a\x01\x02"),
            (b"c", b"\x01\0\0\0\0\0\0\0\x09"),
        ];
        let rows = golden.map(|(key, value)| (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        assert_eq!(changes, rows.clone().map(|(key, value)| (key, Some(value))));
        assert_eq!(state.checkpoint(0, 0), []);

        let mut state = State::restore(rows.into(), 20, true).unwrap();
        assert_eq!(
            (state.applied(), state.admit(0, 1, &summary, &entry, None)),
            (9, Ok(Admission::Duplicate))
        );
        assert_eq!(state.retained.page(None, None, 0).entries[0].index, 8);
        state.checkpoint(20, 0);
        assert_eq!(state.floor(), 4);
    }

    #[test]
    fn a_sealed_partition_confirms_repeats_and_takes_imports_until_it_is_opened() {
        let mut state = State::restore(Rows::new(), 0, true).unwrap();
        let (stored, stored_entry) = entry(3);
        state.settle(&stored, &stored_entry, Some(8));
        let part = state.retained.page(None, None, 0);
        state.seal(1, 1, 4);
        let (late, late_entry) = entry(4);
        assert_eq!(state.admit(0, 1, &stored, &stored_entry, None), Ok(Admission::Duplicate));
        assert_eq!(state.admit(0, 1, &late, &late_entry, None), Ok(Admission::Fenced));
        let early = Summary { generation: 1, ..entry(4).0 };
        assert_eq!(state.admit(0, 1, &early, &late_entry, None), Err(LogError::Unavailable));
        let row = state.checkpoint_generation(0).pop().unwrap();
        assert_eq!(row, ("g".into(), Some(b"\x08\x01\x10\x01\x18\x01"[..].into())));

        state.open(1, 2);
        state.seal(1, 1, 4);
        state.import(1, &part).unwrap();
        assert!(state.retained.page(None, None, 0).entries.is_empty());
        assert_eq!(state.admit(0, 1, &late, &late_entry, None), Ok(Admission::Fenced));
        assert_eq!(state.admit(0, 1, &early, &late_entry, None), Ok(Admission::New));
    }

    #[test]
    fn a_repeat_is_confirmed_only_when_its_original_is_durable() {
        let mut state = State::default();
        let (summary, entry) = entry(3);
        assert_eq!(state.admit(0, 1, &summary, &entry, None), Ok(Admission::New));
        assert_eq!(state.admit(0, 1, &summary, &entry, None), Ok(Admission::InProgress));
        state.checkpoint(1, 0);
        assert_eq!(state.floor(), 0);
        state.settle(&summary, &entry, None);
        assert_eq!(state.admit(0, 1, &summary, &entry, None), Ok(Admission::New));
        state.settle(&summary, &entry, Some(1));
        assert_eq!(state.admit(0, 1, &summary, &entry, Some(&LogError::TooLarge)), Ok(Admission::Duplicate));
    }

    #[test]
    fn a_former_owner_of_a_shard_cannot_append() {
        let mut state = State::default();
        let old = entry(3);
        let new = entry(4);
        assert_eq!(state.admit(0, 2, &new.0, &new.1, None), Ok(Admission::New));
        assert_eq!(state.admit(0, 1, &old.0, &old.1, None), Ok(Admission::Fenced));
        assert_eq!(state.admit(1, 1, &old.0, &old.1, None), Ok(Admission::New));
    }

    #[test]
    fn an_outdated_request_does_not_change_a_hold() {
        let mut state = State::default();
        state.checkpoint(100, 0);
        for (stamp, hold, floor) in [
            ((2, 1), Hold::From(10), 10),
            ((1, 9), Hold::Release, 10),
            ((2, 2), Hold::End, 10),
            ((2, 4), Hold::Release, 100),
            ((2, 3), Hold::From(20), 100),
        ] {
            state.hold(0, stamp, hold, 100);
            assert_eq!(state.floor(), floor, "{stamp:?}");
        }
    }
}
