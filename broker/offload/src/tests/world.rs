//! A model of one topic for fault simulations: its closed ledgers, topic record, object store and bookie
//! copies. It is small enough to check all invariants after every step.

use super::faulty_stores::{FaultyMeta, RECORD, Tampering};
use crate::blob::sim::{Fault, Faults, SimBlobs};
use crate::blob::{BlobError, BlobStore};
use crate::config::Config;
use crate::format::attributes::Attributes;
use crate::format::block::Entry;
use crate::key::{self, AttemptId};
use crate::meters::Meters;
use crate::offloader::{ChangeError, Job, OffloadError, Offloader, Source, TopicRecord};
use crate::release::{self, CommittedLedger};
use crate::state::across_ledgers::{LedgerGarbage, plan, unreferenced};
use crate::state::{Attempt, Change, ObjectPresent, ObjectRef, OffloadState, Part as CompoundPart};
use crate::unfinished_uploads::Unfinished;
use crate::verify;
use crate::writer::{IndexedEntry, LedgerTotals, ObjectLayout};
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_common::clock::{Clock as _, ManualClock};
use geminga_common::config::ByteSize;
use geminga_common::ids::{EntryId, LedgerId, MessageIndex, OwnerEpoch, TopicId};
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::metadata::{Compare, MetaError, MetadataStore, Op, Record, Revision, Txn, TxnOutcome};
use geminga_common::rng::Rng;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::ThreadId;
use std::time::Duration;

const LEDGER: LedgerId = LedgerId(7);
/// The number of entries in each test ledger.
const ENTRIES: u64 = 20;
const TOPIC: TopicId = TopicId(3);
/// How far the store's clock is behind ours: the largest skew that S3 accepts.
const BEHIND_MS: u64 = 900_000;
/// Size and number of the clock advances, each followed by a deletion of unreferenced objects. Together they
/// exceed every timeout, grace period and lag.
const STEPS: (Duration, usize) = (Duration::from_secs(300), 30);

/// One owner's view of the topic record. Unusable after the first write with an unknown outcome.
struct Handle {
    meta: Arc<FaultyMeta>,
    keys: Keys,
    known: Mutex<Option<(Ledgers, Revision)>>,
}

impl Handle {
    /// Reads the record, as a new owner does.
    async fn open(meta: &Arc<FaultyMeta>, keys: &Keys) -> Self {
        let record = meta.inner.get(RECORD).await.unwrap().expect("the topic is there");
        let known = Mutex::new(Some((decoded(&record), record.mod_revision)));
        Self { meta: meta.clone(), keys: keys.clone(), known }
    }

    async fn change_one(&self, ledger: LedgerId, change: Change) -> Result<(), ChangeError> {
        self.change(vec![(ledger, change)]).await
    }
}

/// The offload state of each closed ledger.
type Ledgers = BTreeMap<LedgerId, OffloadState>;

fn decoded(record: &Record) -> Ledgers {
    let mut rest = &record.value[..];
    let mut ledgers = Ledgers::new();
    while let Some((head, after)) = rest.split_first_chunk::<9>() {
        let ledger = LedgerId(u64::from_be_bytes(head[..8].try_into().unwrap()));
        let (state, after) = after.split_at(usize::from(head[8]));
        let state =
            if state.is_empty() { OffloadState::Bookies } else { OffloadState::decode(state).unwrap() };
        ledgers.insert(ledger, state);
        rest = after;
    }
    ledgers
}

fn encoded(ledgers: &Ledgers) -> Bytes {
    let mut out = Vec::new();
    for (ledger, state) in ledgers {
        let state = state.encode().unwrap_or_default();
        out.extend_from_slice(&ledger.0.to_be_bytes());
        out.push(u8::try_from(state.len()).unwrap());
        out.extend_from_slice(&state);
    }
    out.into()
}

fn garbage_ops<'a>(keys: &'a Keys, thrown: Vec<LedgerGarbage>) -> impl Iterator<Item = Op> + 'a {
    let op = |(ledger, garbage): LedgerGarbage| {
        Op::put(keys.object_garbage(garbage.attempt.0), garbage.encode(TOPIC, ledger))
    };
    thrown.into_iter().map(op)
}

impl TopicRecord for Handle {
    fn change(&self, changes: Vec<(LedgerId, Change)>) -> BoxFuture<'_, Result<(), ChangeError>> {
        async move {
            let known = self.known.lock().clone();
            let Some((mut ledgers, revision)) = known else {
                return Err(ChangeError::Unknown("dead".into()));
            };
            let planned = plan(ledgers.iter().map(|(ledger, state)| (*ledger, state)), &changes);
            let planned = planned.map_err(ChangeError::Refused)?;
            ledgers.extend(planned.next);
            let mut ops = vec![Op::put(RECORD, encoded(&ledgers))];
            ops.extend(garbage_ops(&self.keys, unreferenced(planned.garbage, ledgers.values())));
            ops.extend(
                planned.tombstones.iter().map(|ledger| Op::put(self.keys.tombstone(*ledger), "tombstone")),
            );
            let compares = vec![Compare::ModRevision(RECORD.to_owned(), revision)];
            match self.meta.txn(Txn { compares, ops }).await {
                Ok(TxnOutcome::Committed(revision)) => {
                    *self.known.lock() = Some((ledgers, revision));
                    Ok(())
                }
                Err(MetaError::Unavailable(why)) => Err(ChangeError::NotWritten(why)),
                other => {
                    *self.known.lock() = None;
                    Err(ChangeError::Unknown(format!("{other:?}")))
                }
            }
        }
        .boxed()
    }
}

struct Entries(Vec<IndexedEntry>);

impl Source for Entries {
    fn read(&self, first: EntryId, _: usize) -> BoxFuture<'_, Result<Vec<IndexedEntry>, String>> {
        // Return a few entries at a time, as a bookie does.
        let run = self.0.iter().skip(first.0 as usize).take(3).cloned().collect();
        std::future::ready(Ok(run)).boxed()
    }
}

pub(super) struct World {
    faults: Faults,
    blobs: SimBlobs,
    tamper: Arc<AtomicBool>,
    meta: Arc<FaultyMeta>,
    keys: Keys,
    clock: Arc<ManualClock>,
    store: Arc<dyn BlobStore>,
    offloader: Offloader,
    source: Entries,
    closed: LedgerTotals,
    ledgers: u64,
    epoch: AtomicU64,
    /// Whether the bookies have deleted their copies although the restored metadata says that they have them.
    bookies_lack: AtomicBool,
    violation: Mutex<Option<String>>,
}

fn offloader(
    store: &Arc<dyn BlobStore>,
    clock: &Arc<ManualClock>,
    part_bytes: u64,
    pool: LowPriorityPool,
) -> Offloader {
    let config = Config { part_size: ByteSize(part_bytes), block_size: ByteSize(300), ..Config::default() };
    let meters = Meters::new(clock.clone());
    Offloader::new(Default::default(), store.clone(), clock.clone(), Rng::seeded(5), config, meters, pool)
}

impl World {
    /// Creates a topic with `ledgers` ledgers, which are offloaded as one object in parts of `part_bytes`.
    pub(super) fn new(part_bytes: u64, ledgers: u64) -> Self {
        let tamper = Arc::new(AtomicBool::new(false));
        let on = tamper.clone();
        Self { tamper, ..Self::over(part_bytes, ledgers, |inner, _| Arc::new(Tampering { inner, on })) }
    }

    /// Like `new`, with the store wrapped by `wrap`.
    pub(super) fn over(
        part_bytes: u64,
        ledgers: u64,
        wrap: impl FnOnce(SimBlobs, Arc<FaultyMeta>) -> Arc<dyn BlobStore>,
    ) -> Self {
        let faults = Faults::default();
        let clock = Arc::new(ManualClock::at_wall_ms(1_700_000_000_000));
        let blobs = SimBlobs::new(faults.clone());
        let inner = Arc::new(MemoryStore::new(clock.clone()));
        let meta = Arc::new(FaultyMeta::new(inner.clone(), faults.clone()));
        let fresh = (0..ledgers).map(|nth| (LedgerId(LEDGER.0 + nth), OffloadState::Bookies)).collect();
        let made = inner.txn(Txn { compares: Vec::new(), ops: vec![Op::put(RECORD, encoded(&fresh))] });
        made.now_or_never().expect("memory answers at once").unwrap();
        let store = wrap(blobs.clone(), meta.clone());
        let offloader = offloader(&store, &clock, part_bytes, LowPriorityPool::inline());
        let source = Entries((0..ENTRIES).map(sourced).collect());
        let length = source.0.iter().map(|s| s.entry.size() as u64).sum();
        Self {
            faults,
            blobs,
            tamper: Arc::default(),
            meta,
            keys: Keys::new("c"),
            clock,
            store,
            offloader,
            closed: LedgerTotals { entries: ENTRIES, length },
            ledgers,
            source,
            epoch: AtomicU64::new(1),
            bookies_lack: AtomicBool::new(false),
            violation: Mutex::default(),
        }
    }

    /// Moves the offloader's work to the given thread pool.
    pub(super) fn in_pool(mut self, pool: LowPriorityPool) -> Self {
        self.offloader = offloader(&self.store, &self.clock, 700, pool);
        self
    }

    /// Threads that have sent parts or read ranges.
    pub(super) fn worked_on(&self) -> HashSet<ThreadId> {
        self.blobs.threads()
    }

    pub(super) fn tamper_on_upload(&self) {
        self.tamper.store(true, Ordering::Relaxed);
    }

    fn job(&self, ledger: LedgerId) -> Job {
        let attributes = Attributes {
            cluster: "c".to_owned(),
            topic: None,
            topic_id: TOPIC,
            ledger,
            first_index: MessageIndex((ledger.0 - LEDGER.0) * ENTRIES),
            closed_ms: 0,
            owner_epoch: OwnerEpoch(self.epoch.load(Ordering::Relaxed)),
            attempt: 0,
            record: Bytes::new(),
            derived: Default::default(),
        };
        Job { attributes, closed: self.closed }
    }

    /// A new owner opens the topic and offloads all ledgers as one object.
    pub(super) async fn offload_once(&self) -> Result<Vec<ObjectRef>, OffloadError> {
        self.epoch.fetch_add(1, Ordering::Relaxed);
        let handle = Handle::open(&self.meta, &self.keys).await;
        let ledgers = self.states().into_keys().map(|ledger| (self.job(ledger), &self.source)).collect();
        self.offloader.offload(ledgers, &handle).await
    }

    /// Runs `operation` until it finishes or the fault crashes it, then applies delayed operations. Returns
    /// the number of steps.
    async fn run_with_fault(
        &self,
        fault: Option<(usize, Fault)>,
        operation: impl Future<Output = ()>,
    ) -> usize {
        let dead = self.faults.plan(fault);
        tokio::select! {
            biased;
            () = dead.cancelled() => {}
            () = operation => {}
        }
        let steps = self.faults.steps();
        self.faults.plan(None);
        self.blobs.land();
        self.meta.land().await;
        steps
    }

    /// Runs one topic owner's offload with a fault. Returns the number of object store and metadata
    /// operations.
    pub(super) async fn owner(&self, fault: Option<(usize, Fault)>) -> usize {
        self.run_with_fault(fault, async { drop(self.offload_once().await) }).await
    }

    /// A new owner resolves any unfinished attempt and offloads the remaining ledgers. It also tries changes
    /// that must be refused: a repeated commit, a second offload and an early release.
    pub(super) async fn settle(&self) {
        let handle = Handle::open(&self.meta, &self.keys).await;
        for (ledger, state) in self.states() {
            self.try_invalid_changes(&handle, ledger, &state).await;
        }
        self.resolve_unfinished(&handle).await;
        drop(self.offload_once().await);
    }

    async fn try_invalid_changes(&self, handle: &Handle, ledger: LedgerId, state: &OffloadState) {
        let nothing = ObjectLayout { size: 0, footer_offset: 0, footer_crc: 0 };
        let attempt = state.attempt().unwrap_or(AttemptId(0));
        let object = state.object().copied();
        let object = object.unwrap_or(ObjectRef {
            attempt,
            begun_ms: 0,
            shape: nothing,
            part: None,
            store: Default::default(),
        });
        let early = Change::Release {
            seen: ObjectPresent::of(&object),
            now_ms: self.clock.wall_ms(),
            lag_ms: 600_000,
        };
        let _refused = handle.change_one(ledger, early).await;
        if let Some(object) = state.object() {
            let again = Change::Commit(object.attempt, object.shape, object.part, self.clock.wall_ms());
            let _refused = handle.change_one(ledger, again).await;
        }
        // An upload of several ledgers cannot be abandoned or committed for only one of them.
        if let OffloadState::Prepared(attempt) = state
            && let Some(first) = attempt.compound_first
        {
            let part = Some(CompoundPart { first, offset: 0, whole: 0 });
            for change in [Change::Abandon(attempt.id), Change::Commit(attempt.id, nothing, part, 0)] {
                let done = handle.change_one(ledger, change).await;
                if self.ledgers > 1 && self.states().len() > 1 && done.is_ok() {
                    self.record_violation(format!(
                        "ledger {ledger} left a shared attempt on its own: {attempt:?}"
                    ));
                }
            }
        }
    }

    /// Commits or abandons an unfinished attempt, as a new owner does.
    async fn resolve_unfinished(&self, handle: &Handle) {
        let mut ledgers = Vec::new();
        let mut under_way = None;
        for (ledger, state) in self.states() {
            let OffloadState::Prepared(attempt) = state else { continue };
            ledgers.push((ledger, self.closed));
            under_way = Some(attempt);
        }
        let Some(attempt) = under_way else { return };
        let copies = match self.bookies_lack.load(Ordering::Relaxed) {
            true => Err("the bookie copies were deleted".to_owned()),
            false => Ok(()),
        };
        let copies = std::future::ready(copies);
        let pool = LowPriorityPool::inline();
        let unfinished = Unfinished { topic: TOPIC, attempt, ledgers };
        if let Ok(changes) = unfinished.resolve(&self.store, &pool, "c", copies, self.clock.wall_ms()).await {
            let _unknown_outcome = handle.change(changes).await;
        }
    }

    /// Restores the metadata to its state during the upload, although the bookie copies have since been
    /// deleted.
    pub(super) async fn restore_old_metadata(&self) {
        let mut ledgers = self.states();
        for (ledger, state) in &mut ledgers {
            let object = *state.object().expect("it was offloaded");
            let id = object.attempt;
            let begun_ms = object.begun_ms;
            let compound_first = object.part.map(|part| part.first);
            let settled_ms = begun_ms + 1000;
            let attempt = Attempt {
                id,
                begun_ms,
                settled_ms,
                owner_epoch: OwnerEpoch(1),
                compound_first,
                store: Default::default(),
            };
            *state = OffloadState::Prepared(attempt);
            let ops = vec![Op::delete(self.keys.tombstone(*ledger))];
            self.meta.inner.txn(Txn { compares: Vec::new(), ops }).await.unwrap();
        }
        let ops = vec![Op::put(RECORD, encoded(&ledgers))];
        self.meta.inner.txn(Txn { compares: Vec::new(), ops }).await.unwrap();
        self.bookies_lack.store(true, Ordering::Relaxed);
    }

    /// Simulates a new topic owner that commits or abandons an unfinished upload, with a fault.
    pub(super) async fn take_over(&self, fault: Option<(usize, Fault)>) -> usize {
        self.run_with_fault(fault, async {
            let handle = Handle::open(&self.meta, &self.keys).await;
            self.resolve_unfinished(&handle).await;
        })
        .await
    }

    /// Lets all scheduled deletions run, then returns whether the object is still in the store.
    pub(super) async fn has_every_object(&self) -> bool {
        self.pass_time().await;
        self.blobs.keys().len() == 1
    }

    /// Runs the rest of the topic's life: a successful offload, the release, trimming and deletion, with
    /// sweeps in between.
    pub(super) async fn run_lifecycle(&self, fault: Option<(usize, Fault)>) -> usize {
        self.run_with_fault(fault, async {
            if self.there().await {
                self.settle().await;
                self.check_invariants("settled");
                self.pass_time().await;
            }
            // A stalled deletion may have arrived in the meantime.
            if self.there().await {
                self.release().await;
                self.check_invariants("released");
                self.sweep().await;
                self.check_invariants("swept");
                if fault.is_none() {
                    self.check_no_leaks();
                }
                // Trim the ledgers one by one. The object must survive until the last one goes.
                for _ in 1..self.ledgers {
                    self.trim().await;
                    self.check_invariants("trimmed");
                    self.pass_time().await;
                    self.check_invariants("trimmed and swept");
                }
                self.remove_topic().await;
            }
            self.pass_time().await;
            self.sweep().await;
        })
        .await
    }

    /// Deletes the bookie copies of each ledger whose object is still in the store and matches its record.
    pub(super) async fn release(&self) {
        let handle = Handle::open(&self.meta, &self.keys).await;
        for (ledger, state) in self.states() {
            let Some(object) = state.object().copied() else { continue };
            let held = CommittedLedger { topic: TOPIC, ledger, closed: self.closed, object };
            let Ok(seen) = release::check_present(&*self.store, "c", &[held]).await.remove(0) else {
                continue;
            };
            let release = Change::Release { seen, now_ms: self.clock.wall_ms(), lag_ms: 600_000 };
            let _unknown_outcome = handle.change_one(ledger, release).await;
        }
    }

    /// Deletes all objects from the store, as an operator might by mistake.
    pub(super) async fn lose_objects(&self) {
        for key in self.blobs.keys() {
            self.blobs.observer().remove(&key).await.unwrap();
        }
    }

    /// An owner returns ledgers with missing objects to the `Bookies` state and uploads them again.
    pub(super) async fn repair(&self, fault: Option<(usize, Fault)>) -> usize {
        self.run_with_fault(fault, async {
            let handle = Handle::open(&self.meta, &self.keys).await;
            self.resolve_unfinished(&handle).await;
            for (ledger, state) in self.states() {
                let Some(object) = state.object().copied() else { continue };
                let held = CommittedLedger { topic: TOPIC, ledger, closed: self.closed, object };
                let Ok(gone) = release::confirm_missing(&*self.store, "c", &held).await else { continue };
                let back = Change::Return { gone, now_ms: self.clock.wall_ms(), grace_ms: 600_000 };
                let _unknown_outcome = handle.change_one(ledger, back).await;
            }
            if self.states().values().all(|state| state.object().is_none()) {
                drop(self.offload_once().await);
            }
        })
        .await
    }

    /// Checks that the object store is this cluster's, and marks it as such if it is unused.
    pub(super) async fn use_store(&self) -> Result<(), BlobError> {
        self.store.check_identity().await
    }

    /// An owner resolves any unfinished attempt, offloads, waits out the deletion lag and releases the bookie
    /// copies.
    pub(super) async fn offload_and_release(&self) {
        let handle = Handle::open(&self.meta, &self.keys).await;
        self.resolve_unfinished(&handle).await;
        drop(self.offload_once().await);
        self.clock.advance(STEPS.0 * STEPS.1 as u32);
        self.release().await;
    }

    pub(super) fn key_of(&self, object: &ObjectRef) -> String {
        object.key("c", TOPIC, LEDGER)
    }

    /// Returns whether the referenced object is missing from the store.
    pub(super) fn lacks_its_object(&self) -> bool {
        self.state().object().is_some_and(|object| !self.blobs.keys().contains(&self.key_of(object)))
    }

    /// Returns a violation if neither bookies nor the store have the ledger.
    pub(super) fn lost(&self, when: &str) -> Option<String> {
        let gone = !self.state().on_bookies() && self.lacks_its_object();
        gone.then(|| format!("{when}: neither bookies nor the store have the ledger"))
    }

    /// Advances the clock and runs the scheduled deletions. Delayed requests apply first. Stalled requests
    /// arrive at the worst moment: when no scheduled deletion is left.
    async fn pass_time(&self) {
        self.blobs.land();
        self.meta.land().await;
        for _ in 0..STEPS.1 {
            self.clock.advance(STEPS.0);
            if self.sweep().await == Some(0) {
                self.blobs.wake(self.clock.wall_ms() - BEHIND_MS);
                self.meta.wake().await;
            }
        }
    }

    async fn there(&self) -> bool {
        self.meta.inner.get(RECORD).await.unwrap().is_some()
    }

    fn meters(&self) -> Meters {
        Meters::new(self.clock.clone())
    }

    /// Runs the scheduled deletions and returns how many must still wait, or `None` if the run failed.
    async fn sweep(&self) -> Option<usize> {
        let now = self.clock.wall_ms();
        let swept = crate::sweep::sweep(
            &*self.meta,
            &self.keys,
            &crate::blob::Stores::only(Arc::new(self.blobs.clone())),
            "c",
            &self.meters(),
            now,
        )
        .await
        .ok()?;
        (swept.failed == 0).then_some(swept.waiting)
    }

    /// Trims the topic's first ledger.
    async fn trim(&self) {
        self.leave(1).await;
    }

    async fn remove_topic(&self) {
        self.leave(usize::MAX).await;
    }

    /// Removes the first `count` ledgers, and deletes the topic if none remain.
    async fn leave(&self, count: usize) {
        let Some(record) = self.meta.inner.get(RECORD).await.unwrap() else { return };
        let mut ledgers = decoded(&record);
        let mut thrown = Vec::new();
        let mut ops = Vec::new();
        for _ in 0..count {
            let Some((ledger, state)) = ledgers.pop_first() else { break };
            let (garbage, tombstone) = state.remove(self.clock.wall_ms(), 600_000);
            thrown.extend(garbage.map(|garbage| (state.key_ledger(ledger), garbage)));
            ops.extend(tombstone.then(|| Op::put(self.keys.tombstone(ledger), "tombstone")));
        }
        let gone = ledgers.is_empty();
        ops.push(if gone { Op::delete(RECORD) } else { Op::put(RECORD, encoded(&ledgers)) });
        ops.extend(garbage_ops(&self.keys, unreferenced(thrown, ledgers.values())));
        let compares = vec![Compare::ModRevision(RECORD.to_owned(), record.mod_revision)];
        let _unknown_outcome = self.meta.txn(Txn { compares, ops }).await;
    }

    fn stored(&self, key: &str) -> Option<Record> {
        self.meta.inner.get(key).now_or_never().expect("memory answers at once").unwrap()
    }

    fn states(&self) -> Ledgers {
        self.stored(RECORD).map_or_else(Ledgers::new, |record| decoded(&record))
    }

    /// The state of the first ledger.
    pub(super) fn state(&self) -> OffloadState {
        self.states().into_values().next().unwrap_or_default()
    }

    fn record_violation(&self, what: String) {
        self.violation.lock().get_or_insert(what);
    }

    /// Checks the invariants: every ledger is readable from some tier, and every referenced object is intact.
    pub(super) fn check_invariants(&self, when: &str) {
        if self.stored(RECORD).is_none() {
            return;
        }
        for (ledger, state) in self.states() {
            self.check_ledger(when, ledger, &state);
        }
        // Ledgers that share an attempt are all prepared or all committed.
        let mut stages: BTreeMap<AttemptId, bool> = BTreeMap::new();
        for state in self.states().values() {
            let Some(attempt) = state.attempt() else { continue };
            let is_prepared = matches!(state, OffloadState::Prepared(_));
            if *stages.entry(attempt).or_insert(is_prepared) != is_prepared {
                self.record_violation(format!(
                    "{when}: one ledger of {attempt:?} is committed, another is not"
                ));
            }
        }
    }

    fn check_ledger(&self, when: &str, ledger: LedgerId, state: &OffloadState) {
        let buried = self.stored(&self.keys.tombstone(ledger)).is_some();
        if state.on_bookies() == buried {
            self.record_violation(format!("{when}: {state:?}, but ledger {ledger} is tombstoned: {buried}"));
        }
        if let Some(attempt) = state.attempt()
            && self.stored(&self.keys.object_garbage(attempt.0)).is_some()
        {
            self.record_violation(format!("{when}: the object of ledger {ledger} is listed as garbage"));
        }
        if let Some(object) = state.object() {
            let key = object.key("c", TOPIC, ledger);
            // Read through a view of the object store that neither counts operations nor injects faults.
            let observer = self.blobs.observer();
            let whole = verify::whole(&observer, &key, ledger, self.closed, object);
            let mut whole = Box::pin(whole);
            let read = loop {
                if let Some(read) = whole.as_mut().now_or_never() {
                    break read;
                }
            };
            if let Err(error) = read {
                self.record_violation(format!(
                    "{when}: the object of ledger {ledger} is unreadable: {error}"
                ));
            }
        }
    }

    /// Checks that the store has no unreferenced object or upload. Valid only after all deadlines and a
    /// sweep.
    fn check_no_leaks(&self) {
        let key = |(ledger, state): (LedgerId, OffloadState)| Some(state.object()?.key("c", TOPIC, ledger));
        let referenced: Vec<_> = self.states().into_iter().filter_map(key).collect();
        let there = self.blobs.keys();
        if there.iter().any(|key| !referenced.contains(key)) || self.blobs.uploads_open() > 0 {
            let uploads = self.blobs.uploads_open();
            self.record_violation(format!(
                "leaked: {there:?} and {uploads} uploads, referenced: {referenced:?}"
            ));
        }
    }

    /// Returns the first violation. If the topic was deleted, also checks that the store is empty.
    pub(super) fn violation(&self) -> Option<String> {
        if self.stored(RECORD).is_none() {
            self.check_no_leaks();
            if self.blobs.keys().iter().any(|key| key.starts_with(&key::cluster_prefix("c"))) {
                self.record_violation("objects of a removed topic are left".to_owned());
            }
        }
        self.violation.lock().clone()
    }
}

fn sourced(id: u64) -> IndexedEntry {
    let payload = Bytes::from(vec![id as u8; 90]);
    let entry = Entry { id: EntryId(id), crc: id as u32, header: [id as u8; 32], payload };
    IndexedEntry { entry, publish_ms: 1000 + id, first_index: MessageIndex(id) }
}
