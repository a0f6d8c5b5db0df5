//! Writes a side ledger, on any task.

use super::reader::Footer;
use crate::codec::put_varint;
use crate::managed_ledger::deps::Deps;
use crate::managed_ledger::side::writers::Registration;
use crate::managed_ledger::side::{
    ENTRY_BYTES_MAX, FOOTER_VERSION, FinishedSide, Purpose, SideError, SideLedger,
};
use bytes::Bytes;
use geminga_bookie_client::entry::{Header, Kind};
use geminga_bookie_client::ledgers::{NewEntry, Progress, StorageClass, Target, Writer, WriterEvent};
use geminga_bookie_client::record::LedgerAttributes;
use geminga_common::ids::{EntryId, LedgerId, MessageIndex};
use geminga_common::metadata::{Compare, Op, Txn, TxnOutcome};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// The most unacknowledged entries. This limits both memory and the delay for the bookies' other writes.
const WINDOW: u64 = 16;
/// The same on object storage, where an acknowledgement takes far longer.
const OBJECT_WINDOW: u64 = 256;
/// How long a complete ledger waits for slow replicas. Repair copies what they still lack afterwards.
const SETTLE_MAX: Duration = Duration::from_secs(1);

/// Creates side ledgers for one topic.
#[derive(Clone)]
pub struct SideFactory {
    pub(in crate::managed_ledger) deps: Deps,
    pub(in crate::managed_ledger) attributes: LedgerAttributes,
    pub(in crate::managed_ledger) target: Target,
}

impl SideFactory {
    /// Creates an empty ledger.
    ///
    /// # Errors
    /// See [`SideError`].
    pub async fn create(&self) -> Result<SideWriter, SideError> {
        self.create_above(None).await
    }

    pub(in crate::managed_ledger) async fn create_above(
        &self,
        id: Option<LedgerId>,
    ) -> Result<SideWriter, SideError> {
        let deps = &self.deps;
        let id = deps.ledgers.allocate_id(id).await?;
        deps.ledgers.prepare(self.target).await?;
        let plan = deps.ledgers.plan_create_with(id, self.attributes.clone(), self.target, None)?;
        let registration = deps.side_writers.register(id);
        let key = deps.keys.side_writer(id);
        let mut txn = Txn { compares: [&deps.guard[..], &plan.compares].concat(), ops: plan.ops.clone() };
        txn.ops.push(Op::put(key.clone(), deps.side_writers.broker()));
        let TxnOutcome::Committed(revision) = deps.meta.txn(txn).await? else {
            return Err(SideError::NotOwner);
        };
        let events = Arc::<Events>::default();
        let sender = events.clone();
        let send = move |event| {
            sender.queue.lock().push(event);
            sender.filled.notify_one();
        };
        Ok(SideWriter {
            writer: deps.ledgers.writer(plan, revision, Arc::new(send)),
            events,
            timestamp_ms: deps.clock.wall_ms(),
            entries: 0,
            footer: Footer::default(),
            claim: Txn {
                compares: vec![Compare::ModRevision(key.clone(), revision)],
                ops: vec![Op::delete(key)],
            },
            registration,
        })
    }
}

/// The ledger writer's events. The entries in flight bound their number.
#[derive(Default)]
struct Events {
    queue: Mutex<Vec<WriterEvent>>,
    filled: Notify,
}

/// An open side ledger. If it is dropped, the ledger is deleted.
pub struct SideWriter {
    writer: Box<dyn Writer>,
    events: Arc<Events>,
    timestamp_ms: u64,
    entries: u64,
    footer: Footer,
    /// Removes the key that names this writer, unless the ledger has been given up as abandoned.
    claim: Txn,
    registration: Registration,
}

impl SideWriter {
    /// Appends a block.
    ///
    /// # Errors
    /// The ledger can no longer be written.
    pub async fn block(&mut self, block: Bytes) -> Result<(), SideError> {
        self.append(block).await?;
        self.footer.ends.push(self.entries);
        Ok(())
    }

    /// Where the blocks so far are.
    #[must_use]
    pub fn footer(&self) -> Footer {
        self.footer.clone()
    }

    /// Appends the footer, and waits until the whole ledger is durable.
    ///
    /// # Errors
    /// The ledger can no longer be written.
    pub async fn finish(
        mut self,
        purpose: Purpose,
        trailer: &[u8],
        summary: Bytes,
    ) -> Result<FinishedSide, SideError> {
        let footer = EntryId(self.entries);
        let mut bytes = vec![FOOTER_VERSION];
        put_varint(&mut bytes, self.footer.blocks() as u64);
        self.footer.ends.iter().for_each(|end| put_varint(&mut bytes, *end));
        bytes.extend_from_slice(trailer);
        self.append(bytes.into()).await?;
        self.close(purpose, footer, summary).await
    }

    /// Completes a ledger whose footer has been appended, and waits until it is durable.
    ///
    /// # Errors
    /// The ledger can no longer be written.
    pub async fn close(
        mut self,
        purpose: Purpose,
        footer: EntryId,
        summary: Bytes,
    ) -> Result<FinishedSide, SideError> {
        let replicated = self.wait(|progress| progress.drained() && progress.lafr == progress.lac);
        tokio::time::timeout(SETTLE_MAX, replicated).await.unwrap_or(Ok(()))?;
        self.wait(Progress::drained).await?;
        let plan = self.writer.plan_close()?;
        let mut close = self.claim;
        close.compares.extend(plan.compares);
        close.ops.extend(plan.ops);
        let side = SideLedger { purpose, ledger: plan.closed, footer, summary };
        Ok(FinishedSide { side, close, _registration: self.registration })
    }

    /// Appends bytes without ending a block. The entries of another side ledger keep their ids when copied so.
    ///
    /// # Errors
    /// The ledger can no longer be written.
    pub async fn append(&mut self, mut bytes: Bytes) -> Result<(), SideError> {
        let header = Header {
            kind: Kind::Block,
            messages: 0,
            first_index: MessageIndex(0),
            timestamp_ms: self.timestamp_ms,
            bytes_before: 0,
        };
        let window = if self.writer.class() == StorageClass::Object { OBJECT_WINDOW } else { WINDOW };
        while !bytes.is_empty() {
            let sent = self.entries;
            self.wait(|progress| progress.lac.map_or(0, |lac| lac.0 + 1) + window > sent).await?;
            let payload = bytes.split_to(bytes.len().min(ENTRY_BYTES_MAX)).into();
            self.writer.append(vec![NewEntry { header, payload }])?;
            self.entries += 1;
        }
        Ok(())
    }

    /// Appends entries with their own headers. Returns when all but the last `window` entries are durable.
    pub(in crate::managed_ledger) async fn append_entries(
        &mut self,
        entries: Vec<NewEntry>,
        window: u64,
    ) -> Result<(), SideError> {
        self.entries += entries.len() as u64;
        self.writer.append(entries)?;
        let sent = self.entries;
        self.wait(|progress| progress.lac.map_or(0, |lac| lac.0 + 1) + window >= sent).await
    }

    async fn wait(&mut self, is_reached: impl Fn(&Progress) -> bool) -> Result<(), SideError> {
        loop {
            let progress = self.writer.progress();
            if let Some(error) = progress.failed {
                return Err(error.into());
            }
            if is_reached(&progress) {
                return Ok(());
            }
            self.events.filled.notified().await;
            let events = std::mem::take(&mut *self.events.queue.lock());
            for event in events {
                self.writer.on_event(event);
            }
        }
    }
}
