//! The idempotent batches of a connection that are in flight or have failed.
//!
//! A producer that a partition does not know may start at any sequence number, because the topic may have been
//! created again. But it must not overtake an earlier batch, which the partition would then refuse permanently. That
//! batch can be on its way to the previous owner, so the first attempt gets a retriable error. Clients then wait for
//! their other answers, and repeat their batches in order. A repeat may start the sequence, unless it directly follows
//! an unconfirmed attempt of its predecessor.

use crate::batch::header::BatchHeader;
use kafka_protocol::messages::produce_request::PartitionProduceData;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::BuildHasher as _;
use std::sync::Arc;

/// Failed batches that are never repeated stay until there are this many.
const BATCHES_MAX: usize = 1 << 15;

/// The hash of a batch's partition and producer, and the sequence number after the batch.
pub(crate) type BatchEnd = (u64, u32);

/// A batch's flag is set from each of its attempts until the next attempt of its successor.
#[derive(Clone, Default)]
pub(crate) struct Unconfirmed(Arc<Mutex<HashMap<BatchEnd, bool>>>);

impl Unconfirmed {
    /// Records a batch if it has a sequence. Also returns whether a producer may start with it.
    pub(crate) fn insert(&self, topic: &str, data: &PartitionProduceData) -> (Option<BatchEnd>, bool) {
        let header = data.records.as_ref().and_then(|batch| BatchHeader::parse(batch).ok());
        let Some(header) = header.filter(|header| header.producer >= 0) else { return (None, false) };
        let mut ends = self.0.lock();
        let first = header.base_sequence as u32;
        let stream = ends.hasher().hash_one((topic, data.index, header.producer, header.epoch));
        let follows_attempt = ends.get_mut(&(stream, first)).is_some_and(std::mem::take);
        if ends.len() >= BATCHES_MAX {
            ends.clear();
        }
        let end = (stream, first.wrapping_add(header.records) & i32::MAX as u32);
        let is_repeat = ends.insert(end, true).is_some();
        (Some(end), is_repeat && !follows_attempt)
    }

    /// Records that a batch is stored.
    pub(crate) fn remove(&self, end: BatchEnd) {
        self.0.lock().remove(&end);
    }
}
