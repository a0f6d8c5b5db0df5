//! Turns the frames of a restore into ledgers.

use super::errors::of_import;
use super::history::History;
use super::incoming::{Incoming, IncomingEntry, UploadPart};
use geminga_bookie_client::ledgers::NewEntry;
use geminga_broker_backup::image::View;
use geminga_broker_rules::TopicError;
use geminga_broker_storage::managed_ledger::import::{Import, ImportedLedger};
use geminga_common::ids::{EntryId, LedgerId};
use tokio::sync::mpsc::Receiver;

/// Consecutive ledgers of one topic, or its compacted view.
pub struct Upload {
    pub(super) import: Import,
    pub(super) view: Option<View>,
    /// `None` without an object store.
    pub(super) history: Option<History>,
}

impl Upload {
    /// Stores the entries in `parts`. If it fails or is dropped, only complete ledgers remain.
    pub async fn run(self, parts: Receiver<UploadPart>) -> Result<(), TopicError> {
        let mut incoming = Incoming::new(parts);
        if let Some(view) = &self.view {
            let Some(ledger) = self.write(&mut incoming, None).await? else { return Ok(()) };
            return self
                .import
                .add_view(ledger, EntryId(view.footer), view.summary.clone())
                .await
                .map_err(of_import);
        }
        while let Some(id) = incoming.peek(0).await?.map(|entry| entry.position.ledger) {
            if let Some(history) = &self.history
                && history.store_next(&self.import, &mut incoming).await?
            {
                continue;
            }
            if let Some(ledger) = self.write(&mut incoming, Some(id)).await? {
                self.import.add(ledger).await.map_err(of_import)?;
            }
        }
        Ok(())
    }

    /// Writes the entries of one ledger, or all entries, to the topic's storage class.
    async fn write(
        &self,
        incoming: &mut Incoming,
        id: Option<LedgerId>,
    ) -> Result<Option<ImportedLedger>, TopicError> {
        let convert = |entry: IncomingEntry| NewEntry { header: entry.header, payload: entry.payload.into() };
        let Some(first) = incoming.next(id).await? else { return Ok(None) };
        let mut ledger = self.import.begin(first.position, convert(first)).await.map_err(of_import)?;
        while let Some(entry) = incoming.next(id).await? {
            ledger.append(entry.position, convert(entry)).await.map_err(of_import)?;
        }
        Ok(Some(ledger))
    }
}
