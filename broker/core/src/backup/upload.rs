//! Turns the frames of a restore into ledgers.

use super::errors::invalid;
use crate::error::TopicError;
use bytes::Bytes;
use geminga_bookie_client::entry::Header;
use geminga_bookie_client::ledgers::NewEntry;
use geminga_broker_backup::frames::{self, Frame};
use geminga_broker_backup::image::View;
use geminga_broker_storage::managed_ledger::import::{Import, ImportError, ImportedLedger};
use geminga_common::ids::{EntryId, Position};

/// Consecutive ledgers of one topic. If it is dropped, only the complete ones remain.
pub struct Upload {
    import: Import,
    view: Option<View>,
    ledger: Option<ImportedLedger>,
}

impl Upload {
    pub(super) fn new(import: Import, view: Option<View>) -> Self {
        Self { import, view, ledger: None }
    }

    /// Appends the entries in a body. The first entry of a ledger completes the previous one.
    pub async fn write(&mut self, body: Bytes) -> Result<(), TopicError> {
        for frame in frames::decode(body).map_err(invalid)? {
            let Frame::Entry(entry) = frame else { return Err(invalid("an upload must have only entries")) };
            let header = Header { bytes_before: 0, ..Header::decode(&entry.header).map_err(invalid)? };
            let appended =
                self.append(entry.position, NewEntry { header, payload: entry.payload.into() }).await;
            appended.map_err(|error| TopicError::storage(&error))?;
        }
        Ok(())
    }

    async fn append(&mut self, position: Position, entry: NewEntry) -> Result<(), ImportError> {
        if let Some(ledger) =
            self.ledger.as_mut().filter(|it| it.id() == position.ledger || self.view.is_some())
        {
            return ledger.append(position, entry).await;
        }
        if let Some(complete) = self.ledger.take() {
            self.import.add(complete).await?;
        }
        self.ledger = Some(self.import.begin(position, entry).await?);
        Ok(())
    }

    /// Completes the last ledger.
    pub async fn finish(self) -> Result<(), TopicError> {
        let added = match (self.ledger, self.view) {
            (Some(ledger), Some(view)) => {
                self.import.add_view(ledger, EntryId(view.footer), view.summary).await
            }
            (Some(ledger), None) => self.import.add(ledger).await,
            (None, _) => Ok(()),
        };
        added.map_err(|error| TopicError::storage(&error))
    }
}
