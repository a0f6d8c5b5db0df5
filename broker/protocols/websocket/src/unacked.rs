//! The messages that a WebSocket consumer has received and not acknowledged, and when each is redelivered.

use crate::gateway::{EntryId, MessageId};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

struct Held {
    chunks: Vec<EntryId>,
    redeliver_at: Option<Instant>,
    is_rejected: bool,
}

#[derive(Default)]
pub(super) struct Unacked {
    messages: BTreeMap<MessageId, Held>,
    timers: BTreeSet<(Instant, MessageId)>,
    /// The number of messages with a negative acknowledgement.
    rejected: usize,
}

impl Unacked {
    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }

    /// The number of messages that the client has not answered in any way.
    pub(super) fn unanswered(&self) -> usize {
        self.messages.len() - self.rejected
    }

    pub(super) fn insert(&mut self, id: MessageId, chunks: Vec<EntryId>, redeliver_at: Option<Instant>) {
        self.put(id, Held { chunks, redeliver_at, is_rejected: false });
    }

    fn put(&mut self, id: MessageId, held: Held) {
        self.remove(id);
        self.timers.extend(held.redeliver_at.map(|at| (at, id)));
        self.rejected += usize::from(held.is_rejected);
        self.messages.insert(id, held);
    }

    /// Removes a message, and returns the entries of its earlier chunks.
    pub(super) fn remove(&mut self, id: MessageId) -> Option<Vec<EntryId>> {
        let held = self.messages.remove(&id)?;
        self.rejected -= usize::from(held.is_rejected);
        if let Some(at) = held.redeliver_at {
            self.timers.remove(&(at, id));
        }
        Some(held.chunks)
    }

    /// Records a negative acknowledgement. One for an unknown message changes nothing: that message is already
    /// on its way again.
    pub(super) fn reject(&mut self, id: MessageId, redeliver_at: Instant) {
        if let Some(chunks) = self.remove(id) {
            self.put(id, Held { chunks, redeliver_at: Some(redeliver_at), is_rejected: true });
        }
    }

    /// The message that is redelivered next, and when.
    pub(super) fn next_due(&self) -> Option<(Instant, MessageId)> {
        self.timers.first().copied()
    }

    /// Removes all messages of the entry of `id`, or of its whole partition.
    pub(super) fn remove_redelivered(&mut self, id: MessageId, whole_partition: bool) {
        let first =
            MessageId { entry: if whole_partition { EntryId(0, 0) } else { id.entry }, batch: None, ..id };
        let is_covered = |other: &MessageId| {
            other.partition == id.partition && (whole_partition || other.entry == id.entry)
        };
        while let Some(next) = self.messages.range(first..).next().map(|(id, _)| *id).filter(is_covered) {
            self.remove(next);
        }
    }
}
