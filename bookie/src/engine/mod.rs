//! The running store: threads around a [`Store`].
//!
//! Requests wait in a queue, the inbox. A journal thread takes some of them, admits (checks and accepts)
//! them, writes their records as one batch and responds, while other journal threads handle the following
//! batches. An add on an idle store therefore costs one wake-up. The inbox lock is held briefly. The shard
//! lock is held for admission, never across disk I/O. Callbacks never run under a lock.
//!
//! Each shard also has a flusher, a journal file preparer, a maintenance thread and reader threads.

mod background;
mod deletion_pacer;
mod inbox;
mod journal;
mod low_priority;
mod pacing;
mod read_throttle;
mod reads;
mod write_pacer;

use crate::config::Config;
use crate::format::accepted_losses::{AcceptedLoss, has_accepted_loss};
use crate::metrics::{EngineGauges, Histograms};
use crate::query::ReadStart;
use crate::shard::{AddCallback, AddSample, ControlDone, Op, Status};
use crate::store::{Accepted, LossFindings, LossView, OpenError, Progress, Store, open_all};
use crate::{DiskSpace, StoreStats};
use background::Background;
use geminga_bookie_client::entry::Entry;
use geminga_bookie_client::registry::settings::ScrubReport;
use geminga_bookie_client::rpc::{
    Add, AddDone, AddError, ControlError, IdRange, LISTED_MAX, LedgerEnd, LedgerStat, ListedLedger, Presence,
    Read, ReadAnswer, ReadClass, Tail,
};
use geminga_common::clock::{Clock, Mono};
use geminga_common::disk::Disk;
use geminga_common::ids::{BookieId, EntryId, Incarnation, LedgerId, Term};
use geminga_common::tasks::{OnFailure, TaskGroup};
use geminga_common::{span, trace::traced};
use inbox::Inbox;
use low_priority::LowPriorityReaders;
use parking_lot::{Condvar, Mutex};
use read_throttle::Latency;
use reads::Jobs;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use tokio::sync::watch;

/// Whether a bookie's store is serving normally, has lost data or has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Health {
    /// The store serves reads and writes.
    Serving,
    /// The store has lost acknowledged data. It serves the remaining entries, never answers `NotFound`, and
    /// rejects writes.
    DataLoss,
    /// A write or sync failed. All requests fail, and the process should exit.
    Failed,
}

/// Health, disk usage, corruption counts and metrics of the whole store. All shards update it.
struct SharedStatus {
    health: watch::Sender<Health>,
    rooms: Mutex<Vec<DiskSpace>>,
    room: watch::Sender<DiskSpace>,
    /// The number of corrupt segment blocks and footers in each shard.
    damages: Mutex<Vec<u64>>,
    damage: watch::Sender<u64>,
    /// Signals that a shard's scrubber has stored its progress.
    scrubbed: watch::Sender<()>,
    histograms: Histograms,
}

impl SharedStatus {
    fn fail(&self) {
        self.health.send_if_modified(|health| std::mem::replace(health, Health::Failed) != Health::Failed);
    }

    /// Records the number of corrupt blocks and footers in a shard.
    fn damage(&self, shard: usize, damage: u64) {
        let mut damages = self.damages.lock();
        damages[shard] = damage;
        let all = damages.iter().sum();
        self.damage.send_if_modified(|known| std::mem::replace(known, all) != all);
    }

    fn damage_of(&self, shard: usize) -> u64 {
        self.damages.lock()[shard]
    }

    fn room(&self, shard: usize, room: DiskSpace) {
        let mut rooms = self.rooms.lock();
        rooms[shard] = room;
        let fullest = rooms.iter().copied().max().unwrap_or_default();
        self.room.send_if_modified(|known| std::mem::replace(known, fullest) != fullest);
    }
}

struct Core {
    store: Store,
    inbox: Mutex<Inbox>,
    background: Mutex<Background>,
    flusher: Condvar,
    preparer: Condvar,
    jobs: Mutex<Jobs>,
    readers: Condvar,
    maintainer: Condvar,
    deletion: Mutex<deletion_pacer::DeletionPacer>,
    low_priority: LowPriorityReaders,
    /// Whether a low-priority thread has been given segment blocks to scrub and has not finished yet.
    scrubbing: AtomicBool,
    latency: Latency,
    number: usize,
    node: Arc<SharedStatus>,
}

/// A bookie's running storage engine (the store). Clones are handles to the same store, which stops with the
/// task group that it was opened in.
#[derive(Clone)]
pub struct Bookie {
    /// The store's shards, each with its own journal and segments.
    shards: Arc<[Arc<Core>]>,
    node: Arc<SharedStatus>,
}

impl std::fmt::Debug for Bookie {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Bookie").field("id", self.id()).finish_non_exhaustive()
    }
}

impl Bookie {
    /// Opens a store, formatting it if it is blank, and starts its threads in `tasks`. Blocks until the
    /// journal is replayed. A store that has lost data also opens, in [`Health::DataLoss`].
    ///
    /// # Errors
    /// See [`OpenError`]. Only `Disk` can leave the store modified.
    pub fn open(
        config: Config,
        disk: Arc<dyn Disk>,
        clock: Arc<dyn Clock>,
        tasks: &TaskGroup,
    ) -> Result<Self, OpenError> {
        let stores = open_all(config, disk, clock)?;
        let state = |store: &Store| {
            let shard = store.shard.lock();
            (shard.status == Status::DataLoss, shard.room)
        };
        let (losses, rooms): (Vec<bool>, Vec<DiskSpace>) = stores.iter().map(state).unzip();
        let health = if losses.contains(&true) { Health::DataLoss } else { Health::Serving };
        let fullest = rooms.iter().copied().max().unwrap_or_default();
        let damages: Vec<u64> = stores.iter().map(Store::damage).collect();
        let node = Arc::new(SharedStatus {
            damage: watch::Sender::new(damages.iter().sum()),
            damages: Mutex::new(damages),
            scrubbed: watch::Sender::new(()),
            health: watch::Sender::new(health),
            rooms: Mutex::new(rooms),
            room: watch::Sender::new(fullest),
            histograms: Histograms::default(),
        });
        let shards =
            stores.into_iter().enumerate().map(|(number, store)| Core::start(store, number, &node, tasks));
        Ok(Self { shards: shards.collect(), node })
    }

    fn of(&self, ledger: LedgerId) -> &Arc<Core> {
        &self.shards[self.shards[0].store.shard_of(ledger)]
    }

    /// The bookie's name, which stays the same across restarts.
    #[must_use]
    pub fn id(&self) -> &BookieId {
        &self.shards[0].store.config.id
    }

    /// Incarnation of the store.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.shards[0].store.incarnation
    }

    /// Data losses that an operator has accepted, oldest first.
    #[must_use]
    pub fn accepted_losses(&self) -> &[AcceptedLoss] {
        &self.shards[0].store.accepted
    }

    /// Whether a data loss that an operator accepted may affect a ledger written to `incarnation`. `None` if
    /// this store never had that incarnation.
    pub(crate) fn has_accepted_loss(&self, incarnation: Incarnation, ledger: LedgerId) -> Option<bool> {
        if incarnation == self.incarnation() {
            return Some(false);
        }
        has_accepted_loss(self.accepted_losses(), incarnation, ledger)
    }

    /// Describes where a ledger is corrupt, if this store holds the only copy.
    pub(crate) fn only_copy_damaged(&self, ledger: LedgerId) -> Option<String> {
        let store = &self.of(ledger).store;
        store.config.only_copy.then(|| store.damage_of(ledger)).flatten()
    }

    /// The number of times the store has started, including this start.
    #[must_use]
    pub fn boot(&self) -> u64 {
        self.shards[0].store.boot()
    }

    /// Enters the data-loss state for a loss that only the cluster can detect: a rolled-back volume, or a
    /// clone that ran concurrently. The store stops answering `NotFound`. Blocks on the disk to persist the
    /// state, because only a store that records a loss can later be given a new incarnation.
    ///
    /// # Errors
    /// The state could not be persisted. It still applies until the store is closed.
    pub fn declare_data_loss(&self) -> std::io::Result<()> {
        for core in self.shards.iter() {
            core.store.shard.lock().status = Status::DataLoss;
        }
        self.node.health.send_replace(Health::DataLoss);
        self.shards.iter().try_for_each(|core| core.store.remember_data_loss())
    }

    /// Returns a watch on whether the store is serving, has lost data or has failed.
    #[must_use]
    pub fn health(&self) -> watch::Receiver<Health> {
        self.node.health.subscribe()
    }

    /// Whether a write or sync has failed, so that the process should exit.
    #[must_use]
    pub fn failed(&self) -> bool {
        *self.node.health.borrow() == Health::Failed
    }

    /// See [`geminga_bookie_client::rpc::BookieRpc::add`].
    pub fn add(&self, add: Add, done: AddDone) {
        let core = self.of(add.ledger);
        let checked = core.store.check(&add);
        let bytes = add.entries.iter().map(|entry| entry.size() as u64).sum();
        let sample =
            AddSample { received: core.store.clock.mono(), entries: add.entries.len() as u64, bytes };
        self.node.histograms.traffic.add_received(sample);
        let done = AddCallback { done, sample: Some(sample) };
        core.push(Op::Add { add, copies: false, checked, stored: None, done });
    }

    /// Stores repair copies of entries of a closed ledger and returns when they are durable. The ledger's
    /// term is neither checked nor changed.
    ///
    /// # Errors
    /// The same as for an add, except for a stale term.
    pub async fn store_copies(&self, ledger: LedgerId, entries: Vec<Entry>) -> Result<(), AddError> {
        let add = Add { ledger, term: Term(0), lac: None, lafr: None, attributes: None, entries };
        let (sender, receiver) = tokio::sync::oneshot::channel();
        self.of(ledger).store_low_priority(add, Box::new(move |result| drop(sender.send(result))));
        receiver.await.unwrap_or(Err(AddError::Unknown("shut down")))
    }

    /// Returns which of these entries are stored here. See
    /// [`geminga_bookie_client::rpc::BookieRpc::presence`].
    ///
    /// # Errors
    /// A deleted ledger or a failed store.
    pub async fn presence(&self, ledger: LedgerId, ids: IdRange) -> Result<Presence, ControlError> {
        // Wait until all earlier adds are durable in the journal, because entries are visible before that.
        self.control(ledger, |done| Op::Barrier { done }).await?;
        let presence = self.of(ledger).on_reader_thread(move |core| core.store.presence(ledger, ids)).await;
        presence.unwrap_or(Err(ControlError::Unknown("shut down")))
    }

    /// See [`geminga_bookie_client::rpc::BookieRpc::read`]. Entries in the write cache are returned
    /// immediately.
    pub async fn read(&self, read: Read) -> ReadAnswer {
        let clock = &self.of(read.ledger).store.clock;
        let start = clock.mono();
        let in_progress = self.node.histograms.traffic.start_read();
        let answer = self.read_untimed(read).await;
        let took = clock.mono().saturating_sub(start);
        self.node.histograms.read.observe(took);
        in_progress.finish(&answer, took);
        answer
    }

    async fn read_untimed(&self, read: Read) -> ReadAnswer {
        let core = self.of(read.ledger);
        let (segments, read) = match core.store.read_start(read) {
            ReadStart::Answered(answer) => return answer,
            ReadStart::Segments(segments, read) => (segments, read),
        };
        let unreachable = ReadAnswer::Unknown(geminga_bookie_client::rpc::UnknownReason::Unreachable);
        if read.class != ReadClass::Tail {
            // A low-priority thread cannot load segment footers. If its read fails, load them and retry once,
            // then fall back to a reader thread of normal priority.
            for _ in 0..2 {
                match core.read_low_priority(segments.clone(), read).await {
                    Some(Some(entries)) => return ReadAnswer::Found(entries),
                    Some(None) => {}
                    None => return unreachable,
                }
                let set = segments.clone();
                if core.on_reader_thread(move |_| set.load(read.ledger)).await != Some(true) {
                    break;
                }
            }
        }
        let job = move |core: &Core| {
            let answer = core.store.read_segments(&segments, &read);
            core.verify_suspects_soon(&answer, &segments);
            answer
        };
        core.on_reader_thread(job).await.unwrap_or(unreachable)
    }

    /// Fences a ledger and returns its last entries. See
    /// [`geminga_bookie_client::rpc::BookieRpc::fence_tail`].
    ///
    /// # Errors
    /// A higher term, a deleted ledger, or a failed store.
    pub async fn fence_tail(
        &self,
        ledger: LedgerId,
        term: Term,
        from: EntryId,
    ) -> Result<Tail, ControlError> {
        let fence = self.control(ledger, |done| Op::Fence { ledger, term, must_raise: false, done });
        traced(span!("bookie.fence", ledger = %ledger, bookie = %self.id()), fence).await?;
        let tail = self.of(ledger).on_reader_thread(move |core| core.store.tail(ledger, from)).await;
        tail.unwrap_or(Err(ControlError::Unknown("shut down")))
    }

    /// Fences a ledger if that raises its term, and returns where it ends. Concurrent calls share a journal write.
    ///
    /// # Errors
    /// A term that is not higher, a deleted ledger, or a failed store.
    pub async fn fence_end(&self, ledger: LedgerId, term: Term) -> Result<LedgerEnd, ControlError> {
        self.control(ledger, |done| Op::Fence { ledger, term, must_raise: true, done }).await?;
        let end = self.of(ledger).on_reader_thread(move |core| core.store.end(ledger)).await;
        end.unwrap_or(Err(ControlError::Unknown("shut down")))
    }

    /// Records where a closed ledger ends. See [`geminga_bookie_client::rpc::BookieRpc::seal`].
    ///
    /// # Errors
    /// The ledger is deleted or sealed at a different entry, or the store has failed.
    pub async fn seal(&self, ledger: LedgerId, last: Option<EntryId>) -> Result<(), ControlError> {
        if last.is_some_and(|last| last.0 >= crate::query::ID_LIMIT) {
            return Err(ControlError::Unknown("entry id out of range"));
        }
        self.control(ledger, |done| Op::Seal { ledger, last, done }).await
    }

    /// See [`geminga_bookie_client::rpc::BookieRpc::delete`].
    ///
    /// # Errors
    /// A failed store.
    pub async fn delete(&self, ledger: LedgerId) -> Result<(), ControlError> {
        self.control(ledger, |done| Op::Delete { ledger, done }).await?;
        self.of(ledger).signal(true, false);
        Ok(())
    }

    /// Lifts a ledger's tombstone, so that repair can copy it back after it was moved away. Writers and recovery
    /// stay locked out. If that fails or takes long, this returns with the tombstone still in place.
    pub async fn readmit(&self, ledger: LedgerId) {
        const POLL: std::time::Duration = std::time::Duration::from_millis(10);
        const POLLS_MAX: usize = 3000;
        let core = self.of(ledger);
        let is = |test: fn(&crate::shard::Ledger) -> bool| {
            core.store.shard.lock().ledgers.get(&ledger).is_some_and(test)
        };
        if !is(|it| it.row.tombstone) || self.control(ledger, |done| Op::Barrier { done }).await.is_err() {
            return;
        }
        core.store.shard.lock().request_readmission(ledger, self.now());
        core.signal(true, false);
        for _ in 0..POLLS_MAX {
            if !is(|it| it.readmission.is_some()) {
                return;
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// See [`geminga_bookie_client::rpc::BookieRpc::stat`].
    ///
    /// # Errors
    /// A deleted ledger or a failed store.
    pub async fn stat(&self, ledger: LedgerId) -> Result<LedgerStat, ControlError> {
        let stat = self.of(ledger).on_reader_thread(move |core| core.store.stat(ledger)).await;
        let stat = stat.unwrap_or(Err(ControlError::Unknown("shut down")))?;
        // Wait for the journal, because entries are readable before they are durable. Repair must not count a
        // copy that a crash could lose.
        self.control(ledger, |done| Op::Barrier { done }).await?;
        Ok(stat)
    }

    /// Lets the store write large entries only once. Releases before 0.3 cannot open it afterwards.
    pub fn allow_bulk_files(&self) {
        self.shards.iter().for_each(|core| core.store.allow_bulk_files());
    }

    /// Starts flushing the write cache to segments now, whatever its size or age.
    pub fn flush_soon(&self) {
        self.shards.iter().for_each(|core| core.signal(true, false));
    }

    /// Watches the usage level of the fullest disk. Placement avoids a store that is not [`DiskSpace::Open`].
    #[must_use]
    pub fn disk_space(&self) -> watch::Receiver<DiskSpace> {
        self.node.room.subscribe()
    }

    /// Whether every shard rejects messages for lack of disk space. Locks each shard; not for hot paths.
    #[must_use]
    pub fn full(&self) -> bool {
        self.shards.iter().all(|core| core.store.shard.lock().refuses_messages())
    }

    /// Watches the number of corrupt segment blocks and footers. Their entries read as `Unknown` until repair
    /// copies them back. Repair does not lower the number.
    #[must_use]
    pub fn damage(&self) -> watch::Receiver<u64> {
        self.node.damage.subscribe()
    }

    /// What the scrubber has verified, by the shard that is furthest behind. `None` before its first step.
    #[must_use]
    pub fn scrub_report(&self) -> Option<ScrubReport> {
        let of_shards = self.shards.iter().map(|core| core.store.scrub_progress());
        let oldest = of_shards.min_by_key(|progress| (progress.ended_ms, progress.begun_ms))?;
        (oldest.begun_ms > 0).then(|| ScrubReport {
            begun_ms: oldest.begun_ms,
            ended_ms: oldest.ended_ms,
            period_ms: self.shards[0].store.config.scrub_period.as_millis() as u64,
            corrupt: *self.node.damage.borrow(),
        })
    }

    /// Signals when [`Self::scrub_report`] may have changed.
    pub(crate) fn scrub_steps(&self) -> watch::Receiver<()> {
        self.node.scrubbed.subscribe()
    }

    /// See [`geminga_bookie_client::rpc::BookieRpc::list_ledgers`].
    ///
    /// # Errors
    /// The store is shutting down.
    pub async fn list_ledgers(&self, after: LedgerId) -> Result<Vec<ListedLedger>, ControlError> {
        let mut all = Vec::new();
        for core in self.shards.iter() {
            let listed = core.on_reader_thread(move |core| core.store.ledgers_after(after)).await;
            all.extend(listed.ok_or(ControlError::Unknown("shut down"))?);
        }
        all.sort_unstable_by_key(|ledger| ledger.id);
        all.truncate(LISTED_MAX);
        Ok(all)
    }

    /// Returns the store's statistics. Visits every ledger; not for hot paths.
    #[must_use]
    pub fn stats(&self) -> StoreStats {
        self.shards.iter().map(|core| core.store.stats()).sum()
    }

    pub(crate) fn histograms(&self) -> &Histograms {
        &self.node.histograms
    }

    pub(crate) fn now(&self) -> Mono {
        self.shards[0].store.clock.mono()
    }

    pub(crate) fn gauges(&self) -> EngineGauges {
        let mut gauges = EngineGauges::default();
        let is_serving = *self.node.health.borrow() == Health::Serving;
        for core in self.shards.iter() {
            gauges.writable_shards += usize::from(is_serving && !core.store.shard.lock().refuses_messages());
            core.store.blocks.add_to(&mut gauges);
            let inbox = core.inbox.lock();
            gauges.queued += inbox.queued();
            gauges.blocked += if inbox.blocked { inbox.queued() } else { 0 };
            gauges.writing += inbox.claimed();
        }
        gauges
    }

    /// The number of synced journal writes since the store started.
    pub(crate) fn journal_writes(&self) -> u64 {
        self.shards.iter().map(|core| core.store.journal_writes()).sum()
    }

    /// Durably raises the dead-id watermark: adds to ledgers up to `to` are rejected, whatever their term.
    /// The caller guarantees that no such ledger is open, in recovery or still to be created. A lower value
    /// is ignored.
    ///
    /// # Errors
    /// A failed store.
    pub async fn raise_watermark(&self, to: LedgerId) -> Result<(), ControlError> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let done: ControlDone = Box::new(move |result| drop(sender.send(result)));
        for (core, done) in self.shards.iter().zip(split(done, self.shards.len())) {
            core.push(Op::Watermark { to, done });
        }
        receiver.await.unwrap_or(Err(ControlError::Unknown("shut down")))
    }

    /// Rejects an add. Its callback runs on a reader thread, not on the caller's.
    pub(crate) fn refuse(&self, done: AddDone, error: AddError) {
        self.shards[0].respond_async((crate::shard::Done::Add(AddCallback::unmeasured(done)), Err(error)));
    }

    async fn control(
        &self,
        ledger: LedgerId,
        op: impl FnOnce(ControlDone) -> Op,
    ) -> Result<(), ControlError> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        self.of(ledger).push(op(Box::new(move |result| {
            // The send fails if the requester has stopped waiting for the result, which is harmless.
            let _gone = sender.send(result);
        })));
        receiver.await.unwrap_or(Err(ControlError::Unknown("shut down")))
    }
}

impl Core {
    /// Starts the threads of one shard in `tasks`.
    fn start(store: Store, number: usize, node: &Arc<SharedStatus>, tasks: &TaskGroup) -> Arc<Self> {
        let (low_priority, ends) = LowPriorityReaders::new(store.config.readers + 1);
        let core = Arc::new(Core {
            store,
            low_priority,
            scrubbing: AtomicBool::new(false),
            inbox: Mutex::default(),
            background: Mutex::default(),
            flusher: Condvar::new(),
            preparer: Condvar::new(),
            maintainer: Condvar::new(),
            deletion: Mutex::default(),
            jobs: Mutex::default(),
            readers: Condvar::new(),
            latency: Latency::default(),
            number,
            node: node.clone(),
        });
        let spawn = |name: String, body: fn(&Core)| {
            let core = core.clone();
            tasks.thread(name, OnFailure::StopProcess, move || body(&core));
        };
        for n in 0..core.store.config.journal_in_flight {
            spawn(format!("journal-{number}-{n}"), Core::journal_loop);
        }
        for n in 0..core.store.config.readers {
            spawn(format!("read-{number}-{n}"), Core::read_loop);
        }
        low_priority::start(&core, ends, tasks);
        spawn(format!("flush-{number}"), Core::flush_loop);
        spawn(format!("files-{number}"), Core::prepare_loop);
        spawn(format!("keep-{number}"), Core::maintenance_loop);
        let token = tasks.token();
        let stopped = core.clone();
        tasks.thread(format!("bookie-stop-{number}"), OnFailure::Log, move || {
            futures::executor::block_on(token.cancelled());
            stopped.stop();
        });
        core
    }
}

/// Splits a callback into `parts` callbacks. `done` runs after all of them, with the first error if any.
pub(crate) fn split(done: ControlDone, parts: usize) -> Vec<ControlDone> {
    let state = Arc::new(Mutex::new((parts, Ok(()), Some(done))));
    let part = || -> ControlDone {
        let state = state.clone();
        Box::new(move |result| {
            let mut state = state.lock();
            state.0 -= 1;
            if state.1.is_ok() {
                state.1 = result;
            }
            let whole = if state.0 == 0 { state.2.take() } else { None };
            let result = state.1.clone();
            drop(state);
            if let Some(done) = whole {
                done(result);
            }
        })
    };
    (0..parts).map(|_| part()).collect()
}

/// Gives a store that lost data a new incarnation and keeps its readable entries. Repair must first have
/// shown that no ledger depends on the old incarnation. The store must be closed; afterwards it opens
/// normally. Blocks on the disk.
///
/// # Errors
/// [`OpenError::NotLost`] if nothing was lost, or any error from opening the store.
pub fn promote(config: Config, disk: Arc<dyn Disk>, clock: Arc<dyn Clock>) -> Result<Incarnation, OpenError> {
    crate::store::promote(config, disk, clock)
}

/// Accepts data loss in a store that holds the only copy. The store continues with its remaining data under a
/// new incarnation. It must be closed; afterwards it opens normally. Blocks on the disk.
///
/// `known` lists the incarnations that metadata refers to. `seen` holds the findings of [`view_loss`] and any
/// further losses known from metadata; if it is `None`, the store is scanned now.
///
/// # Errors
/// [`OpenError::NotLost`] if nothing was lost, or any error from opening the store.
pub fn accept_loss(
    config: Config,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    known: &[Incarnation],
    seen: Option<LossFindings>,
) -> Result<Accepted, OpenError> {
    crate::store::accept(config, disk, clock, known, seen)
}

/// Scans a closed store for missing and corrupt data without modifying it. Reads every segment and reports
/// bytes done and total to `progress`. Blocks on the disk.
///
/// # Errors
/// [`OpenError::Lost`] if a whole directory is missing, or any error from opening the store.
pub fn view_loss(
    config: Config,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    progress: Progress<'_>,
) -> Result<LossView, OpenError> {
    crate::store::view(config, disk, clock, progress)
}
