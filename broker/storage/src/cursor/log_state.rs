//! The in-memory cursors of a bundle, and the replay of a cursor log. No I/O.
//!
//! A log is a chain of ledgers, each of which starts with a snapshot of all cursors. [`Replay`] processes the
//! entries of all listed ledgers in order. A snapshot takes effect at its end record. After a crash during a
//! snapshot, the partial snapshot is discarded and the earlier ledgers supply the state: they are dropped
//! only after a complete snapshot is durable.

use super::id::CursorId;
use super::record::{self, AttachmentKey, Cursor, CursorImage, Packer, Record};
use crate::codec::{DecodeError, Properties};
use bytes::Bytes;
use geminga_common::ids::TopicId;
use geminga_common::names::SubscriptionName;
use std::collections::{BTreeMap, BTreeSet};

/// Why a cursor log cannot be replayed. No part of it may be used then, because acks would be lost silently.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReplayError {
    /// A cursor log entry cannot be decoded.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// A record refers to a cursor that does not exist.
    #[error("cursor log refers to unknown cursor {0}")]
    UnknownCursor(CursorId),
    /// A cursor is created twice.
    #[error("cursor log creates cursor {0} twice")]
    Twice(CursorId),
    /// A snapshot record is out of place, or the snapshot's cursor count is wrong.
    #[error("cursor log has an invalid snapshot")]
    Snapshot,
}

/// The attachments of one topic.
pub type Attachments = BTreeMap<AttachmentKey, Bytes>;

/// All cursors and attachments of a bundle.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Cursors {
    cursors: BTreeMap<CursorId, Cursor>,
    names: BTreeMap<TopicId, BTreeMap<SubscriptionName, CursorId>>,
    attachments: BTreeMap<TopicId, Attachments>,
    next_id: u64,
}

impl Cursors {
    /// An empty set of cursors whose first free cursor id is `next_id`.
    #[must_use]
    pub(super) fn starting_at(next_id: u64) -> Self {
        Self { next_id, ..Self::default() }
    }

    /// The number of cursors.
    #[must_use]
    pub fn len(&self) -> usize {
        self.cursors.len()
    }

    /// Whether there are no cursors and no attachments.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.cursors.is_empty() && self.attachments.is_empty()
    }

    /// An id for a new cursor.
    #[must_use]
    pub fn free_id(&self) -> CursorId {
        CursorId(self.next_id)
    }

    /// The cursor of a subscription.
    #[must_use]
    pub fn find(&self, topic: TopicId, subscription: &SubscriptionName) -> Option<CursorId> {
        self.names.get(&topic)?.get(subscription).copied()
    }

    /// Whether a topic has cursors or attachments.
    #[must_use]
    pub fn has_topic(&self, topic: TopicId) -> bool {
        self.names.contains_key(&topic) || self.attachments.contains_key(&topic)
    }

    /// The topics that have cursors or attachments.
    #[must_use]
    pub fn topics(&self) -> BTreeSet<TopicId> {
        self.names.keys().chain(self.attachments.keys()).copied().collect()
    }

    /// The attachments of a topic.
    #[must_use]
    pub fn attachments(&self, topic: TopicId) -> Attachments {
        self.attachments.get(&topic).cloned().unwrap_or_default()
    }

    /// The subscriptions of a topic.
    #[must_use]
    pub fn of_topic(&self, topic: TopicId) -> Vec<(SubscriptionName, CursorId, CursorImage)> {
        let Some(names) = self.names.get(&topic) else { return Vec::new() };
        names.iter().map(|(name, id)| (name.clone(), *id, self.cursors[id].image.clone())).collect()
    }

    /// A copy with only the cursors and attachments of the selected topics.
    #[must_use]
    pub fn of_topics(&self, is_selected: impl Fn(TopicId) -> bool) -> Self {
        let mut selected = Self::starting_at(self.next_id);
        for cursor in self.cursors.values().filter(|cursor| is_selected(cursor.topic)) {
            selected.insert(cursor).expect("ids and names are unique in the original");
        }
        selected.attachments = self.attachments.clone();
        selected.attachments.retain(|topic, _| is_selected(*topic));
        selected
    }

    /// Applies a cursor log record to the cursors. [`Replay`] handles the start and end of snapshots.
    ///
    /// # Errors
    /// The record is invalid in the current state.
    pub fn apply(&mut self, record: &Record) -> Result<(), ReplayError> {
        match record {
            Record::Create(cursor) | Record::State(cursor) => self.insert(cursor)?,
            Record::Delta(id, delta) => {
                let image = self.image(*id)?;
                image.acked.apply(delta);
                if let Some(properties) = &delta.ack_properties {
                    image.ack_properties.clone_from(properties);
                }
            }
            Record::Reset(id, acked) => {
                let image = self.image(*id)?;
                image.acked = acked.clone();
                image.ack_properties.clear();
                if let Some(attachments) = self.attachments.get_mut(&self.cursors[id].topic) {
                    attachments.retain(|key, _| !matches!(key, AttachmentKey::Attempts(of, _) if of == id));
                }
                self.attach(self.cursors[id].topic, AttachmentKey::RedeliveryCounts(*id), Bytes::new());
            }
            Record::Delete(id) => {
                let cursor = self.cursors.remove(id).ok_or(ReplayError::UnknownCursor(*id))?;
                if let Some(attachments) = self.attachments.get_mut(&cursor.topic) {
                    attachments.retain(|key, _| key.cursor() != Some(*id));
                    if attachments.is_empty() {
                        self.attachments.remove(&cursor.topic);
                    }
                }
                if let Some(names) = self.names.get_mut(&cursor.topic) {
                    names.remove(&cursor.subscription);
                    if names.is_empty() {
                        self.names.remove(&cursor.topic);
                    }
                }
            }
            Record::Attach(topic, key, value) => {
                if let Some(id) = key.cursor() {
                    self.image(id)?;
                }
                self.attach(*topic, *key, value.clone());
            }
            Record::DeleteTopic(topic) => {
                self.attachments.remove(topic);
                for id in self.names.remove(topic).into_iter().flat_map(BTreeMap::into_values) {
                    self.cursors.remove(&id);
                }
            }
            Record::Properties(id, properties) => self.image(*id)?.properties = Properties::clone(properties),
            Record::SnapshotBegin | Record::SnapshotEnd(_) => return Err(ReplayError::Snapshot),
        }
        Ok(())
    }

    /// Encodes a snapshot of all cursors as entry payloads.
    #[must_use]
    pub fn snapshot(&self) -> Vec<Bytes> {
        let mut packer = Packer::default();
        packer.push(&Record::SnapshotBegin);
        for cursor in self.cursors.values() {
            packer.push(&Record::State(Box::new(cursor.clone())));
        }
        for (topic, attachments) in &self.attachments {
            attachments
                .iter()
                .for_each(|(key, value)| packer.push(&Record::Attach(*topic, *key, value.clone())));
        }
        packer.push(&Record::SnapshotEnd(self.cursors.len() as u64));
        packer.finish()
    }

    fn attach(&mut self, topic: TopicId, key: AttachmentKey, value: Bytes) {
        if !value.is_empty() {
            self.attachments.entry(topic).or_default().insert(key, value);
        } else if let Some(attachments) = self.attachments.get_mut(&topic) {
            attachments.remove(&key);
            if attachments.is_empty() {
                self.attachments.remove(&topic);
            }
        }
    }

    fn insert(&mut self, cursor: &Cursor) -> Result<(), ReplayError> {
        if self.cursors.contains_key(&cursor.id) || self.find(cursor.topic, &cursor.subscription).is_some() {
            return Err(ReplayError::Twice(cursor.id));
        }
        let names = self.names.entry(cursor.topic).or_default();
        names.insert(cursor.subscription.clone(), cursor.id);
        self.cursors.insert(cursor.id, cursor.clone());
        self.next_id = self.next_id.max(cursor.id.0.saturating_add(1));
        Ok(())
    }

    fn image(&mut self, id: CursorId) -> Result<&mut CursorImage, ReplayError> {
        self.cursors.get_mut(&id).map(|cursor| &mut cursor.image).ok_or(ReplayError::UnknownCursor(id))
    }
}

/// Rebuilds a bundle's cursors from the entries of its cursor log.
#[derive(Debug, Default)]
pub struct Replay {
    cursors: Cursors,
    /// The snapshot being read, and how many cursors it has so far.
    snapshot: Option<(Cursors, u64)>,
}

impl Replay {
    /// Discards any incomplete snapshot of the previous ledger. Call it before replaying each ledger.
    pub fn begin_ledger(&mut self) {
        self.snapshot = None; // discard a partial snapshot; earlier ledgers hold the same state
    }

    /// Replays the next entry.
    ///
    /// # Errors
    /// The log is corrupt.
    pub fn entry(&mut self, payload: &[u8]) -> Result<(), ReplayError> {
        record::decode(payload)?.iter().try_for_each(|record| self.record(record))
    }

    /// Whether the entries replayed so far end in the middle of a snapshot.
    pub(super) fn is_cut(&self) -> bool {
        self.snapshot.is_some()
    }

    /// Returns the replayed cursors.
    #[must_use]
    pub fn finish(self) -> Cursors {
        self.cursors
    }

    fn record(&mut self, record: &Record) -> Result<(), ReplayError> {
        match (record, &mut self.snapshot) {
            (Record::SnapshotBegin, None) => self.snapshot = Some((Cursors::default(), 0)),
            (Record::SnapshotEnd(expected), Some((whole, count))) if expected == count => {
                // Continue from the highest id seen, so that a deleted cursor's id is not reused.
                let next_id = whole.next_id.max(self.cursors.next_id);
                self.cursors = Cursors { next_id, ..std::mem::take(whole) };
                self.snapshot = None;
            }
            (Record::State(_), Some((whole, count))) => {
                *count += 1;
                whole.apply(record)?;
            }
            (Record::Delta(..) | Record::Attach(..), Some((whole, _))) => whole.apply(record)?,
            (Record::State(_) | Record::SnapshotBegin | Record::SnapshotEnd(_), _) | (_, Some(_)) => {
                return Err(ReplayError::Snapshot);
            }
            (_, None) => self.cursors.apply(record)?,
        }
        Ok(())
    }
}
