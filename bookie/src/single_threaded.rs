//! A store without threads, for crash tests and simulations that control the order of its steps.

use crate::format::accepted_losses::has_accepted_loss;
use crate::injected_bugs::{InjectedBug, active};
use crate::shard::{AddCallback, Admitted, Batch, Op, answer};
use crate::store::{Flushed, OpenError, Store, open_all};
use crate::{Config, DiskSpace, Health};
use geminga_bookie_client::entry::Entry;
use geminga_bookie_client::rpc::{
    Add, AddDone, ControlError, IdRange, LedgerEnd, LedgerStat, Presence, Read, ReadAnswer, Tail,
};
use geminga_common::clock::Clock;
use geminga_common::disk::{AlignedBuf, Disk};
use geminga_common::ids::{EntryId, Incarnation, LedgerId, Term};
use std::sync::Arc;

/// A store that the caller drives step by step. Dropping it simulates a crash.
pub struct Steps {
    stores: Vec<Store>,
    buf: AlignedBuf,
    /// Journal batches that are built but not yet written, with the shard each belongs to.
    batches: Vec<(usize, Batch)>,
}

/// A callback for a control operation (such as a fence or a delete), called when it is durable or rejected.
pub type ControlDone = Box<dyn FnOnce(Result<(), ControlError>) + Send>;

impl Steps {
    /// Opens a store.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open(config: Config, disk: Arc<dyn Disk>, clock: Arc<dyn Clock>) -> Result<Self, OpenError> {
        Ok(Self {
            stores: open_all(config, disk, clock)?,
            buf: AlignedBuf::zeroed(4096),
            batches: Vec::new(),
        })
    }

    fn of(&self, ledger: LedgerId) -> &Store {
        &self.stores[self.stores[0].shard_of(ledger)]
    }

    /// Submits an add; `done` gets the result. Returns false, without calling `done`, if the write cache or
    /// the journal is full.
    pub fn add(&mut self, add: Add, done: AddDone) -> bool {
        let ledger = add.ledger;
        let checked = self.of(ledger).check(&add);
        self.admit(
            ledger,
            Op::Add { add, copies: false, checked, stored: None, done: AddCallback::unmeasured(done) },
        )
    }

    /// Submits repair copies of a closed ledger's entries. Returns false, without calling `done`, if the
    /// write cache or the journal is full.
    pub fn copies(&mut self, ledger: LedgerId, entries: Vec<Entry>, done: AddDone) -> bool {
        let add = Add { ledger, term: Term(0), lac: None, lafr: None, attributes: None, entries };
        let checked = self.of(ledger).check(&add);
        self.admit(
            ledger,
            Op::Add { add, copies: true, checked, stored: None, done: AddCallback::unmeasured(done) },
        )
    }

    /// Whether an accepted loss may affect a ledger written to `incarnation`. `None` if that is not a former
    /// incarnation of this store.
    #[must_use]
    pub fn has_accepted_loss(&self, incarnation: Incarnation, ledger: LedgerId) -> Option<bool> {
        has_accepted_loss(&self.of(ledger).accepted, incarnation, ledger)
    }

    /// Submits a request to fence `ledger` at `term`. `done` is called when it is durable or rejected.
    pub fn fence(&mut self, ledger: LedgerId, term: Term, done: ControlDone) {
        self.admit(ledger, Op::Fence { ledger, term, must_raise: false, done });
    }

    /// As [`Steps::fence`], but rejects the ledger's current term too.
    pub fn raise_term(&mut self, ledger: LedgerId, term: Term, done: ControlDone) {
        self.admit(ledger, Op::Fence { ledger, term, must_raise: true, done });
    }

    /// Submits a request to record the last entry of a closed ledger. `done` is called when it is durable or
    /// rejected.
    pub fn seal(&mut self, ledger: LedgerId, last: Option<EntryId>, done: ControlDone) {
        self.admit(ledger, Op::Seal { ledger, last, done });
    }

    /// Submits a request to delete `ledger`. `done` is called when it is durable or rejected.
    pub fn delete(&mut self, ledger: LedgerId, done: ControlDone) {
        self.admit(ledger, Op::Delete { ledger, done });
    }

    /// Calls `done` when everything admitted so far to the shard of `ledger` is durable.
    pub fn barrier(&mut self, ledger: LedgerId, done: ControlDone) {
        self.admit(ledger, Op::Barrier { done });
    }

    /// Raises the dead-id watermark in every shard: writers' adds to ledgers up to `to` are rejected.
    pub fn watermark(&mut self, to: LedgerId, done: ControlDone) {
        let all: Vec<ControlDone> = crate::engine::split(done, self.stores.len());
        for (store, done) in self.stores.iter().zip(all) {
            if let Admitted::Answered(told) = store.admit(Op::Watermark { to, done }) {
                answer(told);
            }
        }
    }

    fn admit(&mut self, ledger: LedgerId, op: Op) -> bool {
        match self.of(ledger).admit(op) {
            Admitted::Queued => true,
            Admitted::Answered(told) => {
                answer(told);
                true
            }
            Admitted::Lookup(op) => {
                let op = self.of(ledger).resolve(op);
                self.admit(ledger, op)
            }
            Admitted::Blocked(_) => false,
        }
    }

    /// Builds the next journal write (batch) of the first shard that has pending records, for
    /// [`Steps::write`] to perform. Returns false if there is none. Several may be built before any is
    /// written.
    pub fn next_batch(&mut self) -> bool {
        let next = |(at, store): (usize, &Store)| Some((at, store.shard.lock().next_batch()?));
        let batch = self.stores.iter().enumerate().find_map(next);
        let built = batch.is_some();
        self.batches.extend(batch);
        built
    }

    /// Number of journal batches that are built but not yet written.
    #[must_use]
    pub fn outstanding(&self) -> usize {
        self.batches.len()
    }

    /// Writes to the journal the batch at index `at` of those built but not yet written. Tests use the index
    /// to complete writes out of order.
    pub fn write(&mut self, at: usize) {
        let (shard, batch) = self.batches.remove(at);
        let store = &self.stores[shard];
        let good = store.write(&batch, &mut self.buf).is_ok();
        let answers = store.shard.lock().written(batch.head.seq, good);
        answers.into_iter().for_each(answer);
        if !good {
            self.batches.retain(|(other, _)| *other != shard);
        }
    }

    /// Writes all accepted records to the journal, in order.
    pub fn write_all(&mut self) {
        while self.outstanding() > 0 || self.next_batch() {
            self.write(0);
        }
    }

    /// Writes an idle marker to each journal, which records that all earlier writes are durable.
    pub fn idle(&mut self) {
        self.stores.iter().for_each(|store| store.shard.lock().mark_idle());
        self.write_all();
    }

    /// Flushes shard `number % shards`. Returns false on failure or a full disk.
    pub fn flush_one(&mut self, number: u64) -> bool {
        let at = (number % self.stores.len() as u64) as usize;
        let (flushed, answers) = self.stores[at].flush_once(crate::segments::FULL_SPEED);
        answers.into_iter().for_each(answer);
        if flushed == Flushed::Done {
            let others = self.stores.iter().enumerate().filter(|(other, _)| *other != at);
            let shared = others.filter(|_| active(InjectedBug::MarkShared));
            shared.for_each(|(_, store)| store.adopt_mark());
        }
        self.stores[at].check_disk_space();
        matches!(flushed, Flushed::Done | Flushed::Nothing)
    }

    /// Flushes every shard and collects garbage. Returns false on failure or a full disk.
    pub fn flush(&mut self) -> bool {
        let mut good = true;
        for number in 0..self.stores.len() as u64 {
            good &= self.flush_one(number);
        }
        self.collect() && good
    }

    /// Collects garbage, punches holes, removes deleted files and drops obsolete ledger state. Returns false
    /// on failure.
    pub fn collect(&mut self) -> bool {
        self.maintain_all(u32::MAX)
    }

    fn maintain_all(&mut self, pieces: u32) -> bool {
        self.keep(|store| {
            store.collect()?;
            store.punch_some(u32::MAX, &|| store.config.shrink_bytes)?;
            store.shrink_some(pieces, store.config.shrink_bytes)?;
            store.forget_covered()
        })
    }

    /// Merges segments once in each shard that has segments worth merging. Returns false on failure.
    pub fn merge(&mut self) -> bool {
        self.keep(|store| store.merge_once(crate::segments::FULL_SPEED).map(drop))
    }

    /// Rewrites one segment with deleted data in each nearly full shard. Returns false on failure.
    pub fn reclaim(&mut self) -> bool {
        self.keep(|store| store.reclaim_once(crate::segments::FULL_SPEED).map(drop))
    }

    /// Takes the steps of [`crate::Bookie::readmit`]. Returns whether the tombstone is lifted.
    pub fn readmit(&mut self, ledger: LedgerId) -> bool {
        self.write_all();
        self.of(ledger).shard.lock().request_readmission(ledger, geminga_common::clock::Mono::ZERO);
        // Maintenance may also run before the flush.
        let lift = |steps: &mut Self| {
            steps.keep(|store| store.readmit_once(crate::segments::FULL_SPEED).map(drop))
                && steps.stat(ledger).is_ok()
        };
        lift(self) || (self.flush() && lift(self))
    }

    /// Scrubs up to `bytes` per shard. Returns false on failure.
    pub fn scrub(&mut self, bytes: u64) -> bool {
        self.keep(|store| store.scrub_some(bytes))
    }

    fn keep(&mut self, step: impl Fn(&Store) -> std::io::Result<()>) -> bool {
        let mut good = true;
        for store in self.stores.iter().filter(|store| store.may_maintain()) {
            if let Err(error) = step(store) {
                good = false;
                if error.kind() != std::io::ErrorKind::StorageFull {
                    let answers = store.shard.lock().fail();
                    answers.into_iter().for_each(answer);
                }
            }
            store.check_disk_space();
        }
        good
    }

    /// Creates or recycles a spare journal file, and a bulk file, in each shard that needs one.
    pub fn prepare(&mut self) {
        for store in &self.stores {
            let (_, answers) = store.prepare_once(crate::segments::FULL_SPEED);
            answers.into_iter().chain(store.prepare_bulk_file()).for_each(answer);
        }
    }

    /// See [`crate::Bookie::allow_bulk_files`].
    pub fn allow_bulk_files(&mut self) {
        self.stores.iter().for_each(Store::allow_bulk_files);
    }

    /// Reads entries from the write cache or the segments.
    #[must_use]
    pub fn read(&self, read: Read) -> ReadAnswer {
        self.of(read.ledger).read(read)
    }

    /// Returns a ledger's last entries and the id ranges stored here, as a fence would, but without fencing.
    ///
    /// # Errors
    /// A deleted ledger or a failed store.
    pub fn tail(&self, ledger: LedgerId, from: EntryId) -> Result<Tail, ControlError> {
        self.of(ledger).tail(ledger, from)
    }

    /// Returns where a ledger ends. Call it once [`Steps::raise_term`] is done.
    ///
    /// # Errors
    /// A deleted ledger or a failed store.
    pub fn end(&self, ledger: LedgerId) -> Result<LedgerEnd, ControlError> {
        self.of(ledger).end(ledger)
    }

    /// Returns a ledger's state, which may not be durable. Call [`Steps::barrier`] before reporting it.
    ///
    /// # Errors
    /// A deleted ledger or a failed store.
    pub fn stat(&self, ledger: LedgerId) -> Result<LedgerStat, ControlError> {
        self.of(ledger).stat(ledger)
    }

    /// Returns which entries are present, durable or not. Call [`Steps::barrier`] before reporting them.
    ///
    /// # Errors
    /// A deleted ledger or a failed store.
    pub fn presence(&self, ledger: LedgerId, ids: IdRange) -> Result<Presence, ControlError> {
        self.of(ledger).presence(ledger, ids)
    }

    /// The number of times the store has started.
    #[must_use]
    pub fn boot(&self) -> u64 {
        self.stores.iter().map(Store::boot).max().unwrap_or(1)
    }

    /// Whether the store is serving, has lost data or has failed.
    #[must_use]
    pub fn health(&self) -> Health {
        let status = |status| self.stores.iter().any(|store| store.shard.lock().status == status);
        if status(crate::shard::Status::Failed) {
            Health::Failed
        } else if status(crate::shard::Status::DataLoss) {
            Health::DataLoss
        } else {
            Health::Serving
        }
    }

    /// The usage level of the fullest disk.
    #[must_use]
    pub fn disk_space(&self) -> DiskSpace {
        self.stores.iter().map(|store| store.shard.lock().room).max().unwrap_or_default()
    }

    /// Statistics summed over all shards.
    #[must_use]
    pub fn stats(&self) -> crate::StoreStats {
        self.stores.iter().map(Store::stats).sum()
    }

    /// Incarnation of the store.
    #[must_use]
    pub fn incarnation(&self) -> geminga_common::ids::Incarnation {
        self.stores[0].incarnation
    }

    /// Number of segments.
    #[must_use]
    pub fn segments(&self) -> usize {
        self.stats().segments as usize
    }

    /// Collects garbage like [`Steps::collect`], but truncates deleted segment files by at most `pieces`
    /// steps, so that their deletion can be left unfinished.
    #[cfg(test)]
    pub(crate) fn collect_slowly(&mut self, pieces: u32) -> bool {
        self.maintain_all(pieces)
    }

    #[cfg(test)]
    pub(crate) fn first(&self) -> &Store {
        &self.stores[0]
    }
}
