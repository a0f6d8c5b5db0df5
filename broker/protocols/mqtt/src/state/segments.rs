//! Segments: runs of queued messages that were moved from the log to the shard's own topic, because rows have no room.
//!
//! Together they are a sparse copy of the log below the boundaries. A message keeps its index, so backlogs and flights do not
//! change, and an overflow range is matched against the copy as it would be against the log. The first segment whose last index
//! is at least a queued message's has that message, unless it is parked.

use super::backlog::{Position, name_of};
use super::rows::{Changes, ParkedRow, SEGMENT, SegmentBody, SegmentRow};
use crate::format;
use crate::log::Stored;
use bytes::Bytes;
use geminga_common::checksum::Crc32c;
use prost::Message as _;
use roaring::RoaringTreemap;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// The size at which a segment is complete.
const SEGMENT_BYTES: usize = 1 << 20;
/// The most segments of a shard. Their rows take about a quarter of it.
const SEGMENTS_MAX: usize = 1 << 16;

#[derive(Default)]
pub(crate) struct Segments {
    by_last: BTreeMap<Position, SegmentRow>,
    /// The shard's topic may keep pieces that no segment refers to.
    pub(crate) has_freed: bool,
}

impl Segments {
    pub(super) fn is_empty(&self) -> bool {
        self.by_last.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.by_last.len() >= SEGMENTS_MAX
    }

    pub(super) fn partitions(&self) -> BTreeSet<u32> {
        self.by_last.keys().map(|(partition, _)| *partition).collect()
    }

    /// The segment that has a queued message, or else the next one.
    pub(crate) fn at(&self, (partition, index): Position) -> Option<&SegmentRow> {
        self.by_last.range((partition, index)..(partition + 1, 0)).next().map(|(_, segment)| segment)
    }

    /// The index of a partition's first moved message.
    pub(super) fn first(&self, partition: u32) -> Option<u64> {
        self.at((partition, 0)).map(|segment| segment.first)
    }

    /// The index from which the shard's topic is needed.
    pub(crate) fn first_piece(&self) -> Option<u64> {
        self.by_last.values().flat_map(|segment| &segment.pieces).min().copied()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.by_last.values().map(|segment| segment.bytes).sum()
    }

    pub(super) fn restore(&mut self, segment: SegmentRow) {
        self.by_last.insert((segment.partition, segment.last), segment);
    }

    pub(super) fn insert(&mut self, segment: SegmentRow, changes: &mut Changes) {
        changes.put(SEGMENT, &name_of((segment.partition, segment.last)), &segment);
        self.restore(segment);
    }

    pub(crate) fn remove(&mut self, last: Position, changes: &mut Changes) {
        if self.by_last.remove(&last).is_some() {
            changes.delete(SEGMENT, &name_of(last));
            self.has_freed = true;
        }
    }

    /// Replaces consecutive segments by one with their queued messages. That is stored first, in the row of the last of them,
    /// so every prefix of the changes is valid. It is dropped if all of them were removed in the meantime.
    pub(crate) fn replace(&mut self, old: &[Position], new: Option<SegmentRow>, changes: &mut Changes) {
        let Some((&last, earlier)) = old.split_last() else { return };
        match new.filter(|_| old.iter().any(|at| self.by_last.contains_key(at))) {
            Some(new) => self.insert(SegmentRow { last: last.1, ..new }, changes),
            None => self.remove(last, changes),
        }
        earlier.iter().for_each(|at| self.remove(*at, changes));
        self.has_freed = true;
    }

    pub(super) fn retain(
        &mut self,
        partition: u32,
        changes: &mut Changes,
        is_kept: impl Fn(&SegmentRow) -> bool,
    ) {
        let all = self.by_last.range((partition, 0)..(partition + 1, 0));
        let removed: Vec<_> = all.filter(|(_, segment)| !is_kept(segment)).map(|(last, _)| *last).collect();
        removed.into_iter().for_each(|last| self.remove(last, changes));
    }

    /// Removes the segments that have no queued message and reach into no overflow range.
    pub(super) fn keep_queued(
        &mut self,
        partition: u32,
        queued: &RoaringTreemap,
        overflows: &[Range<u64>],
        changes: &mut Changes,
    ) {
        self.retain(partition, changes, |SegmentRow { first, last, .. }| {
            queued.rank(*last) > first.checked_sub(1).map_or(0, |before| queued.rank(before))
                || overflows.iter().any(|range| range.start <= *last && *first < range.end)
        });
    }

    pub(crate) fn clear(&mut self, changes: &mut Changes) {
        self.partitions().into_iter().for_each(|partition| self.retain(partition, changes, |_| false));
    }
}

/// Collects the messages of one segment.
#[derive(Default)]
pub(crate) struct SegmentBuilder {
    body: SegmentBody,
    bytes: usize,
    newest_ms: u64,
}

impl SegmentBuilder {
    pub(crate) fn push(&mut self, partition: u32, stored: &Stored) {
        let entry = format::encode(&stored.message);
        self.bytes += entry.len();
        self.newest_ms = self.newest_ms.max(stored.message.time_ms);
        self.body.messages.push(ParkedRow { partition, index: stored.index, entry });
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.bytes >= SEGMENT_BYTES
    }

    /// The row, which still lacks its pieces, and the body. `None` without messages.
    pub(crate) fn finish(self) -> Option<(SegmentRow, Bytes)> {
        let (first, last) = self.body.messages.first().zip(self.body.messages.last())?;
        let body = self.body.encode_to_vec();
        let row = SegmentRow {
            partition: first.partition,
            first: first.index,
            last: last.index,
            newest_ms: self.newest_ms,
            pieces: Vec::new(),
            bytes: body.len() as u64,
            checksum: Crc32c::new().update(&body).value(),
        };
        Some((row, body.into()))
    }
}

/// `None` unless it is the body of this segment.
pub(crate) fn decode_segment(segment: &SegmentRow, body: Bytes) -> Option<Vec<Arc<Stored>>> {
    if Crc32c::new().update(&body).value() != segment.checksum {
        return None;
    }
    let decode =
        |row: ParkedRow| Some(Arc::new(Stored { index: row.index, message: format::decode(&row.entry)? }));
    SegmentBody::decode(body).ok()?.messages.into_iter().map(decode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::Message;

    fn segment(indexes: &[u64]) -> (SegmentRow, Bytes) {
        let mut builder = SegmentBuilder::default();
        let message = Message { topic: "t".into(), ..Message::default() };
        indexes.iter().for_each(|&index| builder.push(1, &Stored { index, message: message.clone() }));
        builder.finish().unwrap()
    }

    #[test]
    fn the_formats_are_stable() {
        let row = SegmentRow {
            partition: 1,
            first: 2,
            last: 3,
            newest_ms: 4,
            pieces: vec![5],
            bytes: 6,
            checksum: 7,
        };
        assert_eq!(
            row.encode_to_vec(),
            b"\x08\x01\x10\x02\x18\x03\x20\x04\x2a\x01\x05\x30\x06\x3d\x07\0\0\0"
        );
        let body = SegmentBody { messages: vec![ParkedRow { partition: 1, index: 2, entry: "e".into() }] };
        assert_eq!(body.encode_to_vec(), b"\x0a\x07\x08\x01\x10\x02\x1a\x01e");
    }

    #[test]
    fn the_body_of_another_segment_is_refused() {
        let (row, body) = segment(&[2, 5]);
        assert_eq!(decode_segment(&row, body).unwrap().len(), 2);
        assert!(decode_segment(&row, segment(&[2, 6]).1).is_none());
    }

    #[test]
    fn a_replacement_is_stored_before_its_sources_are_deleted() {
        let mut segments = Segments::default();
        [[2, 5], [7, 9], [11, 12]].iter().for_each(|indexes| segments.restore(segment(indexes).0));
        let mut changes = Changes::default();
        segments.replace(&[(1, 5), (1, 9)], Some(segment(&[5, 7]).0), &mut changes);
        let written: Vec<_> = changes.0.iter().map(|(key, value)| (&key[..], value.is_some())).collect();
        assert_eq!(written, [(&b"N1/9"[..], true), (&b"N1/5"[..], false)]);
        segments.keep_queued(1, &RoaringTreemap::from_iter([10, 11]), &[], &mut changes);
        assert_eq!(segments.first(1), Some(11));
    }
}
