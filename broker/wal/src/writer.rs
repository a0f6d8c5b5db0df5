//! The writer of a write-ahead log: stores log objects, acknowledges their entries in order, and flushes them to segments.

use crate::buffer::{Buffer, Listener, Receipt};
use crate::change::{self, Change};
use crate::collector::{Plan, mergeable};
use crate::deps::Deps;
use crate::error::{Fenced, Stopped, WalError};
use crate::format;
use crate::injected_bugs::{InjectedBug, active};
use crate::manifest::Manifest;
use crate::metadata;
use crate::objects::{LogObject, Objects};
use crate::reader::{Reader, select};
use crate::record::{CHANGE_OBJECTS_MAX, Garbage, Name, Numbers, State, WalId, WalRecord};
use crate::recovery::recover;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesOrdered;
use geminga_bookie_client::entry::Entry;
use geminga_common::ids::{EntryId, LedgerId};
use geminga_common::metadata::{Compare, Op, Txn};
use geminga_common::tasks::{OnFailure, TaskGroup};
use parking_lot::Mutex;
use prost::Message as _;
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{Notify, SetOnce, watch};
use tokio::time::{Instant, sleep_until};

/// A drain fails if no upload finishes for this long. The other owner may have a better connection to the store.
const DRAIN_STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The calls that acknowledge the entries of each log object in flight, oldest first.
type Receipts = VecDeque<Vec<(Listener, Receipt)>>;

/// An open log. Its task runs until the log is fenced or closed, or the task group stops.
pub(crate) struct Wal {
    deps: Arc<Deps>,
    pub(crate) reader: Arc<Reader>,
    buffer: Mutex<Buffer>,
    /// `None` once the writer has stopped.
    floor: watch::Sender<Option<u64>>,
    /// The later of the last acknowledgement and the start of the wait. `None` while no entry waits.
    waiting_since: Mutex<Option<Instant>>,
    wants_collection: AtomicBool,
    /// Log objects below this number may have entries of deleted ledgers, so a collection follows their flush.
    collect_below: AtomicU64,
    wake_sender: Notify,
    wake_flusher: Notify,
    stop: Notify,
    sealed: SetOnce<Result<(), WalError>>,
}

impl Wal {
    /// Creates a log with a random id. `writer` names the process in its record. It waits for both stores without a limit.
    pub(crate) async fn create(deps: &Arc<Deps>, tasks: &TaskGroup, writer: &str) -> Arc<Self> {
        let at = Objects { deps, wal: WalId(deps.random()) };
        let manifest = change::new_uploader(at);
        let key = deps.keys.wal(at.wal.0);
        let manifest_bytes = at.put(manifest, &Manifest::default().to_object(at.wal, manifest)).await;
        let uploaders = vec![manifest.plus(1)];
        let writer = writer.to_owned();
        let record = WalRecord { manifest, manifest_bytes, uploaders, writer, ..WalRecord::default() };
        let ops =
            vec![Op::put(&key, record.encode_to_vec()), Op::put(deps.keys.open_wal(at.wal.0), record.writer)];
        metadata::commit(at, Txn { compares: vec![Compare::Absent(key)], ops }).await;
        let buffer = Mutex::new(Buffer::new(deps.sizes()));
        let stop = Default::default();
        let reader = Arc::new(Reader::new(deps, at.wal));
        let deps = deps.clone();
        let floor = watch::Sender::new(Some(0));
        let this = Arc::new(Self {
            deps,
            reader,
            buffer,
            floor,
            waiting_since: Mutex::default(),
            wants_collection: Default::default(),
            collect_below: AtomicU64::new(0),
            wake_sender: Default::default(),
            wake_flusher: Default::default(),
            stop,
            sealed: Default::default(),
        });
        let running = this.clone();
        let stop = tasks.token();
        let pool = this.deps.pool.clone();
        tasks.spawn("write-ahead log", OnFailure::StopProcess, async move {
            stop.run_until_cancelled(pool.run(async move { running.run(manifest.plus(1)).await })).await;
        });
        this
    }

    /// The log's id.
    pub(crate) fn id(&self) -> WalId {
        self.reader.at().wal
    }

    /// Whether it accepts new ledgers, as far as this process knows.
    pub(crate) fn is_open(&self) -> bool {
        !self.buffer.lock().is_closed
    }

    /// The time for which entries have waited without an acknowledgement, and the size of the unflushed log objects.
    pub(crate) fn backlog(&self) -> (Duration, usize) {
        (self.waiting_since.lock().map_or(Duration::ZERO, |it| it.elapsed()), self.buffer.lock().stored_bytes)
    }

    /// The condition and the write that belong in the transaction that creates a ledger. The log keeps the ledger's entries
    /// until the written key is deleted.
    pub(crate) fn reference(&self, ledger: LedgerId) -> (Compare, Op) {
        let keys = &self.deps.keys;
        (Compare::Exists(keys.open_wal(self.id().0)), Op::put(keys.wal_reference(self.id().0, ledger), ""))
    }

    /// Starts a new ledger, whose [reference](Self::reference) is committed.
    ///
    /// # Errors
    /// The log is fenced or closed.
    pub(crate) fn open(&self, ledger: LedgerId, listener: Listener) -> Result<(), Fenced> {
        self.buffer.lock().open(ledger, listener)
    }

    /// Queues a ledger's next entries. The caller must limit the bytes that are not yet acknowledged.
    ///
    /// # Errors
    /// The log is fenced or closed, or the ledger is released or drained.
    pub(crate) fn append(&self, ledger: LedgerId, entries: Vec<Entry>) -> Result<(), Fenced> {
        if self.buffer.lock().append(ledger, entries)? {
            self.wake_sender.notify_one();
        }
        Ok(())
    }

    /// Ends a ledger's appends. Its queued entries are still stored and acknowledged.
    pub(crate) fn release(&self, ledger: LedgerId) {
        self.buffer.lock().release(ledger);
    }

    /// Ends the appends of ledgers on behalf of another owner, and flushes them. Their listeners then get an error.
    ///
    /// # Errors
    /// The log is fenced or its uploads have stalled, and the other owner must [`recover`] it.
    pub(crate) async fn drain(&self, ledgers: &[LedgerId]) -> Result<(), Fenced> {
        let listeners: Vec<_> = ledgers.iter().filter_map(|it| self.buffer.lock().bar(*it)).collect();
        let flushed = tokio::select! {
            biased;
            flushed = self.flush() => flushed,
            () = self.deps.progress.uploads_stall(Instant::now(), DRAIN_STALL_TIMEOUT) => Err(Fenced),
            // The log objects of other topics may succeed while the flush does not.
            () = self.deps.progress.keeps_failing(DRAIN_STALL_TIMEOUT) => Err(Fenced),
        };
        listeners.iter().for_each(|it| it(Err(Stopped::Fenced)));
        flushed
    }

    /// Completes when every broker can read all entries that were appended before the call.
    ///
    /// # Errors
    /// The log is fenced.
    pub(crate) async fn flush(&self) -> Result<(), Fenced> {
        let wanted = self.buffer.lock().want_flush();
        let mut floor = self.floor.subscribe();
        self.wake_flusher.notify_one();
        let reached =
            floor.wait_for(|it| it.is_none_or(|floor| floor >= wanted)).await.map_err(|_| Fenced)?;
        reached.map(drop).ok_or(Fenced)
    }

    /// Starts a garbage collection. Call it some time after ledgers were deleted.
    pub(crate) fn collect(&self) {
        self.collect_below.store(self.buffer.lock().end(), Relaxed);
        self.wants_collection.store(true, Relaxed);
        self.wake_flusher.notify_one();
    }

    /// As [`Reader::read`], but also for acknowledged entries that are not flushed.
    pub(crate) async fn read(
        &self,
        ledger: LedgerId,
        ids: RangeInclusive<EntryId>,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, WalError> {
        let pieces = self.buffer.lock().find(ledger, ids.start().0, bytes_max.max(1));
        let entries = select(pieces.iter().map_while(format::entries).flatten(), &ids, bytes_max);
        if entries.is_empty() { self.reader.read(ledger, ids, bytes_max).await } else { Ok(entries) }
    }

    /// Stops the writer, which would otherwise notice a recovery only at its next write.
    pub(crate) fn stop(&self) {
        self.buffer.lock().close();
        self.stop.notify_one();
    }

    /// Stores the queued entries, and seals the log.
    ///
    /// # Errors
    /// As [`recover`].
    pub(crate) async fn close(&self) -> Result<(), WalError> {
        self.buffer.lock().close();
        let _or_fenced = self.flush().await;
        self.stop.notify_one();
        self.sealed.wait().await.clone()
    }

    async fn run(&self, first: Name) {
        let at = self.reader.at();
        let mut next_name = first;
        let mut receipts = Receipts::new();
        let cause = tokio::select! {
            biased;
            () = self.stop.notified() => Stopped::Fenced,
            cause = self.send(&mut receipts) => cause,
            () = self.maintain(&mut next_name) => Stopped::Fenced,
        };
        tracing::info!(wal = format!("{:016x}", at.wal.0), ?cause, "the write-ahead log has stopped");
        let (listeners, unflushed) = {
            let mut buffer = self.buffer.lock();
            (buffer.fail(), Numbers::of_log(buffer.floor..buffer.next))
        };
        self.floor.send_replace(None);
        receipts.into_iter().flatten().map(|it| it.0).chain(listeners).for_each(|it| it(Err(cause)));
        let sealed = match recover(&self.deps, at.wal).await {
            Ok(_) | Err(WalError::NoRecord) => {
                change::abandon(at, Numbers::starting_at(next_name, CHANGE_OBJECTS_MAX), Some(unflushed))
                    .await
            }
            Err(error) => Err(error),
        };
        if let Err(error) = &sealed {
            tracing::error!(wal = at.wal.0, %error, "cannot seal the write-ahead log");
        }
        let _set_only_here = self.sealed.set(sealed);
    }

    /// Completes when the log is fenced or has stalled.
    async fn send(&self, receipts: &mut Receipts) -> Stopped {
        let config = &self.deps.config;
        let mut puts = FuturesOrdered::new();
        let mut due_at = Instant::now();
        loop {
            let sizes = self.deps.sizes();
            self.buffer.lock().sizes = sizes;
            let window = sizes.log_window(self.buffer.lock().stored_bytes);
            while puts.len() < window
                && let Some((mut number, batch)) =
                    { self.buffer.lock().take(config, due_at <= Instant::now()) }
            {
                number += u64::from(active(InjectedBug::SkipNumber) && number > 2);
                let (object, receipt) = batch.encode(self.id(), number);
                puts.push_back(self.store(number, object));
                receipts.push_back(receipt);
                due_at = Instant::now() + config.log_interval;
            }
            let can_send = puts.len() < window && self.buffer.lock().can_send(config);
            let is_waiting = !puts.is_empty() || self.buffer.lock().has_waiting();
            let since = is_waiting.then(|| self.waiting_since.lock().unwrap_or_else(Instant::now));
            *self.waiting_since.lock() = since;
            tokio::select! {
                biased;
                Some(stored) = puts.next() => {
                    let Ok(object) = stored else { return Stopped::Fenced };
                    *self.waiting_since.lock() = None;
                    self.deps.counters.log_objects.fetch_add(1, Relaxed);
                    self.buffer.lock().keep(config, &object, Instant::now());
                    self.wake_flusher.notify_one();
                    receipts.pop_front().into_iter().flatten().for_each(|(listener, receipt)| listener(Ok(receipt)));
                }
                () = self.wake_sender.notified() => {}
                () = sleep_until(due_at), if can_send => {}
                () = self.deps.progress.uploads_stall(since.unwrap_or(due_at), config.stall_timeout), if is_waiting => {
                    return Stopped::Stalled;
                }
            }
        }
    }

    /// Repeats the same bytes under the same number until they, or a seal, are known to be there.
    async fn store(&self, number: u64, object: Bytes) -> Result<Bytes, Fenced> {
        let at = self.reader.at();
        let mut refusals = 0;
        while !at.create(number, &object).await && !active(InjectedBug::TrustConflict) {
            match at.read_log(number).await {
                Ok(LogObject::Data(stored)) if stored == object => break,
                Ok(LogObject::Absent) => {
                    self.deps.back_off(refusals, "a log object conflicts with another request").await
                }
                Ok(LogObject::Seal) => return Err(Fenced),
                Ok(LogObject::Data(_)) | Err(_) => {
                    tracing::error!(key = at.log_key(number), "a log object is not what its writer stored");
                    return Err(Fenced);
                }
            }
            refusals += 1;
        }
        Ok(object)
    }

    /// Flushes and collects, until the log is fenced.
    async fn maintain(&self, next_name: &mut Name) {
        loop {
            let flush_at = self.buffer.lock().flush_time(&self.deps.config);
            let is_flush_due = flush_at.is_some_and(|it| it <= Instant::now());
            if is_flush_due && self.flush_once(next_name).await.is_err() {
                return;
            }
            if self.wants_collection.swap(false, Relaxed) {
                if self.collect_once(next_name).await.is_err() {
                    return;
                }
            } else if !is_flush_due {
                tokio::select! {
                    biased;
                    () = self.wake_flusher.notified() => {}
                    () = sleep_until(flush_at.unwrap_or_else(Instant::now)), if flush_at.is_some() => {}
                }
            }
        }
    }

    async fn flush_once(&self, next_name: &mut Name) -> Result<(), Fenced> {
        let (pieces, floor) = self.buffer.lock().unflushed();
        let claimed = if active(InjectedBug::FloorPastUnflushed) { self.buffer.lock().next } else { floor };
        let manifest = Manifest { floor: claimed, segments: self.reader.manifest().segments.clone() };
        let garbage = Garbage::default();
        self.commit(
            next_name,
            Change { state: State::Open, first: *next_name, manifest, pieces, generation: 1, garbage },
        )
        .await?;
        let has_deleted = self.buffer.lock().floor < self.collect_below.load(Relaxed);
        self.buffer.lock().flushed(floor);
        self.deps.counters.flushes.fetch_add(1, Relaxed);
        self.floor.send_replace(Some(floor));
        self.wake_sender.notify_one();
        self.wants_collection.fetch_or(has_deleted || mergeable(&self.reader.manifest()).is_some(), Relaxed);
        Ok(())
    }

    async fn collect_once(&self, next_name: &mut Name) -> Result<(), Fenced> {
        let at = self.reader.at();
        let manifest = self.reader.manifest();
        let Some(plan) = Plan::new(&self.deps.config, &manifest, metadata::references(at).await) else {
            return Ok(());
        };
        match plan.prepare(at, State::Open, *next_name).await {
            Ok(change) => {
                self.commit(next_name, change).await.map(|()| self.wants_collection.store(true, Relaxed))
            }
            Err(error) => {
                tracing::warn!(wal = at.wal.0, %error, "cannot rewrite a segment of the write-ahead log");
                Ok(())
            }
        }
    }

    async fn commit(&self, next_name: &mut Name, change: Change) -> Result<(), Fenced> {
        let outcome = change::apply(self.reader.at(), change).await;
        if !outcome.is_current {
            return Err(Fenced);
        }
        *next_name = next_name.plus(outcome.names.count);
        self.reader.publish(&outcome.record, outcome.uploaded);
        Ok(())
    }
}
