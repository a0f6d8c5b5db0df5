//! Entries as they are appended and read.

use bytes::Bytes;
use geminga_bookie_client::entry::{HEADER_LEN, Header, Kind, Payload};
use geminga_common::ids::Position;

/// An entry to append.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Append {
    /// The payload's format.
    pub kind: Kind,
    /// The message or batch as the producer sent it.
    pub payload: Payload,
    /// Number of messages in the entry, at least 1.
    pub messages: u32,
    /// Publish time by the producer's clock, in ms since 1970. Ignored if it is far from the broker's clock.
    pub publish_ms: u64,
    /// The number of message indexes that are left out before the entry.
    pub gap: u64,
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
    /// The format in which the entry is stored, if it was converted for its reader.
    pub converted_from: Option<Kind>,
}

impl ReadEntry {
    /// An entry as it is stored.
    #[must_use]
    pub fn new(position: Position, entry: Entry) -> Self {
        Self { position, entry, converted_from: None }
    }

    /// The topic-wide indexes of the entry's messages.
    #[must_use]
    pub fn indexes(&self) -> std::ops::Range<u64> {
        let header = &self.entry.header;
        header.first_index.0..header.first_index.0 + u64::from(header.messages)
    }

    /// The next position in the same ledger.
    #[must_use]
    pub fn after(&self) -> Position {
        Position::new(self.position.ledger, self.position.entry.next())
    }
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
    pub fn take<'a>(self, entries: impl Iterator<Item = &'a ReadEntry>) -> Vec<ReadEntry> {
        let mut bytes = 0;
        let within = |(n, e): &(usize, &ReadEntry)| {
            bytes += e.entry.size();
            *n == 0 || bytes <= self.bytes
        };
        entries.take(self.entries.max(1)).enumerate().take_while(within).map(|(_, e)| e.clone()).collect()
    }
}
