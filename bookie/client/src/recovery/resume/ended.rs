//! A fenced ledger that can only be read and closed. Its owner closes it in the transaction that opens the next one.

use crate::ledgers::{
    AppendError, ClosePlan, LedgerView, NewEntry, Progress, ReplicationStatus, StorageClass, Writer,
    WriterEvent,
};
use crate::registry::suspects::Suspect;
use geminga_common::ids::{EntryId, LedgerId};

pub(super) struct EndedLedger(pub(super) ClosePlan);

impl Writer for EndedLedger {
    fn ledger(&self) -> LedgerId {
        self.0.closed.id
    }

    fn class(&self) -> StorageClass {
        StorageClass::Bookkeeper
    }

    fn view(&self) -> LedgerView {
        self.0.closed.view()
    }

    fn append(&mut self, _: Vec<NewEntry>) -> Result<EntryId, AppendError> {
        Err(AppendError::Closed)
    }

    fn on_event(&mut self, _: WriterEvent) -> Progress {
        self.progress()
    }

    fn progress(&self) -> Progress {
        let last = self.0.closed.last;
        let copies = if self.0.closed.repair.is_empty() {
            ReplicationStatus::Full
        } else {
            ReplicationStatus::RepairDue
        };
        Progress { lac: last, lafr: last, last_sent: last, changing: false, copies, failed: None }
    }

    fn probe(&mut self, _: &[Suspect]) {}

    fn plan_close(&mut self) -> Result<ClosePlan, AppendError> {
        Ok(self.0.clone())
    }
}
