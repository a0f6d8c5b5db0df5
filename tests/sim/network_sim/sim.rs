//! State shared by all hosts. They run on one thread, so locks never contend. Never hold one across an await.

use crate::check::Check;
use crate::fake_metadata::{Flaky, Trouble};
use crate::plan::Plan;
use crate::shared::child::Trace;
use crate::shared::remote_store::RemoteStore;
use geminga_bookie::Config;
use geminga_bookie_client::ledgers::LedgerView;
use geminga_common::clock::{Clock, ManualClock};
use geminga_common::disk::sim::SimDisk;
use geminga_common::ids::BookieId;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::rng::Rng;
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

pub(crate) const CLUSTER: &str = "network_sim";

/// The state of a bookie's machine, which survives process restarts.
pub(crate) struct Machine {
    pub(crate) disk: SimDisk,
    /// Number of disk replacements.
    pub(crate) disks: u64,
    /// The store has failed, and the host will be crashed.
    pub(crate) failed: bool,
    /// Read responses are corrupted in transit.
    pub(crate) garbles: bool,
    /// Disk calls take a hundred times as long.
    pub(crate) slow: bool,
}

pub(crate) struct Sim {
    pub(crate) seed: u64,
    pub(crate) plan: Plan,
    pub(crate) clock: Arc<ManualClock>,
    pub(crate) machines: Mutex<Vec<Machine>>,
    pub(crate) trouble: Arc<Trouble>,
    pub(crate) check: Mutex<Check>,
    /// The topic owner's latest metadata of its open ledger, which the reader uses to read the newest
    /// entries.
    pub(crate) open: Mutex<Option<LedgerView>>,
    /// Tells the topic owners to stop appending, so that the final check can start.
    pub(crate) ending: AtomicBool,
    pub(crate) healed: AtomicBool,
    metadata: Arc<MemoryStore>,
    salts: AtomicU64,
    pub(crate) trace: Mutex<Trace>,
}

impl Sim {
    pub(crate) fn new(seed: u64, plan: Plan, trace: Trace) -> Arc<Self> {
        let clock = Arc::new(ManualClock::at_wall_ms(1_700_000_000_000));
        let machine =
            || Machine { disk: SimDisk::new(), disks: 0, failed: false, garbles: false, slow: false };
        Arc::new(Self {
            seed,
            machines: Mutex::new((0..plan.bookies).map(|_| machine()).collect()),
            plan,
            trouble: Arc::default(),
            check: Mutex::default(),
            open: Mutex::default(),
            ending: AtomicBool::new(false),
            healed: AtomicBool::new(false),
            metadata: Arc::new(MemoryStore::new(clock.clone())),
            clock,
            salts: AtomicU64::new(1),
            trace: Mutex::new(trace),
        })
    }

    /// Returns a new, independently seeded random number generator.
    pub(crate) fn rng(&self) -> Rng {
        let salt = self.salts.fetch_add(1, Ordering::Relaxed);
        Rng::seeded(self.seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ salt << 32)
    }

    /// Returns a client of the faulty metadata store, with its own random number generator for the faults.
    pub(crate) fn meta(&self) -> RemoteStore<Flaky> {
        let route = Flaky { trouble: self.trouble.clone(), rng: Arc::new(Mutex::new(self.rng())) };
        RemoteStore { store: self.metadata.clone(), route }
    }

    pub(crate) fn metadata(&self) -> &MemoryStore {
        &self.metadata
    }

    /// The settings of a bookie's store. Sizes are small, so that a short run reaches every limit.
    pub(crate) fn config(&self, number: usize) -> Config {
        let id = BookieId::new(&format!("b{number}")).expect("a plain name");
        let mut config = Config::new(id, PathBuf::from("/data/b"), CLUSTER);
        config.shards = 1 + (self.seed % 2) as u16;
        config.entry_bytes_max = 8 << 10;
        config.control_reserve = 8192;
        config.journal_file_size = 64 << 10;
        config.journal_file_size_first = 64 << 10;
        config.batch_bytes = 3 << 10;
        config.write_cache = 64 << 10;
        config.segment_files = 2;
        config.footer_cache = 2000;
        config.block_bytes = 2 << 10;
        config.block_cache = 16 << 10;
        config.ballast = 0;
        config.recovery_reserve = 64 << 10;
        config.cursor_reserve = 64 << 10;
        let disks = self.machines.lock()[number].disks;
        config.seed = Some(self.seed * 1000 + 100 * disks + number as u64 + 1);
        config
    }

    /// Adds an event to the simulation's trace, which must be identical in two runs of a seed.
    pub(crate) fn note(&self, text: impl FnOnce() -> String) {
        let text = text();
        self.trace.lock().note(self.clock.mono(), &text);
    }
}

pub(crate) fn keys() -> Keys {
    Keys::new(CLUSTER)
}
