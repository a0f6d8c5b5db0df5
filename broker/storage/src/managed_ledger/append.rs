//! The queue of unacknowledged entries. Entries are accepted, sent and acknowledged in order.
//!
//! An entry gets its timestamp when it is accepted, and its message index only when it is sent. An entry that
//! fails before it is sent therefore leaves no gap in the index.

use super::config::Config;
use super::entry::{Append, Entry, ReadEntry};
use super::error::AppendRefused;
use super::state::State;
use geminga_bookie_client::entry::{HEADER_LEN, Header, Kind, Payload};
use geminga_bookie_client::ledgers::NewEntry;
use geminga_common::clock::Mono;
use std::collections::VecDeque;

#[derive(Debug)]
struct Queued {
    kind: Kind,
    payload: Payload,
    messages: u32,
    stamp_ms: u64,
    gap: u64,
}

/// Entries that were accepted and are not yet durable.
#[derive(Debug, Default)]
pub(super) struct Appends {
    /// Accepted entries that are not yet given to a ledger writer.
    queue: VecDeque<Queued>,
    /// Entries that were given to the ledger writer and are waiting for the ack quorum, each with the gap before it.
    sent: VecDeque<(Entry, u64)>,
    /// Total header and payload bytes of the entries in `queue` and `sent`.
    bytes: usize,
    queued_messages: u64,
    /// After a permanent failure, the index of the first message whose outcome is unknown.
    first_dropped: Option<u64>,
}

impl Appends {
    /// Number of entries that are not yet sent to bookies.
    pub(super) fn queued(&self) -> usize {
        self.queue.len()
    }

    /// Number of entries that are sent to bookies and not yet acknowledged by the ack quorum.
    pub(super) fn in_flight(&self) -> usize {
        self.sent.len()
    }

    /// The index of the first message that is sent and not yet durable.
    pub(super) fn first_in_flight(&self) -> Option<u64> {
        self.sent.front().map(|(entry, gap)| entry.header.first_index.0 - gap).or(self.first_dropped)
    }

    pub(super) fn queued_messages(&self) -> u64 {
        self.queued_messages
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Checks `entries` against the limits on entry size and pending bytes, and returns their total size.
    pub(super) fn check(&self, entries: &[Append], config: &Config) -> Result<usize, AppendRefused> {
        let limit = config.entry_bytes_max;
        let mut bytes = 0;
        for (nth, entry) in entries.iter().enumerate() {
            let size = entry.payload.len();
            if size > limit {
                return Err(AppendRefused::TooLarge { nth, size, limit });
            }
            if entry.messages == 0 {
                return Err(AppendRefused::NoMessages(nth));
            }
            bytes += HEADER_LEN + size;
        }
        // The limit applies only while entries are pending, or a single call above it could never succeed.
        if self.bytes > 0 && self.bytes + bytes > config.pending_bytes_max {
            return Err(AppendRefused::Busy);
        }
        Ok(bytes)
    }

    /// Timestamps and queues `entries`. `bytes` is the size that [`Self::check`] returned.
    pub(super) fn push(&mut self, entries: Vec<Append>, bytes: usize, state: &mut State, now_ms: u64) {
        self.bytes += bytes;
        self.queued_messages +=
            entries.iter().map(|entry| entry.gap + u64::from(entry.messages)).sum::<u64>();
        self.queue.extend(entries.into_iter().map(|e| Queued {
            kind: e.kind,
            payload: e.payload,
            messages: e.messages,
            gap: e.gap,
            stamp_ms: state.stamp(e.publish_ms, now_ms),
        }));
    }

    /// Assigns the message index to the oldest queued entry, marks it as sent, and returns it for the writer.
    pub(super) fn send_next(&mut self, state: &mut State, now: Mono) -> Option<NewEntry> {
        let queued = self.queue.pop_front()?;
        self.queued_messages -= queued.gap + u64::from(queued.messages);
        state.next_index.0 += queued.gap;
        let bytes = (HEADER_LEN + queued.payload.len()) as u64;
        let header = Header {
            kind: queued.kind,
            messages: queued.messages,
            first_index: state.sent(queued.messages, bytes, queued.stamp_ms, now),
            timestamp_ms: queued.stamp_ms,
            bytes_before: 0,
        };
        self.sent.push_back((Entry { header, payload: (*queued.payload).clone() }, queued.gap));
        Some(NewEntry { header, payload: queued.payload })
    }

    /// Removes the oldest `count` sent entries, which are now durable, and returns them with their positions.
    pub(super) fn confirm(&mut self, count: usize, state: &mut State) -> Vec<ReadEntry> {
        assert!(count <= self.sent.len(), "the LAC cannot pass the last entry sent");
        let mut bytes = 0;
        let done = self.sent.drain(..count).map(|(entry, _)| {
            bytes += entry.size();
            ReadEntry::new(state.confirmed(entry.size() as u64), entry)
        });
        let done = done.collect();
        self.bytes -= bytes;
        done
    }

    /// Drops the entries that are not yet sent, and returns their number.
    pub(super) fn drop_queued(&mut self) -> u32 {
        let count = self.queue.len() as u32;
        self.queued_messages = 0;
        self.bytes -= self.queue.drain(..).map(|q| HEADER_LEN + q.payload.len()).sum::<usize>();
        count
    }

    /// Drops all entries, and returns their number.
    pub(super) fn drop_all(&mut self) -> u32 {
        let count = (self.queue.len() + self.sent.len()) as u32;
        self.first_dropped = self.first_in_flight();
        self.queued_messages = 0;
        self.queue.clear();
        self.sent.clear();
        self.bytes = 0;
        count
    }
}
