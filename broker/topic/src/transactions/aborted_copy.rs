//! Keeps the copy of a topic's aborted entries in the metadata store up to date.

use crate::context::TopicContext;
use bytes::Bytes;
use geminga_common::ids::TopicId;
use geminga_common::metadata::{Compare, MetaError, Op, Txn};
use geminga_common::names::TopicName;

/// The shortest time between two writes, and the time that each 1 000 bytes of a copy add to it, in milliseconds.
const PAUSE_MS: u64 = 1000;

/// Decides when the copy is written.
#[derive(Default)]
pub(super) struct AbortedCopy {
    /// The aborted entries may differ from the copy.
    pub(super) is_stale: bool,
    is_writing: bool,
    not_before_ms: u64,
}

impl AbortedCopy {
    /// When the next write is due, in milliseconds since 1970.
    pub(super) fn due_ms(&self) -> Option<u64> {
        (self.is_stale && !self.is_writing).then_some(self.not_before_ms)
    }

    pub(super) fn is_pending(&self) -> bool {
        self.is_stale || self.is_writing
    }

    pub(super) fn started(&mut self, copy: Option<&Bytes>, now_ms: u64) {
        let not_before_ms = now_ms + PAUSE_MS * (1 + copy.map_or(0, Bytes::len) as u64 / 1000);
        *self = Self { is_stale: false, is_writing: true, not_before_ms };
    }

    pub(super) fn finished(&mut self, is_written: bool) {
        self.is_writing = false;
        self.is_stale |= !is_written;
    }
}

/// Replaces or deletes the copy, unless it is current or the topic has been deleted.
pub(crate) async fn store(
    context: &TopicContext,
    (name, id): (&TopicName, TopicId),
    copy: Option<Bytes>,
) -> Result<(), MetaError> {
    let metadata = context.namespaces.metadata();
    let keys = context.namespaces.cluster_keys();
    let key = keys.aborted_copy(name.namespace(), id);
    if metadata.get(&key).await?.map(|stored| stored.value) == copy {
        return Ok(());
    }
    let txn = match copy {
        Some(copy) => {
            Txn { compares: vec![Compare::Exists(keys.topic(name))], ops: vec![Op::put(key, copy)] }
        }
        None => Txn { compares: Vec::new(), ops: vec![Op::delete(key)] },
    };
    metadata.pace(txn.bytes()).await;
    metadata.txn(txn).await.map(drop)
}
