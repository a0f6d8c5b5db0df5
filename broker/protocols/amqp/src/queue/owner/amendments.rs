//! What consumers of AMQP 1.0 have added to the messages that they returned. It is only in memory.

use crate::encoding::{Compound, Value};
use crate::entry::Message;
use crate::sections::annotate;
use crate::wire::Fields;
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Beyond this, those of the oldest messages are forgotten. That also clears those of messages that have expired.
const BYTES_MAX: usize = 4 << 20;
/// Beyond this, the earlier annotations of one message are forgotten.
const ANNOTATIONS_MAX: usize = 32 << 10;
/// Counted for each message in addition to its annotations.
const OVERHEAD: usize = 64;

#[derive(Clone, Default)]
struct Amendment {
    /// An encoded map, or empty.
    annotations: Bytes,
    /// The deliveries that were returned without a failure.
    released: u32,
}

#[derive(Default)]
struct State {
    by_index: BTreeMap<u64, Amendment>,
    bytes: usize,
}

impl State {
    fn remove(&mut self, index: u64) -> Option<Amendment> {
        self.by_index.remove(&index).inspect(|it| self.bytes -= OVERHEAD + it.annotations.len())
    }
}

fn decode(map: &[u8]) -> Value<'_> {
    Value::read(&mut Fields(map)).unwrap_or_default()
}

fn merge(old: &[u8], new: &[u8]) -> Bytes {
    let keys: BTreeSet<_> = decode(new).entries().filter_map(|(key, _)| key.text()).collect();
    let old = if old.len() + new.len() > ANNOTATIONS_MAX { &[] } else { old };
    let kept = decode(old).entries().filter(|(key, _)| key.text().is_none_or(|key| !keys.contains(key)));
    let mut merged = BytesMut::new();
    Compound::of_entries(kept.chain(decode(new).entries())).map().put(&mut merged);
    merged.freeze()
}

impl Amendment {
    fn apply(&self, payload: Bytes) -> Bytes {
        let message = Message::decode(&payload).filter(|_| !self.annotations.is_empty());
        message.and_then(|message| annotate(&message, decode(&self.annotations))).unwrap_or(payload)
    }
}

/// Shared by the queue's task and its consumers.
#[derive(Clone, Default)]
pub(super) struct Amendments(Arc<Mutex<State>>);

impl Amendments {
    pub(super) fn add(&self, index: u64, has_failed: bool, annotations: &[u8]) {
        let mut state = self.0.lock();
        let mut amendment = state.remove(index).unwrap_or_default();
        amendment.released += u32::from(!has_failed);
        if !annotations.is_empty() {
            amendment.annotations = merge(&amendment.annotations, annotations);
        }
        while state.bytes > BYTES_MAX
            && let Some((&oldest, _)) = state.by_index.first_key_value()
        {
            state.remove(oldest);
        }
        state.bytes += OVERHEAD + amendment.annotations.len();
        state.by_index.insert(index, amendment);
    }

    /// Returns the payload for a redelivery, and how often the message was returned without a failure.
    pub(super) fn apply(&self, index: u64, payload: Bytes) -> (Bytes, u32) {
        let amendment = self.0.lock().by_index.get(&index).cloned().unwrap_or_default();
        (amendment.apply(payload), amendment.released)
    }

    /// Forgets a message that leaves the queue.
    pub(super) fn remove(&self, index: u64) {
        self.0.lock().remove(index);
    }
}
