//! The task of a cursor log. It owns the ledger writer and the in-memory copy of all cursors.
//!
//! One group commit is in flight at a time, and requests that arrive during it form the next. When a rollover
//! is due, the snapshot at the start of the new ledger already contains the group's changes, so the group is
//! not written separately. Old ledgers are deleted only after the snapshot is durable;
//! `cursor/ledger_list.rs` lists the steps. Only rollovers and closes access the metadata store.

use super::deps::{ATTEMPTS, Deps};
use super::error::{Failed, WriteError};
use super::open::Opened;
use super::parts;
use super::queue::{Command, Reply, Shared};
use super::store::ChainStore;
use crate::cursor::log_state::{Cursors, ReplayError};
use crate::cursor::record::{Cursor, Packer, Record};
use crate::early_rollover::RepairRoll;
use bytes::Bytes;
use geminga_bookie_client::entry::{HEADER_LEN, Header, Kind};
use geminga_bookie_client::ledgers::{CreatePlan, NewEntry, Progress, ReplicationStatus, Writer};
use geminga_bookie_client::record::{ClosedLedger, LedgerAttributes, LedgerKind};
use geminga_common::clock::Mono;
use geminga_common::ids::{EntryId, LedgerId, MessageIndex};
use geminga_common::metadata::Txn;
use geminga_common::names::Bundle;
use std::sync::Arc;
use std::time::Duration;

/// Delay before a failed rollover, or a failed removal of obsolete ledgers, is retried.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// How long a closing ledger waits for slow replicas. Repair copies what they still lack afterwards.
const SETTLE_MAX: Duration = Duration::from_secs(1);
/// Maximum bytes of a cursor snapshot that are in flight to bookies at once. It is below the limit on how far
/// the ledger writer lets a slow bookie fall behind.
const SLICE_BYTES: usize = 2 << 20;

type Answer = Box<dyn FnOnce(Result<(), WriteError>) + Send>;

/// A group commit in flight: its last entry, and the callbacks that wait for it.
struct Group {
    last: EntryId,
    answers: Vec<Answer>,
}

/// The records and callbacks collected for the next group commit.
#[derive(Default)]
struct Batch {
    records: Vec<Record>,
    answers: Vec<Answer>,
    close: Option<Reply>,
}

enum Next {
    Wait,
    Again,
    Stop,
}

/// The state of the task that writes one cursor log.
pub(super) struct Worker {
    store: ChainStore,
    shared: Arc<Shared>,
    cursors: Cursors,
    writer: Option<Box<dyn Writer>>,
    /// The group commit in flight.
    group: Option<Group>,
    /// Size of the snapshot at the start of the open ledger.
    snapshot_bytes: u64,
    /// Bytes appended to the open ledger after its initial snapshot of all cursors.
    bytes_since: u64,
    /// Earliest time to retry a failed rollover or deletion.
    retry_at: Mono,
    repair_roll: RepairRoll,
    /// Whether records were written since the last check for an idle ledger.
    was_written: bool,
}

impl Worker {
    pub(super) fn new(deps: Deps, bundle: &Bundle, opened: Opened, shared: Arc<Shared>) -> Self {
        let Opened { chain, revision, cursors } = opened;
        Self {
            store: ChainStore::new(deps, bundle, chain, revision),
            shared,
            cursors,
            writer: None,
            group: None,
            snapshot_bytes: 0,
            bytes_since: 0,
            retry_at: Mono::ZERO,
            repair_roll: RepairRoll::default(),
            was_written: false,
        }
    }

    pub(super) async fn run(mut self) {
        let failed = loop {
            match self.step().await {
                Ok(Next::Again) => continue,
                Ok(Next::Wait) => {}
                Ok(Next::Stop) => break Failed::Closed,
                Err(failed) => {
                    tracing::warn!(
                        bundle = %self.store.bundle, error = %failed,
                        "cursor log has failed and must be reopened"
                    );
                    break failed;
                }
            }
            // No timer is needed while a group commit is in flight, because its completion wakes the task.
            let roll_at = self.repair_roll.due().filter(|_| self.group.is_none());
            let roll_at = roll_at.map(|due| due.max(self.retry_at));
            let roll_in = roll_at.map(|at| at.saturating_sub(self.now()));
            tokio::select! {
                biased;
                () = self.store.stop.cancelled() => break Failed::Closed,
                () = self.shared.wake.notified() => {}
                () = tokio::time::sleep(roll_in.unwrap_or_default()), if roll_in.is_some() => {}
            }
        };
        self.fail(&failed);
        self.shared.ended.cancel();
    }

    /// Writes a snapshot of the cursors to a new ledger and closes it, instead of serving requests.
    pub(super) async fn write_and_close(mut self) -> Result<(), Failed> {
        self.roll().await?;
        self.close().await
    }

    /// Fails the log permanently, with all pending requests.
    fn fail(&mut self, failed: &Failed) {
        let commands = {
            let mut queue = self.shared.queue.lock();
            queue.failed = Some(failed.clone());
            queue.bytes = 0;
            queue.events.clear();
            std::mem::take(&mut queue.commands)
        };
        if let Some(group) = self.group.take() {
            group.answers.into_iter().for_each(|answer| answer(Err(failed.clone().into())));
        }
        for command in commands {
            match command {
                Command::Create { reply, .. } => drop(reply.send(Err(failed.clone().into()))),
                Command::Query(_, reply) => drop(reply.send(Err(failed.clone().into()))),
                Command::Ledgers(_) | Command::All(_) => {}
                Command::AttachAll(_, reply) | Command::Write(_, reply) | Command::Close(reply) => {
                    reply.send(Err(failed.clone().into()))
                }
            }
        }
    }

    async fn step(&mut self) -> Result<Next, Failed> {
        let progress = self.poll_writer()?;
        if let Some(group) = self.group.take_if(|group| progress.is_some_and(|p| p.lac >= Some(group.last))) {
            group.answers.into_iter().for_each(|answer| answer(Ok(())));
        }
        if self.group.is_some() {
            return Ok(Next::Wait);
        }
        self.roll_for_repair().await?;
        let (commands, abandoned, checks_idle) = {
            let mut queue = self.shared.queue.lock();
            queue.bytes = 0;
            (
                std::mem::take(&mut queue.commands),
                queue.abandoned,
                std::mem::take(&mut queue.is_idle_check_due),
            )
        };
        if commands.is_empty() {
            if checks_idle && !std::mem::take(&mut self.was_written) && !self.store.has_obsolete() {
                self.close().await?;
                self.repair_roll = RepairRoll::default();
                return Ok(Next::Again);
            }
            return Ok(if abandoned { Next::Stop } else { Next::Wait });
        }
        let mut batch = Batch::default();
        commands.into_iter().for_each(|command| self.apply(command, &mut batch));
        self.write(batch.records, batch.answers).await?;
        match batch.close {
            None => Ok(Next::Again),
            Some(reply) => {
                let closed = self.close().await;
                reply.send(closed.clone().map_err(Into::into));
                closed.map(|()| Next::Stop)
            }
        }
    }

    /// Applies a command to the in-memory cursors, and adds its record and callback to the next group commit.
    fn apply(&mut self, command: Command, batch: &mut Batch) {
        match command {
            Command::Create { topic, subscription, image, reply } => {
                if self.cursors.find(topic, &subscription).is_some() {
                    let _gone = reply.send(Err(WriteError::AlreadyExists));
                    return;
                }
                let id = self.cursors.free_id();
                let record = Record::Create(Box::new(Cursor { id, topic, subscription, image }));
                self.cursors.apply(&record).expect("neither the id nor the name is in use");
                batch.records.push(record);
                batch.answers.push(Box::new(move |result| drop(reply.send(result.map(|()| id)))));
            }
            Command::Query(topic, reply) => {
                let found = (self.cursors.of_topic(topic), self.cursors.attachments(topic));
                batch.answers.push(Box::new(move |result| drop(reply.send(result.map(|()| found)))));
            }
            Command::All(reply) => {
                let all = self.cursors.clone();
                batch.answers.push(Box::new(move |result| drop(reply.send(result.map(|()| all)))));
            }
            Command::Close(reply) => batch.close = Some(reply),
            Command::AttachAll(records, reply) => {
                batch.records.extend(records.into_iter().filter(|record| self.cursors.apply(record).is_ok()));
                batch.answers.push(Box::new(move |result| reply.send(result)));
            }
            Command::Ledgers(reply) => {
                let count = |last: Option<EntryId>| last.map_or(0, |last| last.0 + 1);
                let closed = self.store.chain().closed.iter().map(|it| (it.id, count(it.last), it.length));
                let bytes = self.snapshot_bytes + self.bytes_since;
                let open = self.writer.as_mut().map(|it| (it.ledger(), count(it.progress().lac), bytes));
                drop(reply.send(closed.chain(open).collect()));
            }
            Command::Write(Record::DeleteTopic(topic), reply) if !self.cursors.has_topic(topic) => {
                batch.answers.push(Box::new(move |result| reply.send(result)));
            }
            Command::Write(record, reply) => match self.cursors.apply(&record) {
                Ok(()) => {
                    batch.records.push(record);
                    batch.answers.push(Box::new(move |result| reply.send(result)));
                }
                Err(ReplayError::UnknownCursor(id)) => reply.send(Err(WriteError::NoSuchCursor(id))),
                Err(error) => unreachable!("a cursor log record from a handle must be valid: {error}"),
            },
        }
    }

    /// Appends the records, or rolls over instead if that is due.
    async fn write(&mut self, records: Vec<Record>, answers: Vec<Answer>) -> Result<(), Failed> {
        if records.is_empty() {
            answers.into_iter().for_each(|answer| answer(Ok(())));
            return Ok(());
        }
        self.was_written = true;
        // Store the callbacks in `self.group` first, so that a failure below reports its cause to them.
        self.group = Some(Group { last: EntryId(u64::MAX), answers });
        if self.roll_is_due() && self.roll().await? {
            let group = self.group.take().expect("set above");
            group.answers.into_iter().for_each(|answer| answer(Ok(())));
            return Ok(());
        }
        if self.store.has_obsolete() && self.now() >= self.retry_at {
            self.drop_obsolete().await?;
        }
        let mut packer = Packer::default();
        records.iter().for_each(|record| packer.push(record));
        let entries = parts::split(packer.finish());
        self.bytes_since += entries.iter().map(|entry| (entry.len() + HEADER_LEN) as u64).sum::<u64>();
        let last = self.append(entries)?;
        self.group.as_mut().expect("set above").last = last;
        Ok(())
    }

    fn roll_is_due(&self) -> bool {
        if self.writer.is_none() {
            return true;
        }
        let full = self.bytes_since > self.store.deps.config.ledger_bytes_max.max(2 * self.snapshot_bytes);
        full && !self.store.has_obsolete() && self.now() >= self.retry_at
    }

    fn append(&mut self, entries: Vec<Bytes>) -> Result<EntryId, Failed> {
        let writer = self.writer.as_mut().expect("a ledger is open when something is appended");
        let header = Header {
            kind: Kind::CursorLog,
            messages: 0,
            first_index: MessageIndex(0),
            timestamp_ms: self.store.deps.clock.wall_ms(),
            bytes_before: 0,
        };
        let count = entries.len() as u64;
        let entries =
            entries.into_iter().map(|payload| NewEntry { header, payload: payload.into() }).collect();
        let first = writer.append(entries)?;
        Ok(EntryId(first.0 + count - 1))
    }

    /// Passes queued events and the bookies suspected to be down to the writer, and returns its progress.
    fn poll_writer(&mut self) -> Result<Option<Progress>, Failed> {
        let (events, suspects) = {
            let mut queue = self.shared.queue.lock();
            (std::mem::take(&mut queue.events), std::mem::take(&mut queue.suspects))
        };
        let Some(writer) = self.writer.as_mut() else { return Ok(None) };
        for suspects in suspects {
            writer.probe(&suspects);
        }
        for event in events {
            if event.ledger == writer.ledger() {
                writer.on_event(event);
            }
        }
        let progress = writer.progress();
        let wanted = progress.copies == ReplicationStatus::RepairDue;
        self.repair_roll.observe(wanted, self.now(), &mut self.store.deps.rng.lock());
        match progress.failed.clone() {
            Some(failed) => Err(failed.into()),
            None => Ok(Some(progress)),
        }
    }

    /// Waits until the writer's progress satisfies `reached`. Returns false if `limit` elapses first.
    async fn wait(
        &mut self,
        limit: Option<Duration>,
        reached: impl Fn(&Progress) -> bool,
    ) -> Result<bool, Failed> {
        let deadline = limit.map(|limit| self.now() + limit);
        loop {
            if self.poll_writer()?.is_some_and(|progress| reached(&progress)) {
                return Ok(true);
            }
            let left = deadline.map(|deadline| deadline.saturating_sub(self.now()));
            if left == Some(Duration::ZERO) {
                return Ok(false);
            }
            tokio::select! {
                biased;
                () = self.store.stop.cancelled() => return Err(Failed::Closed),
                () = self.shared.wake.notified() => {}
                () = tokio::time::sleep(left.unwrap_or_default()), if left.is_some() => return Ok(false),
            }
        }
    }

    /// Replaces an under-replicated ledger by a new one with a snapshot. The old one is deleted instead of
    /// repaired.
    async fn roll_for_repair(&mut self) -> Result<(), Failed> {
        let now = self.now();
        if self.writer.is_none() || !self.repair_roll.is_due(now) || now < self.retry_at {
            return Ok(());
        }
        // If dropping old ledgers or the rollover cannot complete now, that call sets `retry_at`.
        self.drop_obsolete().await?;
        if !self.store.has_obsolete() {
            tracing::info!(
                bundle = %self.store.bundle, reason = "repair_due",
                "rolling the cursor log over early because its open ledger is under-replicated"
            );
            if self.roll().await? {
                self.repair_roll.rolled(self.now());
            }
        }
        Ok(())
    }

    /// Opens a new ledger, writes a snapshot of all cursors to it and drops the old ledgers. Returns false if
    /// no ledger can be created now; the old one then stays in use.
    async fn roll(&mut self) -> Result<bool, Failed> {
        let Some(plan) = self.prepare().await? else {
            self.retry_at = self.now() + RETRY_AFTER;
            return Ok(false);
        };
        let mut txn = Txn { compares: plan.compares.clone(), ops: plan.ops.clone() };
        let old = self.plan_close(&mut txn).await?;
        let revision = self.store.commit(self.store.chain().rolled(old, plan.id), txn).await?;
        let shared = self.shared.clone();
        let events = move |event| {
            shared.queue.lock().events.push(event);
            shared.wake.notify_one();
        };
        self.writer = Some(self.store.deps.ledgers.writer(plan, revision, Arc::new(events)));
        self.write_snapshot().await?;
        self.store.mark_closed_obsolete();
        self.drop_obsolete().await?;
        Ok(true)
    }

    /// Allocates the next ledger's id and chooses its ensemble. On failure, returns `None` if there is an
    /// open ledger that can stay in use, and otherwise retries.
    async fn prepare(&mut self) -> Result<Option<CreatePlan>, Failed> {
        let ledgers = self.store.deps.ledgers.clone();
        for nth in 0..ATTEMPTS {
            if self.writer.is_none() {
                ledgers.prepare(ledgers.default_target()).await.map_err(Failed::NoLedger)?;
            }
            match self.store.deps.ledgers.allocate_id(self.store.chain().last()).await {
                Ok(id) => match self.store.deps.ledgers.plan_create(id, self.attributes(id)) {
                    Ok(plan) => return Ok(Some(plan)),
                    Err(error) => {
                        tracing::debug!(
                            bundle = %self.store.bundle, %error,
                            "cannot create a cursor log ledger yet"
                        )
                    }
                },
                Err(error) => {
                    tracing::debug!(
                        bundle = %self.store.bundle, %error,
                        "cannot allocate a cursor log ledger id yet"
                    )
                }
            }
            if self.writer.is_some() {
                return Ok(None);
            }
            self.store.back_off(nth).await?;
        }
        Err(Failed::Unavailable)
    }

    fn attributes(&self, id: LedgerId) -> LedgerAttributes {
        let mut chain = self.store.chain().clone();
        chain.open = None;
        LedgerAttributes {
            kind: LedgerKind::CursorLog,
            owner: self.store.bundle.clone(),
            topic: chain.rolled(None, id).log_id,
            ordinal: self.store.chain().next_ordinal,
            predecessor: self.store.chain().last(),
            owner_epoch: self.store.deps.owner_epoch,
            first_index: MessageIndex(0),
        }
    }

    /// Adds the closing of the open ledger, if there is one, to a transaction.
    async fn plan_close(&mut self, txn: &mut Txn) -> Result<Option<ClosedLedger>, Failed> {
        if self.writer.is_none() {
            return Ok(None);
        }
        self.wait(Some(SETTLE_MAX), |p| p.drained() && p.lafr == p.lac).await?;
        self.wait(None, Progress::drained).await?;
        let mut writer = self.writer.take().expect("checked above");
        let plan = writer.plan_close()?;
        txn.compares.extend(plan.compares);
        txn.ops.extend(plan.ops);
        Ok(Some(plan.closed))
    }

    async fn write_snapshot(&mut self) -> Result<(), Failed> {
        let entries = parts::split(self.cursors.snapshot());
        self.snapshot_bytes = entries.iter().map(|entry| (entry.len() + HEADER_LEN) as u64).sum();
        self.bytes_since = 0;
        let mut slice = Vec::new();
        let mut size = 0;
        let mut entries = entries.into_iter().peekable();
        while let Some(entry) = entries.next() {
            size += entry.len();
            slice.push(entry);
            if size >= SLICE_BYTES || entries.peek().is_none() {
                let last = self.append(std::mem::take(&mut slice))?;
                self.wait(None, |progress| progress.lac >= Some(last)).await?;
                size = 0;
            }
        }
        Ok(())
    }

    async fn close(&mut self) -> Result<(), Failed> {
        if let Some(group) = &self.group {
            let last = group.last;
            self.wait(None, |progress| progress.lac >= Some(last)).await?;
        }
        if let Some(group) = self.group.take() {
            group.answers.into_iter().for_each(|answer| answer(Ok(())));
        }
        let mut txn = Txn::default();
        if let Some(old) = self.plan_close(&mut txn).await? {
            self.store.commit(self.store.chain().closed(old), txn).await?;
        }
        Ok(())
    }

    async fn drop_obsolete(&mut self) -> Result<(), Failed> {
        self.store.drop_obsolete().await?;
        if self.store.has_obsolete() {
            self.retry_at = self.now() + RETRY_AFTER;
        }
        Ok(())
    }

    fn now(&self) -> Mono {
        self.store.deps.clock.mono()
    }
}
