//! Reads a side ledger, on any task.

use crate::codec::Reader;
use crate::managed_ledger::refresh::BookieReader;
use crate::managed_ledger::side::{FOOTER_VERSION, SideError, SideLedger};
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_bookie_client::ledgers::LedgerView;
use geminga_bookie_client::rpc::ReadClass;
use geminga_common::ids::EntryId;
use geminga_offload::format::block;
use geminga_offload::offloader::Source;
use geminga_offload::writer::IndexedEntry;
use std::ops::Range;

const READ_BYTES_MAX: usize = 1 << 20;

/// Where a side ledger's blocks are.
#[derive(Clone, Debug, Default)]
pub struct Footer {
    /// For each block, the id after its last entry.
    pub(super) ends: Vec<u64>,
}

impl Footer {
    /// The number of blocks.
    #[must_use]
    pub fn blocks(&self) -> usize {
        self.ends.len()
    }

    /// Decodes the footer that starts at the entry `first`, and returns it with its trailer.
    pub(crate) fn decode(bytes: &Bytes, first: u64) -> Result<(Self, Bytes), SideError> {
        let mut reader = Reader(bytes);
        if reader.byte()? != FOOTER_VERSION {
            return Err(SideError::Corrupt);
        }
        let ends = (0..reader.varint()?).map(|_| reader.varint()).collect::<Result<Vec<_>, _>>()?;
        if !ends.is_sorted() || ends.last().copied().unwrap_or(0) != first {
            return Err(SideError::Corrupt);
        }
        Ok((Self { ends }, bytes.slice_ref(reader.0)))
    }

    /// The entry ids of a block.
    pub(crate) fn ids(&self, index: usize) -> Option<Range<u64>> {
        let end = *self.ends.get(index)?;
        Some(index.checked_sub(1).map_or(0, |before| self.ends[before])..end)
    }
}

/// Reads one side ledger. It keeps the ledger's ensembles, so take a new one for each piece of work.
#[derive(Clone)]
pub struct SideReader {
    bookies: BookieReader,
    view: LedgerView,
    footer: Range<u64>,
}

impl SideReader {
    pub(in crate::managed_ledger) fn new(bookies: BookieReader, side: &SideLedger) -> Self {
        let end = side.ledger.last.map_or(0, |last| last.0 + 1);
        Self { bookies, view: side.ledger.view(), footer: side.footer.0..end }
    }

    /// Reads the footer, and returns it with its trailer.
    ///
    /// # Errors
    /// The ledger cannot be read or is corrupt.
    pub async fn footer(&self) -> Result<(Footer, Bytes), SideError> {
        Footer::decode(&self.read(self.footer.clone()).await?, self.footer.start)
    }

    /// Reads the block with this index.
    ///
    /// # Errors
    /// The ledger cannot be read or has no such block.
    pub async fn block(&self, footer: &Footer, index: usize) -> Result<Bytes, SideError> {
        self.read(footer.ids(index).ok_or(SideError::Corrupt)?).await
    }

    /// The size of the ledger before a block.
    pub(crate) async fn block_offset(&self, footer: &Footer, index: usize) -> Result<u64, SideError> {
        let Some(id) = index.checked_sub(1).map(|before| EntryId(footer.ends[before])) else { return Ok(0) };
        let read = self.bookies.read(&self.view, id, id, 1, ReadClass::CatchUp).await;
        let entries = read.map_err(|error| SideError::Read(self.view.id, error))?;
        Ok(entries.first().ok_or(SideError::Corrupt)?.header.bytes_before)
    }

    fn read(&self, mut ids: Range<u64>) -> BoxFuture<'_, Result<Bytes, SideError>> {
        Box::pin(async move {
            let mut bytes = Vec::new();
            while !ids.is_empty() {
                let first = EntryId(ids.start);
                let last = EntryId(ids.end - 1);
                let read =
                    self.bookies.read(&self.view, first, last, READ_BYTES_MAX, ReadClass::CatchUp).await;
                for entry in read.map_err(|error| SideError::Read(self.view.id, error))? {
                    if ids.next() != Some(entry.id.0) {
                        return Err(SideError::Corrupt);
                    }
                    bytes.extend_from_slice(&entry.payload);
                }
            }
            Ok(bytes.into())
        })
    }
}

impl Source for SideReader {
    fn read(&self, first: EntryId, bytes_max: usize) -> BoxFuture<'_, Result<Vec<IndexedEntry>, String>> {
        Box::pin(async move {
            let last = EntryId(self.footer.end.saturating_sub(1));
            let read = self.bookies.read(&self.view, first, last, bytes_max, ReadClass::CatchUp).await;
            let entries = read.map_err(|error| error.to_string())?.into_iter().map(|read| IndexedEntry {
                publish_ms: read.header.timestamp_ms,
                first_index: read.header.first_index,
                entry: block::Entry {
                    id: read.id,
                    crc: read.crc,
                    header: read.header.encode(),
                    payload: read.payload.into_bytes(),
                },
            });
            Ok(entries.collect())
        })
    }
}
