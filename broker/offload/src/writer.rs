//! Encodes the entries of a closed ledger as an object, incrementally and without I/O. Memory use is one
//! unfinished block plus the index (40 bytes per block).

use crate::format::attributes::Attributes;
use crate::format::block::{Body, Compression, Entry};
pub use crate::format::footer::ObjectLayout;
use crate::format::footer::{Footer, Row};
use crate::format::{HEADER_LEN, header};
use bytes::{Bytes, BytesMut};
use geminga_common::ids::{EntryId, MessageIndex};

/// What is known about a ledger only at its end. It replaces the values given at the start.
#[derive(Clone, Debug)]
pub struct Completed {
    /// Entry count and length.
    pub closed: LedgerTotals,
    /// See [`Attributes::closed_ms`].
    pub closed_ms: u64,
    /// See [`Attributes::record`].
    pub record: Bytes,
}

/// An entry, with the header fields that the block index needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IndexedEntry {
    /// The ledger entry as it is stored in the object.
    pub entry: Entry,
    /// When the broker received the entry, in ms since 1970.
    pub publish_ms: u64,
    /// Topic-wide index of the entry's first message.
    pub first_index: MessageIndex,
}

/// The entries do not form the expected ledger.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WriteError {
    /// An entry is missing or duplicated.
    #[error("entry out of order: got {got}, expected {wanted}")]
    Order {
        /// The entry id received.
        got: EntryId,
        /// The entry id expected.
        wanted: EntryId,
    },
    /// The entry count or total length differs from the ledger metadata.
    #[error(
        "read {entries} entries of {length} bytes, but the ledger metadata has {entries_closed} entries of \
         {length_closed} bytes"
    )]
    End {
        /// The number of entries that were read from the ledger.
        entries: u64,
        /// The total bytes of the entries that were read from the ledger.
        length: u64,
        /// Entry count in the ledger metadata.
        entries_closed: u64,
        /// Length in the ledger metadata.
        length_closed: u64,
    },
}

/// Entry count and length of a closed ledger, from its metadata.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LedgerTotals {
    /// The number of entries in the ledger; at least 1.
    pub entries: u64,
    /// The total bytes of the entries' headers and payloads.
    pub length: u64,
}

/// Encodes the entries of one ledger as an object, block by block and without I/O.
#[derive(Debug)]
pub struct ObjectWriter {
    closed: LedgerTotals,
    block_bytes: usize,
    compression: Compression,
    footer: Footer,
    body: Body,
    first: Option<(EntryId, u64, MessageIndex)>,
    offset: u64,
}

impl ObjectWriter {
    /// Creates a writer that ends a block once it holds `block_bytes` before compression.
    #[must_use]
    pub fn new(
        attributes: Attributes,
        closed: LedgerTotals,
        block_bytes: usize,
        compression: Compression,
    ) -> Self {
        let footer = Footer { attributes, rows: Vec::new(), entries: 0, length: 0, last_publish_ms: 0 };
        let body = Body::default();
        Self { closed, block_bytes, compression, footer, body, first: None, offset: HEADER_LEN as u64 }
    }

    /// Returns the object header, which must be written first.
    #[must_use]
    pub fn begin(&self) -> Bytes {
        Bytes::copy_from_slice(&header())
    }

    /// Appends the next entry. Returns a block if the entry filled one.
    ///
    /// # Errors
    /// The entry is out of order.
    pub fn push(&mut self, sourced: &IndexedEntry) -> Result<Option<Bytes>, WriteError> {
        let entry = &sourced.entry;
        let wanted = EntryId(self.footer.entries);
        if entry.id != wanted {
            return Err(WriteError::Order { got: entry.id, wanted });
        }
        self.first.get_or_insert((entry.id, sourced.publish_ms, sourced.first_index));
        self.body.push(entry);
        self.footer.entries += 1;
        self.footer.length += entry.size() as u64;
        self.footer.last_publish_ms = sourced.publish_ms;
        Ok(if self.body.len() >= self.block_bytes { self.seal().map(BytesMut::freeze) } else { None })
    }

    pub(crate) fn set_record_times(&mut self, times: Bytes) {
        self.footer.attributes.derived.record_times = times;
    }

    pub(crate) fn complete(&mut self, completed: Completed) {
        self.closed = completed.closed;
        self.footer.attributes.closed_ms = completed.closed_ms;
        self.footer.attributes.record = completed.record;
    }

    fn seal(&mut self) -> Option<BytesMut> {
        let (first, first_publish_ms, first_index) = self.first.take()?;
        let (block, crc) = self.body.seal(first, self.compression);
        let length = block.len() as u32;
        self.footer.rows.push(Row { first, first_publish_ms, first_index, offset: self.offset, length, crc });
        self.offset += u64::from(length);
        Some(block)
    }

    /// Returns the end of the object: the last partial block, the footer and the trailer.
    ///
    /// # Errors
    /// The entries written do not add up to the closed ledger.
    pub fn finish(mut self) -> Result<(Bytes, ObjectLayout), WriteError> {
        let entries = self.footer.entries;
        let length = self.footer.length;
        let LedgerTotals { entries: entries_closed, length: length_closed } = self.closed;
        if (entries, length) != (entries_closed, length_closed) || entries == 0 {
            return Err(WriteError::End { entries, length, entries_closed, length_closed });
        }
        let mut last = self.seal().unwrap_or_default();
        let (end, footer_crc) = self.footer.seal(self.offset);
        last.extend_from_slice(&end);
        let size = self.offset + end.len() as u64;
        Ok((last.freeze(), ObjectLayout { size, footer_offset: self.offset, footer_crc }))
    }
}
