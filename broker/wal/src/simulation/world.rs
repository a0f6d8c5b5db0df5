//! The stores of a simulated run, what its writer has promised, and the checks of those promises.

pub(super) mod faults;

use crate::format::HEADER_LEN;
use crate::objects::Objects;
use crate::reader::Reader;
use crate::record::{WalId, WalRecord};
use crate::recovery::recover;
use crate::{Config, Deps, WalError};
use bytes::Bytes;
use faults::{FaultyBlobs, FaultyMeta, LATE_MS_MAX};
use geminga_bookie_client::entry::{Entry, Header, Kind};
use geminga_common::clock::{Clock, Mono};
use geminga_common::ids::{EntryId, LedgerId, MessageIndex};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::metadata::{MetaError, MetadataStore, Op, Txn, TxnOutcome, list_all_keys};
use geminga_common::rng::Rng;
use geminga_common::tasks::TaskGroup;
use geminga_offload::blob::BlobStore;
use geminga_offload::blob::sim::SimBlobs;
use parking_lot::Mutex;
use prost::Message as _;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// More than one short run.
pub(super) const READ_BYTES: usize = 300;

pub(super) fn from(first: u64) -> std::ops::RangeInclusive<EntryId> {
    EntryId(first)..=EntryId(u64::MAX)
}

pub(super) struct SimClock(Instant);

impl Clock for SimClock {
    fn mono(&self) -> Mono {
        self.0.elapsed()
    }

    fn wall_ms(&self) -> u64 {
        self.mono().as_millis() as u64
    }
}

#[derive(Default, PartialEq, Debug)]
pub(super) struct Report {
    /// The first one. It starts with `lost` if an acknowledged entry cannot be read.
    pub(super) violation: Option<String>,
    pub(super) counts: BTreeMap<&'static str, u64>,
}

/// Numbers of entries.
#[derive(Clone, Copy, Default)]
pub(super) struct Ledger {
    pub(super) appended: u64,
    pub(super) acknowledged: u64,
    /// Before the last flush that the writer has confirmed.
    pub(super) flushed: u64,
    /// What a recovery or a drain has reported as the end.
    pub(super) end: Option<u64>,
    pub(super) is_deleted: bool,
}

#[derive(Default)]
pub(super) struct State {
    /// Of a thousand requests.
    pub(super) faults: u64,
    pub(super) is_metadata_down: bool,
    pub(super) latency_ms: std::ops::Range<u64>,
    pub(super) ledgers: BTreeMap<LedgerId, Ledger>,
    /// Each value that the log's record has had.
    history: Vec<Bytes>,
    /// A process has crashed after the log was sealed, so it may have left objects that nothing names.
    pub(super) may_leak: bool,
    pub(super) report: Report,
    /// Only the explorer has one.
    pub(super) script: Option<Script>,
}

#[derive(Default)]
pub(super) struct Script {
    /// The fault at each of these steps.
    pub(super) faults: Vec<(usize, u64)>,
    /// How many faults were possible at each step so far.
    pub(super) choices: Vec<u64>,
}

pub(super) struct World {
    pub(super) blobs: SimBlobs,
    pub(super) meta: Arc<MemoryStore>,
    pub(super) keys: Keys,
    pub(super) clock: Arc<SimClock>,
    /// For what is not part of a process.
    pub(super) tasks: TaskGroup,
    config: Config,
    rng: Mutex<Rng>,
    pub(super) state: Mutex<State>,
}

pub(super) fn entry(ledger: LedgerId, id: u64) -> Entry {
    let header = Header {
        kind: Kind::Messages,
        messages: 1,
        first_index: MessageIndex(id),
        timestamp_ms: 0,
        bytes_before: 0,
    };
    Entry::new(ledger, EntryId(id), header, vec![id as u8; ((ledger.0 * 31 + id * 17) % 90) as usize])
}

/// So small that a short run has every kind of change.
pub(super) fn small_config() -> Config {
    Config {
        log_bytes: 600,
        flush_bytes: 2500,
        flush_interval: Duration::from_secs(3),
        segment_bytes: 1200,
        run_bytes: 500,
        short_bytes: 900,
        // Claims expire between their renewals, so that recoveries compete.
        claim_lifetime: Duration::from_millis(300),
        request_lifetime: Duration::from_secs(2),
        settle: Duration::from_millis(LATE_MS_MAX + 100),
        ..Config::default()
    }
}

impl World {
    pub(super) fn new(seed: u64, config: Config, latency_ms: std::ops::Range<u64>) -> Arc<Self> {
        let clock = Arc::new(SimClock(Instant::now()));
        let state = State { latency_ms, ..State::default() }.into();
        let meta = Arc::new(MemoryStore::new(clock.clone()));
        let keys = Keys::new("c");
        let rng = Rng::seeded(seed).into();
        Arc::new(Self {
            blobs: SimBlobs::default(),
            meta,
            keys,
            clock,
            tasks: TaskGroup::new(),
            config,
            rng,
            state,
        })
    }

    pub(super) fn below(&self, bound: u64) -> u64 {
        self.rng.lock().below(bound)
    }

    pub(super) fn has_fault(&self) -> bool {
        let has_fault = self.below(1000) < self.state.lock().faults;
        self.count("faults", has_fault.into());
        has_fault
    }

    /// Takes a step at which the explorer may choose one of so many faults.
    pub(super) fn scripted(&self, choices: u64) -> Option<u64> {
        let mut state = self.state.lock();
        let script = state.script.as_mut()?;
        script.choices.push(choices);
        script.faults.iter().find(|it| it.0 + 1 == script.choices.len()).map(|it| it.1)
    }

    /// One way.
    pub(super) fn latency(&self) -> Duration {
        let range = self.state.lock().latency_ms.clone();
        Duration::from_millis(range.start + self.below(range.end - range.start))
    }

    pub(super) fn count(&self, name: &'static str, count: u64) {
        if count > 0 {
            *self.state.lock().report.counts.entry(name).or_default() += count;
        }
    }

    pub(super) fn violate(&self, text: String) {
        self.state.lock().report.violation.get_or_insert(text);
    }

    pub(super) fn ledger<T>(&self, id: LedgerId, change: impl FnOnce(&mut Ledger) -> T) -> T {
        change(self.state.lock().ledgers.entry(id).or_default())
    }

    pub(super) fn live_ledgers(&self) -> Vec<(LedgerId, Ledger)> {
        self.state.lock().ledgers.iter().filter(|it| !it.1.is_deleted).map(|(id, it)| (*id, *it)).collect()
    }

    fn deps_on(&self, blobs: Arc<dyn BlobStore>, meta: Arc<dyn MetadataStore>) -> Arc<Deps> {
        let rng = Rng::seeded(self.below(u64::MAX)).into();
        Arc::new(Deps { rng, ..Deps::new("c", blobs, meta, self.clock.clone(), self.config.clone()) })
    }

    pub(super) fn deps(self: &Arc<Self>) -> Arc<Deps> {
        self.deps_on(
            Arc::new(FaultyBlobs(self.clone())),
            Arc::new(FaultyMeta { world: self.clone(), inner: self.meta.clone() }),
        )
    }

    /// Without delays and faults.
    pub(super) fn direct_deps(&self) -> Arc<Deps> {
        self.deps_on(Arc::new(self.blobs.clone()), self.meta.clone())
    }

    pub(super) async fn commit(&self, txn: Txn) -> Result<TxnOutcome, MetaError> {
        let record = txn.ops.iter().find_map(|op| match op {
            Op::Put { key, value, .. } if key.contains("/wal/") => Some(value.clone()),
            _ => None,
        });
        let outcome = self.meta.txn(txn).await;
        self.state.lock().history.extend(record.filter(|_| matches!(outcome, Ok(TxnOutcome::Committed(_)))));
        outcome
    }

    pub(super) fn record(&self) -> WalRecord {
        self.state.lock().history.last().map(|it| WalRecord::decode(&it[..]).unwrap()).unwrap_or_default()
    }

    /// Returns the number of entries, or `None` if the ledger's deletion excuses a failure.
    pub(super) fn check_read(
        &self,
        ledger: LedgerId,
        first: u64,
        read: Result<Vec<Entry>, WalError>,
    ) -> Option<u64> {
        match read {
            Ok(all)
                if !all.is_empty() && all.iter().zip(first..).all(|(it, id)| *it == entry(ledger, id)) =>
            {
                return Some(all.len() as u64);
            }
            _ if self.ledger(ledger, |it| it.is_deleted) => {}
            other => self
                .violate(format!("lost: entry {first} of ledger {ledger}: {:?}", other.map(|it| it.len()))),
        }
        None
    }

    /// All who close a ledger must agree on its end.
    pub(super) fn check_end(&self, ledger: LedgerId, reader: &Reader) {
        let end = reader.last_entry(ledger).map_or(0, |it| it.0 + 1);
        let (agreed, known) = self.ledger(ledger, |it| (*it.end.get_or_insert(end), *it));
        if !known.is_deleted && (end != agreed || end < known.acknowledged || end > known.appended) {
            self.violate(format!(
                "lost: ledger {ledger} ends at {end}, not {agreed} or {}",
                known.acknowledged
            ));
        }
    }

    pub(super) async fn check_entries(&self, reader: &Reader, ledgers: &[(LedgerId, Ledger)]) {
        for (ledger, known) in ledgers {
            let mut next = 0;
            let end = reader.last_entry(*ledger).map_or(0, |it| it.0 + 1).max(known.acknowledged);
            while next < end
                && let Some(count) =
                    self.check_read(*ledger, next, reader.read(*ledger, from(next), READ_BYTES).await)
            {
                next += count;
            }
        }
    }

    /// Recovers copies of the object store under earlier records. Each recovery must find everything, or refuse.
    pub(super) async fn check_rollbacks(&self, wal: WalId) {
        let ledgers = self.live_ledgers();
        let history = self.state.lock().history.clone();
        let mut objects = BTreeMap::new();
        for key in self.blobs.keys() {
            self.blobs.tamper(&key, |bytes| drop(objects.insert(key.clone(), bytes.clone())));
        }
        let deps = self.direct_deps();
        let has_manifest = |value: &&Bytes| {
            objects.contains_key(
                &Objects { deps: &deps, wal }.key(WalRecord::decode(&value[..]).unwrap().manifest),
            )
        };
        let any = &history[self.below(history.len() as u64) as usize];
        for value in history.iter().find(has_manifest).into_iter().chain([any]) {
            let blobs = SimBlobs::default();
            let meta = MemoryStore::new(self.clock.clone());
            objects.iter().for_each(|(key, bytes)| blobs.tamper(key, |it| it.clone_from(bytes)));
            meta.txn(Txn { compares: Vec::new(), ops: vec![Op::put(self.keys.wal(wal.0), value.clone())] })
                .await
                .unwrap();
            match recover(&self.deps_on(Arc::new(blobs), Arc::new(meta)), wal).await {
                Ok(reader) => self.check_entries(&reader, &ledgers).await,
                Err(WalError::Missing(_)) if !has_manifest(&value) => self.count("rollbacks refused", 1),
                Err(error) => self.violate(format!("lost: after a rollback: {error}")),
            }
            self.count("rollbacks", 1);
        }
    }

    /// After everything was deleted and swept.
    pub(super) async fn check_leaks(&self) {
        let keys = list_all_keys(&*self.meta, self.keys.root()).await.unwrap();
        let mut left: Vec<_> = keys.into_iter().map(|it| it.key).collect();
        if !self.state.lock().may_leak {
            let objects = self.blobs.list("c", None, usize::MAX).await.unwrap();
            left.extend(
                objects
                    .into_iter()
                    .filter(|it| it.size != HEADER_LEN as u64 || !it.key.contains("/log/"))
                    .map(|it| it.key),
            );
            self.count("leak checks", 1);
        }
        if !left.is_empty() {
            self.violate(format!("leaked: {left:?}"));
        }
    }
}
