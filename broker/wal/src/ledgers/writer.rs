//! The writer of one ledger in this process's log.

use crate::buffer::Receipt;
use crate::error::Stopped;
use crate::writer::Wal;
use geminga_bookie_client::entry::Entry;
use geminga_bookie_client::ledgers::{
    AppendError, ClosePlan, LedgerView, NewEntry, Progress, ReplicationStatus, StorageClass, Writer,
    WriterEvent, WriterEvents,
};
use geminga_bookie_client::record::ClosedLedger;
use geminga_bookie_client::registry::suspects::Suspect;
use geminga_common::ids::{EntryId, LedgerId, Term};
use geminga_common::metadata::{Compare, Op};
use geminga_offload::cost::Account;
use std::sync::atomic::{AtomicU64, Ordering::Acquire, Ordering::Release};
use std::sync::{Arc, OnceLock};

/// What the log has reported.
#[derive(Default)]
struct Reports {
    acknowledged: AtomicU64,
    failure: OnceLock<AppendError>,
}

pub(super) struct LedgerWriter {
    view: LedgerView,
    /// The key of the open ledger's record.
    key: String,
    /// `None` if the log had stopped before the ledger's creation was committed.
    wal: Option<Arc<Wal>>,
    reports: Arc<Reports>,
    sent: u64,
    length: u64,
    is_closed: bool,
}

/// Closes a ledger. Its writer and its recoveries all delete `key`, so only one of them commits.
pub(super) fn close_plan(view: &LedgerView, key: &str, last: Option<EntryId>, length: u64) -> ClosePlan {
    let closed = ClosedLedger {
        id: view.id,
        last,
        length,
        term: Term(1),
        quorum: view.quorum,
        fragments: Default::default(),
        repair: Default::default(),
        wal: view.wal,
    };
    ClosePlan { closed, compares: vec![Compare::Exists(key.to_owned())], ops: vec![Op::delete(key)] }
}

impl LedgerWriter {
    pub(super) fn open(
        view: LedgerView,
        key: String,
        wal: Option<Arc<Wal>>,
        account: Arc<Account>,
        events: WriterEvents,
    ) -> Self {
        let reports = Arc::<Reports>::default();
        let ledger = view.id;
        let shared = reports.clone();
        let listener = Arc::new(move |result: Result<Receipt, Stopped>| {
            match result {
                Ok(receipt) => {
                    shared.acknowledged.store(receipt.last.0 + 1, Release);
                    account.share_log_put(receipt.share);
                }
                Err(Stopped::Fenced) => _ = shared.failure.set(AppendError::Fenced),
                Err(Stopped::Stalled) => _ = shared.failure.set(AppendError::Stalled),
            }
            events(WriterEvent::wake(ledger));
        });
        if wal.as_ref().is_none_or(|wal| wal.open(ledger, listener.clone()).is_err()) {
            listener(Err(Stopped::Fenced));
        }
        Self { view, key, wal, reports, sent: 0, length: 0, is_closed: false }
    }

    fn failure(&self) -> Option<AppendError> {
        self.reports.failure.get().cloned()
    }
}

impl Writer for LedgerWriter {
    fn ledger(&self) -> LedgerId {
        self.view.id
    }

    fn class(&self) -> StorageClass {
        StorageClass::Object
    }

    fn view(&self) -> LedgerView {
        self.view.clone()
    }

    fn append(&mut self, new: Vec<NewEntry>) -> Result<EntryId, AppendError> {
        let wal = self.wal.as_ref().filter(|_| !self.is_closed);
        let wal = wal.ok_or_else(|| self.failure().unwrap_or(AppendError::Closed))?;
        let first = self.sent;
        let count = new.len() as u64;
        let mut length = self.length;
        let number = |(NewEntry { mut header, payload }, id)| {
            header.bytes_before = length;
            let entry = Entry::new(self.view.id, EntryId(id), header, payload);
            length += entry.size() as u64;
            entry
        };
        let appended = wal.append(self.view.id, new.into_iter().zip(first..).map(number).collect());
        appended.map_err(|_| self.failure().unwrap_or(AppendError::Fenced))?;
        self.sent = first + count;
        self.length = length;
        Ok(EntryId(first))
    }

    fn on_event(&mut self, _: WriterEvent) -> Progress {
        self.progress()
    }

    fn progress(&self) -> Progress {
        // The failure is read first, so that it never hides an earlier acknowledgement.
        let failed = self.failure();
        let [lac, last_sent] =
            [self.reports.acknowledged.load(Acquire), self.sent].map(|it| it.checked_sub(1).map(EntryId));
        Progress { lac, lafr: lac, last_sent, changing: false, copies: ReplicationStatus::Full, failed }
    }

    fn probe(&mut self, _: &[Suspect]) {}

    fn plan_close(&mut self) -> Result<ClosePlan, AppendError> {
        let progress = self.progress();
        self.is_closed = true;
        if progress.failed.is_some() || !progress.drained() {
            return Err(progress.failed.unwrap_or(AppendError::Closed));
        }
        Ok(close_plan(&self.view, &self.key, progress.lac, self.length))
    }
}

impl Drop for LedgerWriter {
    fn drop(&mut self) {
        self.wal.iter().for_each(|wal| wal.release(self.view.id));
    }
}
