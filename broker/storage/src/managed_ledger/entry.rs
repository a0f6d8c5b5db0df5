//! Entries as they are appended and read.

use bytes::Bytes;
use geminga_bookie_client::entry::{HEADER_LEN, Header, Payload};
use geminga_common::ids::Position;

/// An entry to append.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Append {
    /// The message or batch as the producer sent it, starting at the Pulsar protocol's magic number and CRC.
    pub payload: Payload,
    /// Number of messages in the entry, at least 1.
    pub messages: u32,
    /// Publish time by the producer's clock, in ms since 1970. Ignored if it is far from the broker's clock.
    pub publish_ms: u64,
}

/// A stored entry. Cloning shares the payload.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// Message count, index of the first message, and timestamp.
    pub header: Header,
    /// The payload as it was appended.
    pub payload: Bytes,
}

impl Entry {
    /// The size of the entry's header and payload in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        HEADER_LEN + self.payload.len()
    }
}

/// An entry with its position.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadEntry {
    /// The entry's position in the topic.
    pub position: Position,
    /// The entry's header and payload.
    pub entry: Entry,
}

/// Limits for one read. A read always returns at least one entry, whatever its size.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadLimit {
    /// Maximum number of entries.
    pub entries: usize,
    /// Maximum total bytes of headers and payloads. Only the first entry may exceed it.
    pub bytes: usize,
}

impl ReadLimit {
    /// A read limit that returns exactly one entry.
    pub(super) const ONE: Self = Self { entries: 1, bytes: 0 };

    /// Clones the longest prefix of `entries` that is within the limit.
    pub(super) fn take<'a>(self, entries: impl Iterator<Item = &'a ReadEntry>) -> Vec<ReadEntry> {
        let mut bytes = 0;
        let within = |(n, e): &(usize, &ReadEntry)| {
            bytes += e.entry.size();
            *n == 0 || bytes <= self.bytes
        };
        entries.take(self.entries.max(1)).enumerate().take_while(within).map(|(_, e)| e.clone()).collect()
    }
}
