//! Reads a closed ledger for the offloader.

use crate::managed_ledger::entry::{Entry, ReadEntry};
use crate::managed_ledger::error::ReadError;
use crate::managed_ledger::read_source::LedgerSource;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_bookie_client::rpc::ReadClass;
use geminga_common::ids::{EntryId, LedgerId, MessageIndex};
use geminga_common::low_priority::LowPriorityPool;
use geminga_offload::format::block;
use geminga_offload::offloader::Source;
use geminga_offload::writer::IndexedEntry;

/// Bytes per read when a ledger is only checked for readability.
const CHECK_BYTES: usize = 4 << 20;

/// Reads a closed ledger for its upload.
pub struct LedgerReader {
    source: LedgerSource,
    last: EntryId,
    /// The low-priority thread pool on which checksums are computed for the upload.
    pool: LowPriorityPool,
}

impl LedgerReader {
    pub(in crate::managed_ledger) fn new(source: LedgerSource, last: EntryId, pool: LowPriorityPool) -> Self {
        Self { source, last, pool }
    }

    /// Reads the whole ledger to check that it is readable.
    ///
    /// # Errors
    /// The first read that fails.
    pub async fn check_readable(&self) -> Result<(), ReadError> {
        let mut next = EntryId(0);
        while next <= self.last {
            let read = self.source.read(next, self.last, CHECK_BYTES, ReadClass::CatchUp).await?;
            let last = read.last().map_or(next, |read| read.position.entry);
            next = last.next();
        }
        Ok(())
    }

    /// The ledger's last entry, if it can be read now.
    pub async fn read_last(&self) -> Option<ReadEntry> {
        self.source.read(self.last, self.last, 1, ReadClass::CatchUp).await.ok()?.pop()
    }
}

impl Source for LedgerReader {
    fn read(&self, first: EntryId, bytes_max: usize) -> BoxFuture<'_, Result<Vec<IndexedEntry>, String>> {
        let read = self.source.read(first, self.last, bytes_max, ReadClass::CatchUp);
        let ledger = self.source.ledger();
        async move {
            let entries = read.await.map_err(|error| error.to_string())?;
            let ready = async move { entries.into_iter().map(|read| sourced(ledger, read)).collect() };
            self.pool.run(ready).await.map_err(|stopped| stopped.to_string())
        }
        .boxed()
    }
}

fn sourced(ledger: LedgerId, read: ReadEntry) -> IndexedEntry {
    let id = read.position.entry;
    let Entry { header, payload } = read.entry;
    let bytes = header.encode();
    let crc = geminga_bookie_client::entry::checksum(ledger, id, &header, &payload);
    IndexedEntry {
        entry: block::Entry { id, crc, header: bytes, payload },
        publish_ms: header.timestamp_ms,
        first_index: MessageIndex(header.first_index.0),
    }
}
