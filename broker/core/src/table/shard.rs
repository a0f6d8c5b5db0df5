//! The rows of a loaded shard.
//!
//! A row is stored in a numbered slot as: byte 1 (version), the key's length (4 bytes, big endian), key, value.

use super::id::ShardId;
use crate::error::TopicError;
use crate::namespace::ownership::Grant;
use crate::reply::Reply;
use crate::topics::Topics;
use bytes::{Buf as _, Bytes};
use geminga_broker_storage::cursor::{AttachmentKey, Attachments, CursorLog, WriteError};
use geminga_common::error::Code;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

const VERSION: u8 = 1;
/// The most bytes of key and value in one row.
pub const ROW_BYTES_MAX: usize = 760 << 10;
/// The size from which [`Shard::is_full`] is true.
const SHARD_BYTES_MAX: usize = 32 << 20;
/// About the memory that a row takes beyond its stored bytes.
const ROW_OVERHEAD: usize = 100;
const LIVENESS_INTERVAL: Duration = Duration::from_millis(500);

/// Values by key.
pub type Rows = BTreeMap<Bytes, Bytes>;
/// A key with its new value, or with `None` to delete the row.
pub type RowChange = (Bytes, Option<Bytes>);

#[derive(Default)]
pub(crate) struct Slots {
    /// The slot and size of each row.
    by_key: HashMap<Bytes, (u64, usize)>,
    next: u64,
    bytes: usize,
}

impl Slots {
    /// Decodes the rows among the attachments of `owner`.
    pub(crate) fn load(
        attachments: Attachments,
        owner: &dyn std::fmt::Debug,
    ) -> Result<(Self, Rows), TopicError> {
        let corrupt =
            || TopicError::Persistence(Code::RECORD_UNREADABLE, format!("{owner:?} has a corrupt row"));
        let (mut slots, mut rows) = (Self::default(), Rows::new());
        for (key, stored) in attachments {
            let AttachmentKey::Row(slot) = key else { continue };
            let (key, value) = decode(stored.clone()).ok_or_else(corrupt)?;
            slots.insert(key.clone(), slot, &stored);
            rows.insert(key, value);
        }
        Ok((slots, rows))
    }

    fn insert(&mut self, key: Bytes, slot: u64, stored: &Bytes) {
        self.by_key.insert(key, (slot, stored.len() + ROW_OVERHEAD));
        self.bytes += stored.len() + ROW_OVERHEAD;
        self.next = self.next.max(slot + 1);
    }

    pub(crate) fn apply(&mut self, (key, value): RowChange) -> (AttachmentKey, Bytes) {
        let (slot, size) = self.by_key.remove(&key).unwrap_or((self.next, 0));
        self.bytes -= size;
        let Some(value) = value else { return (AttachmentKey::Row(slot), Bytes::new()) };
        let stored = Bytes::from([&[VERSION][..], &(key.len() as u32).to_be_bytes(), &key, &value].concat());
        self.insert(stored.slice(5..5 + key.len()), slot, &stored);
        (AttachmentKey::Row(slot), stored)
    }
}

fn decode(mut stored: Bytes) -> Option<(Bytes, Bytes)> {
    let (version, length) = (stored.try_get_u8().ok()?, stored.try_get_u32().ok()? as usize);
    (version == VERSION && length <= stored.len()).then(|| (stored.split_to(length), stored))
}

/// A shard that this broker has loaded. Its coordinator keeps the state in memory, and writes each change here.
pub struct Shard {
    id: ShardId,
    pub(crate) topics: Arc<Topics>,
    grant: Grant,
    log: CursorLog,
    slots: Mutex<Slots>,
}

impl Shard {
    pub(super) async fn load(topics: Arc<Topics>, id: ShardId) -> Result<(Self, Rows), TopicError> {
        let grant = topics.bundles.grant(&id.placement()).await?;
        let log = topics.cursor_logs.get(&grant).await?;
        let (_, attachments) = log.topic(id.topic_id()).await.map_err(|error| TopicError::storage(&error))?;
        let (slots, rows) = Slots::load(attachments, &id)?;
        Ok((Self { id, topics, grant, log, slots: Mutex::new(slots) }, rows))
    }

    /// The shard's name.
    #[must_use]
    pub fn id(&self) -> &ShardId {
        &self.id
    }

    /// The epoch under which this broker owns the shard. Every later owner has a higher one.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.grant.epoch.0
    }

    /// Queues changes at once, in order. The future need not be awaited; it completes when they and all earlier
    /// changes are durable. A crash may keep any prefix of them.
    ///
    /// Only the shard's current owner can complete a write that has a change, even the deletion of a missing row.
    /// If a row exceeds [`ROW_BYTES_MAX`], nothing is written and the error is [`TopicError::Limit`]. Any other
    /// error ends the shard.
    pub fn write(
        &self,
        changes: Vec<RowChange>,
    ) -> impl Future<Output = Result<(), TopicError>> + Send + use<> {
        let (reply, result) = Reply::channel();
        let sizes = changes.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, Bytes::len));
        if let Some(size) = sizes.max().filter(|size| *size > ROW_BYTES_MAX) {
            reply.send(Err(TopicError::Limit(format!(
                "{size} bytes of state exceed the limit of {ROW_BYTES_MAX}"
            ))));
        } else if self.is_live() {
            let done = move |result: Result<(), WriteError>| {
                reply.send(result.map_err(|error| TopicError::storage(&error)));
            };
            let mut slots = self.slots.lock();
            self.log.attach_all(
                self.id.topic_id(),
                changes.into_iter().map(|it| slots.apply(it)),
                Box::new(done),
            );
        }
        result
    }

    /// Whether the coordinator must refuse requests that add rows.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.slots.lock().bytes >= SHARD_BYTES_MAX
    }

    /// Whether this broker still owns the shard, as far as it knows, and can write it. Once false, it stays false.
    #[must_use]
    pub fn is_live(&self) -> bool {
        let context = &self.topics.context;
        self.topics.bundles.ownership.is_valid(&self.grant)
            && !self.log.has_failed()
            && !context.draining.is_cancelled()
    }

    /// Completes soon after [`Self::is_live`] has become false, or when the broker stops.
    pub async fn ended(&self) {
        let poll = async {
            while self.is_live() {
                tokio::time::sleep(LIVENESS_INTERVAL).await;
            }
        };
        self.topics.context.tasks.token().run_until_cancelled(poll).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_keeps_its_slot_and_matches_its_golden_bytes() {
        let mut slots = Slots::default();
        slots.apply(("a".into(), Some("1".into())));
        slots.apply(("bc".into(), Some("2".into())));
        let (slot, stored) = slots.apply(("bc".into(), Some("3".into())));
        assert_eq!((slot, &stored[..]), (AttachmentKey::Row(1), &b"\x01\0\0\0\x02bc3"[..]));
        assert_eq!(decode(stored.clone()), Some(("bc".into(), "3".into())));
        assert!((0..7).all(|length| decode(stored.slice(..length)).is_none()));
        assert_eq!(slots.apply(("a".into(), None)), (AttachmentKey::Row(0), Bytes::new()));
        assert_eq!(slots.bytes, stored.len() + ROW_OVERHEAD);
    }
}
