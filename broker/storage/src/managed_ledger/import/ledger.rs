//! Writes one imported ledger to the bookies or to the write-ahead log.

use super::ImportError;
use crate::managed_ledger::side::{FinishedSide, Purpose};
use crate::managed_ledger::side_io::SideWriter;
use bytes::Bytes;
use geminga_bookie_client::entry::Header;
use geminga_bookie_client::ledgers::{NewEntry, StorageClass};
use geminga_common::ids::{EntryId, LedgerId, Position};
use std::collections::VecDeque;

/// Entries are sent in batches of this size.
const BATCH_BYTES: usize = 1 << 20;

/// A ledger that is being imported. If it is dropped, it is deleted.
pub struct ImportedLedger {
    writer: SideWriter,
    next: Position,
    pub(super) first: Header,
    pub(super) last_ms: u64,
    batch: Vec<NewEntry>,
    batch_bytes: usize,
    /// The number of entries in each batch that may not be durable yet.
    in_flight: VecDeque<u64>,
    in_flight_max: usize,
}

impl ImportedLedger {
    /// `id` is the ledger's id in the backup, and `first` the header of its first entry.
    pub(super) fn new(writer: SideWriter, class: StorageClass, id: LedgerId, first: Header) -> Self {
        Self {
            writer,
            next: Position::new(id, EntryId(0)),
            first,
            last_ms: 0,
            batch: Vec::new(),
            batch_bytes: 0,
            in_flight: VecDeque::new(),
            // An acknowledgement from object storage takes far longer.
            in_flight_max: if class == StorageClass::Object { 32 } else { 2 },
        }
    }

    /// The ledger's id in the backup.
    #[must_use]
    pub fn id(&self) -> LedgerId {
        self.next.ledger
    }

    /// Appends the next entry.
    pub async fn append(&mut self, position: Position, entry: NewEntry) -> Result<(), ImportError> {
        if position != self.next {
            return Err(ImportError::Order(position));
        }
        self.next.entry = position.entry.next();
        self.last_ms = entry.header.timestamp_ms;
        self.batch_bytes += geminga_bookie_client::entry::HEADER_LEN + entry.payload.len();
        self.batch.push(entry);
        if self.batch_bytes >= BATCH_BYTES { self.send().await } else { Ok(()) }
    }

    async fn send(&mut self) -> Result<(), ImportError> {
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        self.in_flight.truncate(self.in_flight_max - 1);
        self.in_flight.push_front(batch.len() as u64);
        Ok(self.writer.append_entries(batch, self.in_flight.iter().sum()).await?)
    }

    pub(super) async fn close(
        mut self,
        footer: EntryId,
        summary: Bytes,
    ) -> Result<FinishedSide, ImportError> {
        if !self.batch.is_empty() {
            self.send().await?;
        }
        Ok(self.writer.close(Purpose::Compacted, footer, summary).await?)
    }
}
