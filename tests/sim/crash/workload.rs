//! Small seeded workloads that drive a store step by step. Each request and acknowledgement is recorded with
//! its position in the disk's history.

use crate::call_sites::on;
use bytes::Bytes;
use geminga_bookie::single_threaded::{ControlDone, Steps};
use geminga_bookie::{Config, StoreStats};
use geminga_bookie_client::entry::{Entry, Header, Kind};
use geminga_bookie_client::rpc::{Add, ControlError};
use geminga_common::clock::{Clock, ManualClock};
use geminga_common::disk::sim::SimDisk;
use geminga_common::ids::{BookieId, EntryId, LedgerId, MessageIndex, Term};
use geminga_common::rng::Rng;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

/// A request, with the disk history positions at which it was issued and acknowledged.
#[derive(Clone, Debug)]
pub(crate) struct Asked {
    pub(crate) what: What,
    pub(crate) issued: usize,
    pub(crate) acked: Option<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum What {
    Add(u64, u64),
    Fence(u64, u64),
    Seal(u64, Option<u64>),
    Delete(u64),
    /// Lifts the tombstone of a ledger whose deletion was acknowledged.
    Readmit(u64),
    /// Tells the store to reject adds to all ledgers up to this id.
    Watermark(u64),
}

pub(crate) type Story = Arc<Mutex<Vec<Asked>>>;

pub(crate) fn config() -> Config {
    let mut config = Config::new(BookieId::new("b").unwrap(), PathBuf::from("/data/b"), "test");
    config.entry_bytes_max = 3000;
    config.control_reserve = 8192;
    config.journal_file_size = 36 << 10;
    config.journal_file_size_first = 32 << 10;
    config.batch_bytes = 1500;
    config.write_cache = 20_000;
    config.segment_files = 2;
    config.footer_cache = 500;
    config.block_bytes = 700;
    config.block_cache = 4096;
    config.ballast = 64 << 10;
    config.punch_bytes = 4096;
    config.shrink_bytes = 8192;
    config.small_run = 1500;
    config.merge_count = 2;
    config.merge_bytes = 1 << 20;
    config.seed = Some(42);
    config.bulk_files = false;
    config
}

/// Returns a configuration in which most adds are large, and a bulk file holds a few batches.
pub(crate) fn bulk() -> Config {
    Config { bulk_files: true, large_add_bytes: 600, write_cache: 28_000, ..config() }
}

/// Returns the test store's configuration with several shards, each in its own directory.
pub(crate) fn sharded() -> Config {
    let mut config = config();
    config.shards = 2;
    config.more_data_dirs = vec![PathBuf::from("/data2/b")];
    config.journal_dirs = vec![PathBuf::from("/journals/b")];
    config.write_cache = 40_000;
    config
}

pub(crate) fn clock() -> Arc<dyn Clock> {
    Arc::new(ManualClock::at_wall_ms(0))
}

/// Returns the entry for an id. The content depends only on the id.
pub(crate) fn entry(ledger: u64, id: u64) -> Entry {
    let header = Header {
        kind: Kind::Messages,
        messages: 1,
        first_index: MessageIndex(id),
        timestamp_ms: ledger,
        bytes_before: 0,
    };
    let size = 20 + (ledger * 37 + id * 131) % 900;
    let payload: Vec<u8> = (0..size).map(|at| (at * 31 + id * 7 + ledger) as u8).collect();
    Entry::new(LedgerId(ledger), EntryId(id), header, Bytes::from(payload))
}

/// A random workload in progress: the store, its simulated disk and the requests made so far.
pub(crate) struct Run {
    pub(crate) disk: SimDisk,
    pub(crate) story: Story,
    pub(crate) steps: Steps,
    rng: Rng,
    config: Config,
    next: BTreeMap<u64, u64>,
    terms: BTreeMap<u64, u64>,
    done: StoreStats,
}

impl Run {
    pub(crate) fn new(disk: SimDisk, config: Config, seed: u64) -> Self {
        let steps = Steps::open(config.clone(), on(&disk), clock()).unwrap();
        Self {
            disk,
            story: Story::default(),
            steps,
            rng: Rng::seeded(seed),
            config,
            next: BTreeMap::new(),
            terms: BTreeMap::new(),
            done: StoreStats::default(),
        }
    }

    fn ask(&self, what: What) -> usize {
        let mut story = self.story.lock().unwrap();
        story.push(Asked { what, issued: self.disk.position(), acked: None });
        story.len() - 1
    }

    fn acked(&self, at: usize) -> impl FnOnce() + Send + 'static {
        let story = self.story.clone();
        let disk = self.disk.clone();
        move || story.lock().unwrap()[at].acked = Some(disk.position())
    }

    pub(crate) fn add(&mut self, ledger: u64, ids: &[u64]) {
        let term = Term(*self.terms.get(&ledger).unwrap_or(&1));
        if self.config.bulk_files {
            self.steps.allow_bulk_files();
            self.steps.prepare();
        }
        let told: Vec<_> = ids.iter().map(|id| self.acked(self.ask(What::Add(ledger, *id)))).collect();
        let entries = ids.iter().map(|id| entry(ledger, *id)).collect();
        let lac = ids[0].checked_sub(1).map(EntryId);
        let add = Add { ledger: LedgerId(ledger), term, lac, lafr: None, attributes: None, entries };
        let done = Box::new(move |result: Result<(), _>| {
            if result.is_ok() {
                told.into_iter().for_each(|told| told());
            }
        });
        if !self.steps.add(add, done) {
            // The store has no space for the add. Free some by writing the journal and flushing, as its
            // background threads would.
            self.steps.write_all();
            self.steps.prepare();
            self.steps.flush();
        }
    }

    /// Stores entries as repair does.
    pub(crate) fn copy(&mut self, ledger: u64, ids: &[u64]) {
        for id in ids {
            let acked = self.acked(self.ask(What::Add(ledger, *id)));
            let done = Box::new(move |result: Result<(), _>| result.map_or((), |()| acked()));
            self.steps.copies(LedgerId(ledger), vec![entry(ledger, *id)], done);
        }
    }

    pub(crate) fn control(&mut self, what: What) {
        let told = self.acked(self.ask(what));
        let done: ControlDone = Box::new(move |result: Result<(), _>| {
            if result.is_ok() {
                told();
            }
        });
        match what {
            What::Fence(ledger, term) => self.steps.fence(LedgerId(ledger), Term(term), done),
            What::Seal(ledger, last) => self.steps.seal(LedgerId(ledger), last.map(EntryId), done),
            What::Delete(ledger) => self.steps.delete(LedgerId(ledger), done),
            What::Watermark(to) => self.steps.watermark(LedgerId(to), done),
            What::Readmit(ledger) => {
                done(self.steps.readmit(LedgerId(ledger)).then_some(()).ok_or(ControlError::Tombstoned))
            }
            What::Add(..) => unreachable!("adds have their own way"),
        }
    }

    fn fresh_ids(&mut self, ledger: u64, count: u64) -> Vec<u64> {
        let next = self.next.entry(ledger).or_default();
        let ids = (*next..*next + count).collect();
        *next += count;
        ids
    }

    /// Returns the store's counters, summed over all restarts.
    pub(crate) fn done(&self) -> StoreStats {
        [self.done, self.steps.stats()].into_iter().sum()
    }

    fn reopen(&mut self) {
        self.done = self.done();
        let disk = self.disk.clone();
        let config = self.config.clone();
        // The old store must release its directory lock first.
        let blank = SimDisk::new();
        self.steps = Steps::open(config.clone(), Arc::new(blank), clock()).unwrap();
        self.steps = Steps::open(config, on(&disk), clock()).unwrap();
    }

    fn large(&mut self) {
        // Delete a ledger that shares a segment file with others, and is large enough that the store frees
        // its blocks by punching holes in the file.
        let ids = self.fresh_ids(6, 30);
        for few in ids.chunks(5) {
            self.add(6, few);
            self.steps.write_all();
            self.steps.prepare();
        }
        self.steps.flush();
        self.control(What::Delete(6));
        self.steps.write_all();
        self.steps.flush();
    }

    /// Prepares three small journal writes and performs them in reverse order, as concurrent threads might.
    fn overtake(&mut self, ledger: u64) {
        self.steps.write_all();
        for _ in 0..3 {
            let ids = self.fresh_ids(ledger, 1);
            self.add(ledger, &ids);
            self.steps.next_batch();
        }
        while self.steps.outstanding() > 0 {
            self.steps.write(self.steps.outstanding() - 1);
        }
    }

    /// Performs one random operation.
    pub(crate) fn step(&mut self, reopen: bool) {
        let ledger = 1 + self.rng.below(4);
        match self.rng.below(34) {
            0..=8 => {
                let count = 1 + self.rng.below(3);
                let ids = self.fresh_ids(ledger, count);
                self.add(ledger, &ids);
            }
            9 => {
                // Add out of order, with a duplicate while the first copy is still in flight.
                let ids = self.fresh_ids(ledger, 2);
                self.add(ledger, &[ids[1]]);
                self.add(ledger, &[ids[1]]);
                self.add(ledger, &[ids[0]]);
            }
            10 => {
                let known = *self.next.get(&ledger).unwrap_or(&0);
                if known > 0 {
                    let id = self.rng.below(known);
                    self.add(ledger, &[id]);
                }
            }
            11..=13 => {
                self.steps.next_batch();
            }
            14..=16 => {
                if self.steps.outstanding() > 0 {
                    let at = self.rng.below(self.steps.outstanding() as u64) as usize;
                    self.steps.write(at);
                }
            }
            17 => self.steps.write_all(),
            18 => {
                let term = self.terms.get(&ledger).unwrap_or(&1) + 1;
                self.terms.insert(ledger, term);
                self.control(What::Fence(ledger, term));
            }
            19 if ledger == 3 => {
                let last = self.next.get(&3).unwrap_or(&0).checked_sub(2);
                self.control(What::Seal(3, last));
            }
            20 if ledger == 4 || self.rng.below(3) == 0 => self.control(What::Delete(ledger)),
            21 => drop(self.steps.flush()),
            24..=25 => {
                let shard = self.rng.below(2);
                self.steps.flush_one(shard);
            }
            26 => drop(self.steps.collect()),
            27..=28 => drop(self.steps.merge()),
            29 => drop(self.steps.scrub(2000)),
            30 if self.rng.below(3) == 0 => {
                // Close ledger 1, and raise the watermark: the ledger id up to which the store rejects all
                // adds.
                self.control(What::Seal(1, self.next.get(&1).unwrap_or(&0).checked_sub(1)));
                self.control(What::Watermark(1));
            }
            32 => self.overtake(ledger),
            31 if self.rng.below(4) == 0 => self.large(),
            22 => self.steps.prepare(),
            23 if reopen => {
                self.steps.write_all();
                self.reopen();
            }
            _ => self.steps.idle(),
        }
    }

    /// Writes all pending journal records, then the idle marker, which records that they are durable.
    pub(crate) fn settle(&mut self) {
        self.steps.write_all();
        self.steps.prepare();
        self.steps.write_all();
        self.steps.idle();
    }
}
