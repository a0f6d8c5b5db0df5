//! A shard's partition of `__consumer_offsets`: its committed offsets and classic groups, in Kafka's format.
//!
//! The partition is not stored. It looks like a fully compacted log: each key has the offset of its latest change, and
//! its value is encoded when it is read. Each load of the shard starts a generation with higher offsets and all keys.

use super::state::classic::Classic;
use super::state::group::{Group, Membership};
use super::state::rows::{Key, NamedPartition, OffsetRow};
use crate::batch::header::BatchHeader;
use crate::batch::records;
use bytes::{BufMut as _, Bytes};
use geminga_broker_rules::format::Record;
use geminga_broker_topic::table::RowChange;
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use tokio::sync::watch;

/// The bits of an offset that count the changes within a generation.
const CHANGE_BITS: u32 = 40;
/// The most offsets that one batch spans.
const SPAN_MAX: u64 = 1 << 20;

/// A group's id, with a partition for one of its offsets.
type FeedKey = (String, Option<NamedPartition>);

pub(super) struct Feed {
    /// Each key with the time of its change.
    by_offset: BTreeMap<u64, (FeedKey, u64)>,
    by_key: HashMap<FeedKey, u64>,
    pub(super) end: watch::Sender<u64>,
    /// The number of keys and the end after the last removal of tombstones.
    pruned: (usize, u64),
}

/// A batch with the offsets that it spans, and the offset at which to continue.
pub(crate) type FeedBatch = (Option<(Range<u64>, Bytes)>, u64);

impl Feed {
    pub(super) fn new<'a>(generation: u64, groups: impl Iterator<Item = (&'a String, &'a Group)>) -> Self {
        let mut this = Self {
            by_offset: Default::default(),
            by_key: Default::default(),
            end: watch::Sender::new(generation << CHANGE_BITS),
            pruned: Default::default(),
        };
        for (name, group) in groups.filter(|it| it.1.exists()) {
            if !group.row().uses_consumer_protocol {
                this.push((name.clone(), None), group.row().written_ms);
            }
            for (partition, row) in &group.offsets.committed {
                this.push((name.clone(), Some(partition.clone())), row.commit_ms);
            }
        }
        this
    }

    fn push(&mut self, key: FeedKey, time_ms: u64) {
        let offset = *self.end.borrow();
        self.by_key.insert(key.clone(), offset).and_then(|old| self.by_offset.remove(&old));
        self.by_offset.insert(offset, (key, time_ms));
        self.end.send_replace(offset + 1);
    }

    /// Adds the changes of one event. As in Kafka, a group's members appear when its rebalance is complete.
    pub(super) fn record(&mut self, group: &Group, changes: &[RowChange], time_ms: u64) {
        let is_settled = !group.row().uses_consumer_protocol && !group.state().is_rebalancing();
        for (name, key) in changes.iter().filter_map(|(key, _)| Key::decode(key)) {
            match key {
                Key::Offset { transaction: None, topic, partition } => {
                    self.push((name.to_owned(), Some((topic.to_owned(), partition))), time_ms)
                }
                Key::Group if is_settled => self.push((name.to_owned(), None), time_ms),
                _ => {}
            }
        }
    }

    /// Whenever the number of keys has doubled, removes the tombstones that were already there the last time.
    pub(super) fn prune<'a>(&mut self, find: impl Fn(&str) -> Option<&'a Group>) {
        if self.by_key.len() > 2 * self.pruned.0 + 1024 {
            let exists = |(name, partition): &FeedKey| {
                find(name).is_some_and(|it| {
                    partition.as_ref().is_none_or(|at| it.offsets.committed.contains_key(at))
                })
            };
            self.by_offset.retain(|offset, (key, _)| *offset >= self.pruned.1 || exists(key));
            self.by_key.retain(|_, offset| self.by_offset.contains_key(offset));
            self.pruned = (self.by_key.len(), *self.end.borrow());
        }
    }

    /// The offset and time of the first record from a time on, or with `None` of the latest record.
    pub(super) fn offset_at(&self, time_ms: Option<u64>) -> Option<(u64, u64)> {
        let mut all = self.by_offset.iter().map(|(offset, (_, time))| (*offset, *time));
        match time_ms {
            Some(time_ms) => all.find(|(_, time)| *time >= time_ms),
            None => all.rev().max_by_key(|(_, time)| *time),
        }
    }

    /// Encodes the records of the visible groups. The last one may exceed `bytes_max`.
    pub(super) fn read<'a>(
        &self,
        (from, bytes_max): (u64, usize),
        find: impl Fn(&str) -> Option<&'a Group>,
        is_visible: &dyn Fn(&str) -> bool,
    ) -> FeedBatch {
        let mut header = BatchHeader::EMPTY;
        let mut body = Vec::new();
        let mut first = None;
        let mut next = *self.end.borrow();
        for (&offset, ((name, partition), time_ms)) in
            self.by_offset.range(from..).filter(|it| is_visible(&it.1.0.0))
        {
            let nth = offset - *first.get_or_insert(offset);
            if nth >= SPAN_MAX || (nth > 0 && body.len() >= bytes_max) {
                next = offset;
                break;
            }
            let group = find(name).filter(|it| it.exists());
            let value = group.and_then(|group| match (partition, &group.membership) {
                (Some(partition), _) => group.offsets.committed.get(partition).map(offset_value),
                (None, Membership::Classic(classic)) => Some(group_value(classic)),
                (None, Membership::Consumer(consumer)) => {
                    Some(group_value(&Classic::new(consumer.row.clone())))
                }
            });
            let key = key(name, partition.as_ref());
            let nth = nth as u32;
            let record = Record {
                nth,
                key: Some(&key),
                value: value.as_deref(),
                headers: &[],
                time_ms: Some(*time_ms),
            };
            records::push(&mut header, &mut body, &record);
            header.last_delta = nth;
        }
        (
            first.map(|first| (first..first + u64::from(header.last_delta) + 1, header.seal(&body))),
            next.max(from),
        )
    }
}

fn put_text(out: &mut Vec<u8>, text: Option<&str>) {
    out.put_i16(text.map_or(-1, |it| it.len() as i16));
    out.put_slice(text.unwrap_or_default().as_bytes());
}

/// Kafka's `OffsetCommitKey` or `GroupMetadataKey`.
fn key(group: &str, partition: Option<&NamedPartition>) -> Vec<u8> {
    let mut out = vec![0, if partition.is_some() { 1 } else { 2 }];
    put_text(&mut out, Some(group));
    if let Some((topic, index)) = partition {
        put_text(&mut out, Some(topic));
        out.put_i32(*index);
    }
    out
}

/// Kafka's `OffsetCommitValue`, version 3.
fn offset_value(row: &OffsetRow) -> Vec<u8> {
    let mut out = vec![0, 3];
    out.put_i64(row.offset);
    out.put_i32(row.leader_epoch);
    put_text(&mut out, Some(&row.metadata));
    out.put_u64(row.commit_ms);
    out
}

/// Kafka's `GroupMetadataValue`, version 3.
fn group_value(Classic { row, members, .. }: &Classic) -> Vec<u8> {
    let mut out = vec![0, 3];
    put_text(&mut out, Some(&row.protocol_type));
    out.put_i32(row.epoch);
    for text in [&row.protocol, &row.leader] {
        put_text(&mut out, Some(text.as_str()).filter(|it| !it.is_empty()));
    }
    out.put_u64(row.written_ms);
    out.put_u32(members.len() as u32);
    for member in members.values() {
        let identity = &member.row.identity;
        let host = format!("/{}", member.row.identity.host);
        for text in
            [Some(&identity.id), identity.instance_id.as_ref(), Some(&identity.client_id), Some(&host)]
        {
            put_text(&mut out, text.map(String::as_str));
        }
        out.put_u32(member.row.rebalance_timeout_ms);
        out.put_u32(member.row.session_timeout_ms);
        for bytes in [member.metadata(&row.protocol).unwrap_or(&Bytes::new()), &member.row.assignment] {
            out.put_u32(bytes.len() as u32);
            out.put_slice(bytes);
        }
    }
    out
}
