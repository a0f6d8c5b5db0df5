//! Entry formats. An entry holds the bytes that the producer sent, so only the producer's protocol can parse it.

use crate::dispatch::ChunkRef;
use bytes::Bytes;
use geminga_bookie_client::entry::Kind;
use geminga_broker_storage::managed_ledger::ReadEntry;
use std::sync::Arc;

/// The properties of an entry that are not in its header.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct EntryInfo {
    /// The number of messages if the entry is a batch, else 0.
    pub batch_size: u32,
    /// The publish time by the producer's clock, in milliseconds since 1970.
    pub publish_ms: u64,
    /// The earliest time of delivery, in milliseconds since 1970.
    pub deliver_at_ms: Option<u64>,
    /// The hash of the entry's key, from [`crate::dispatch::hashing::sticky_hash`]; 0 unless it was requested.
    pub key_hash: u32,
    /// Set if the entry is one chunk of a larger message.
    pub chunk: Option<ChunkRef>,
}

/// Parses the entries of one protocol.
pub trait EntryFormat: Send + Sync {
    /// The `kind` in the header of this format's entries.
    fn kind(&self) -> Kind;

    /// Parses a payload; `None` if it is malformed. It runs on the topic's task, so it must not decompress or copy.
    fn inspect(&self, payload: &Bytes, hash_key: bool) -> Option<EntryInfo>;
}

/// The formats that a broker knows.
#[derive(Clone, Default)]
pub struct EntryFormats(pub Vec<Arc<dyn EntryFormat>>);

impl EntryFormats {
    /// Parses an entry with the format that its header names.
    #[must_use]
    pub fn inspect(&self, read: &ReadEntry, hash_key: bool) -> Option<EntryInfo> {
        let format = self.0.iter().find(|format| format.kind() == read.entry.header.kind)?;
        format.inspect(&read.entry.payload, hash_key)
    }

    /// The number of messages if the entry is a batch, else 0.
    pub(crate) fn batch_size(&self, read: &ReadEntry) -> u32 {
        self.inspect(read, false).map_or(0, |info| info.batch_size)
    }
}
