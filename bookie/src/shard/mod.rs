//! The state machine of a shard: ledger state, the write cache and journal progress. It has no I/O, threads
//! or clock. Operations go in; batches (the records of one journal write) and responses come out.
//!
//! One caller drives it at a time. Invariants:
//! - Batches hold records in admission order. A response is released when its batch and all earlier batches
//!   are written.
//! - Admitted entries are visible to reads immediately, but are acknowledged only when durable.
//! - A flush covers every record of every batch below its `mark`.

mod admission;
mod bulk;
pub(crate) mod cache;
mod flush;
mod op;
mod sorted_entries;
#[cfg(test)]
mod tests;

use crate::Config;
use crate::disk_usage::DiskSpace;
use crate::format::journal::{BatchHead, Record, batch_len};
use crate::format::ledger_state::LedgerRow;
use crate::journal::bulk_file::BulkFile;
use crate::segments::SegmentSet;
use bulk::BulkFiles;
use cache::{Cache, ENTRY_COST, Frozen};
pub(crate) use flush::FlushPlan;
use geminga_bookie_client::entry::Entry;
use geminga_bookie_client::rpc::AddError;
use geminga_common::clock::Mono;
use geminga_common::disk::DiskFile;
use geminga_common::ids::{EntryId, LedgerId};
pub(crate) use op::{AddCallback, AddSample, Admitted, Answer, ControlDone, Done, Op, Stored, answer};
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;

/// Hashes ledger ids. They are counters, so one multiplication spreads them well enough.
#[derive(Default)]
pub(crate) struct IdHasher(u64);

impl Hasher for IdHasher {
    fn finish(&self) -> u64 {
        self.0
    }
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|b| self.write_u64(u64::from(*b)));
    }
    fn write_u64(&mut self, word: u64) {
        self.0 = (self.0 ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(29);
    }
}

pub(crate) type IdMap<V> = HashMap<LedgerId, V, BuildHasherDefault<IdHasher>>;

pub(crate) fn cost(entry: &Entry) -> usize {
    entry.payload.len() + ENTRY_COST
}

#[derive(Default)]
pub(crate) struct Ledger {
    pub(crate) row: LedgerRow,
    pub(crate) active: Cache,
    pub(crate) frozen: Option<Frozen>,
    /// Whether the ledger has changed since the last flush began, and so is in the shard's list for the next
    /// one.
    pub(crate) changed: bool,
    /// The tombstone is committed in the manifest, so the ledger's data may be removed.
    pub(crate) deleted: bool,
    pub(crate) readmission: Option<Readmission>,
}

/// The progress of lifting a tombstone, so that a ledger that has moved off this bookie can be copied back. A
/// flush comes first, because journal replay must not see the deletion again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Readmission {
    Requested,
    Flushing,
    Flushed,
}

impl Ledger {
    pub(crate) fn get(&self, id: EntryId) -> Option<&Entry> {
        self.active.get(id).or_else(|| self.frozen.as_ref()?.get(id))
    }

    /// Whether the ledger has no unflushed state.
    pub(crate) fn settled(&self) -> bool {
        self.readmission.is_none() && !self.changed && self.active.is_empty() && self.frozen.is_none()
    }

    /// Whether an entry may be served: the ledger is not deleted, and the id is not beyond the last entry of
    /// the closed ledger.
    pub(crate) fn visible(&self, id: EntryId) -> bool {
        !self.row.tombstone && self.row.sealed.is_none_or(|last| Some(id) <= last)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Status {
    Serving,
    DiskFull,
    /// A disk write or sync failed. All requests fail from now on.
    Failed,
    /// Acknowledged data is missing.
    DataLoss,
}

/// An open journal file.
#[derive(Clone)]
pub(crate) struct JournalFile {
    pub(crate) generation: u64,
    /// The file's name: the generation number that it had at creation. A recycled file gets a new generation
    /// but keeps its name.
    pub(crate) made: u64,
    pub(crate) capacity: u64,
    pub(crate) file: Arc<dyn DiskFile>,
}

/// The records of one journal write, and where to write them.
pub(crate) struct Batch {
    pub(crate) head: BatchHead,
    pub(crate) records: Vec<Record>,
    pub(crate) records_len: usize,
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) offset: u64,
    /// Set if `file` is a bulk file.
    pub(crate) bulk: Option<Arc<BulkFile>>,
}

struct InFlight {
    written: bool,
    answers: Vec<Done>,
}

pub(crate) struct Shard {
    pub(crate) config: Arc<Config>,
    pub(crate) ledgers: IdMap<Ledger>,
    pub(crate) status: Status,
    pub(crate) segments: Arc<SegmentSet>,
    changed: Vec<LedgerId>,
    /// Accepted records that are not part of a journal write yet. Their callbacks are in `pending_answers`,
    /// each with the serial number of the record that it waits for.
    pending: VecDeque<Record>,
    pending_bytes: usize,
    pending_answers: VecDeque<(u64, Done)>,
    admitted: u64,
    batched: u64,
    /// The serial number of the last record of a large add.
    last_large: u64,
    pub(crate) bulk: BulkFiles,
    in_flight: VecDeque<InFlight>,
    next_seq: u64,
    durable: u64,
    current: Option<JournalFile>,
    used: u64,
    spares: VecDeque<JournalFile>,
    retired: Vec<(JournalFile, u64)>,
    free: Vec<JournalFile>,
    cache_bytes: usize,
    frozen_bytes: usize,
    /// The part of `frozen_bytes` that is not in a bulk file.
    copied_bytes: usize,
    flushing: bool,
    pub(crate) flushes: u64,
    dirty_since: Option<Mono>,
    /// Earlier starts left too many journal files, so a flush is due.
    too_many_old_files: bool,
    journal_bytes: u64,
    idle_marked: bool,
    /// A spare journal file is needed now: an add had to wait, or creating one failed.
    starved: bool,
    /// The last attempt to create a journal file hit a full disk.
    file_refused: bool,
    /// Ledgers whose tombstones were committed since the last garbage collection.
    pub(crate) deleted: Vec<LedgerId>,
    /// Ledgers that have reached [`Readmission::Flushed`].
    pub(crate) readmissions: Vec<LedgerId>,
    /// The dead-id watermark. Writers' adds to ledgers up to this id are rejected, whatever their term.
    pub(crate) dead_below: Option<LedgerId>,
    /// The ledger id up to which all writers are rejected (`dead_below`), as committed in the manifest. The
    /// state of deleted or empty ledgers up to it may be dropped.
    pub(crate) dead_below_durable: Option<LedgerId>,
    /// Asks garbage collection to look for deleted or empty ledgers up to `dead_below_durable` and drop their
    /// state.
    pub(crate) covered_due: bool,
    pub(crate) room: DiskSpace,
    /// Bytes that ledger recovery and repair may still write while the disk is too full for ordinary adds.
    recovery_left: u64,
    /// Bytes that cursor logs may still write while the disk is too full for messages.
    cursors_left: u64,
}

impl Shard {
    pub(crate) fn new(config: Arc<Config>, segments: Arc<SegmentSet>, status: Status) -> Self {
        Self {
            recovery_left: config.recovery_reserve,
            cursors_left: config.cursor_reserve,
            config,
            ledgers: IdMap::default(),
            status,
            segments,
            changed: Vec::new(),
            pending: VecDeque::new(),
            pending_bytes: 0,
            pending_answers: VecDeque::new(),
            admitted: 0,
            batched: 0,
            last_large: 0,
            bulk: BulkFiles::default(),
            in_flight: VecDeque::new(),
            next_seq: 1,
            durable: 0,
            current: None,
            used: 0,
            spares: VecDeque::new(),
            retired: Vec::new(),
            free: Vec::new(),
            cache_bytes: 0,
            frozen_bytes: 0,
            copied_bytes: 0,
            flushing: false,
            flushes: 0,
            dirty_since: None,
            too_many_old_files: false,
            journal_bytes: 0,
            idle_marked: true,
            starved: false,
            file_refused: false,
            deleted: Vec::new(),
            readmissions: Vec::new(),
            dead_below: None,
            dead_below_durable: None,
            covered_due: false,
            room: DiskSpace::Open,
        }
    }

    /// Resumes writing after replay: the next journal write has sequence number `seq` and goes to the fresh
    /// file `current`.
    pub(crate) fn begin(
        &mut self,
        seq: u64,
        current: JournalFile,
        retired: Vec<(JournalFile, u64)>,
        free: Vec<JournalFile>,
    ) {
        self.free = free;
        self.next_seq = seq;
        self.durable = seq - 1;
        self.used = 4096;
        self.current = Some(current);
        self.retired = retired;
        self.check_old_files();
        self.push(Record::ReplayStopped { seq });
    }

    /// Resumes journal writes at the end of a replayed file instead of in a new one. Used only by tests that
    /// inject the bug `ReplayedFileAppended`.
    pub(crate) fn append(
        &mut self,
        seq: u64,
        at: u64,
        current: JournalFile,
        retired: Vec<(JournalFile, u64)>,
    ) {
        self.begin(seq, current, retired, Vec::new());
        self.pending.clear();
        self.pending_bytes = 0;
        self.batched = self.admitted;
        self.used = at;
    }

    /// A sequence number above that of every journal write since the store started.
    pub(crate) fn resume_at(&self) -> u64 {
        self.next_seq + 1
    }

    /// The sequence number up to which all journal writes are durable.
    #[cfg(any(test, feature = "test-util"))]
    pub(crate) fn durable(&self) -> u64 {
        self.durable
    }

    fn push(&mut self, record: Record) {
        self.pending_bytes += record.len();
        self.admitted += 1;
        self.pending.push_back(record);
    }

    /// Marks a ledger as changed, so that the next flush writes its state and cached entries.
    pub(crate) fn touch(&mut self, id: LedgerId, now: Mono) {
        let ledger = self.ledgers.entry(id).or_default();
        if !ledger.changed {
            ledger.changed = true;
            self.changed.push(id);
        }
        self.dirty_since.get_or_insert(now);
    }

    /// Begins to lift a ledger's tombstone, whose journal record must be durable.
    pub(crate) fn request_readmission(&mut self, id: LedgerId, now: Mono) {
        if let Some(ledger) = self.ledgers.get_mut(&id).filter(|l| l.row.tombstone && l.readmission.is_none())
        {
            ledger.readmission = Some(Readmission::Requested);
            self.touch(id, now);
        }
    }

    /// Queues a response until all records admitted so far are durable.
    fn queue(&mut self, done: Done) -> Admitted {
        if !self.pending.is_empty() {
            self.pending_answers.push_back((self.admitted, done));
        } else if let Some(last) = self.in_flight.back_mut() {
            last.answers.push(done);
        } else {
            return Admitted::Answered((done, Ok(())));
        }
        Admitted::Queued
    }

    /// The dead-id watermark: the ledger id up to which writers' adds are rejected.
    pub(crate) fn dead_below(&self) -> Option<LedgerId> {
        self.dead_below
    }

    pub(crate) fn cached_bytes(&self) -> usize {
        self.cache_bytes
    }

    /// Sets the disk usage level. Returns whether it changed.
    pub(crate) fn set_room(&mut self, room: DiskSpace) -> bool {
        if room < DiskSpace::RecoveryOnly {
            self.recovery_left = self.config.recovery_reserve;
            self.cursors_left = self.config.cursor_reserve;
        }
        std::mem::replace(&mut self.room, room) != room
    }

    /// Whether any records wait to be written to the journal.
    pub(crate) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Queues an idle marker once all requests are answered. This extra journal write records that all
    /// earlier ones are durable, so that replay can tell corruption from an interrupted write.
    pub(crate) fn mark_idle(&mut self) {
        if !self.idle_marked && self.pending.is_empty() && self.in_flight.is_empty() {
            self.idle_marked = true;
            self.push(Record::Idle);
        }
    }

    /// Whether the last journal write still needs an idle marker after it, to record that it is durable.
    pub(crate) fn owes_marker(&self) -> bool {
        !self.idle_marked && matches!(self.status, Status::Serving | Status::DiskFull)
    }

    /// Builds the next journal write. Returns `None` if no records are pending or no journal file has space.
    pub(crate) fn next_batch(&mut self) -> Option<Batch> {
        if self.pending.is_empty() || matches!(self.status, Status::Failed | Status::DataLoss) {
            return None;
        }
        let batch_max = self.config.batch_bytes_max();
        let first = self.pending[0].len();
        let is_bulk = self.last_large > self.batched
            && self.pending_bytes >= self.config.large_add_bytes / 2
            && batch_len(self.pending_bytes.min(batch_max).max(first)) <= self.bulk.space();
        let left = self.journal_space();
        if !is_bulk && (batch_len(first) > left || self.roll_is_better(left as u64)) {
            self.roll()?;
        }
        let space = if is_bulk { self.bulk.space() } else { self.journal_space() };
        let (records, records_len) = self.take_records(space.min(batch_max.max(first + 4096)), is_bulk);
        let len = batch_len(records_len) as u64;
        let (generation, file, offset, bulk) = match is_bulk.then(|| self.bulk.reserve(len)).flatten() {
            Some((bulk, offset)) => (bulk.generation, bulk.file.clone(), offset, Some(bulk)),
            None => {
                let current = self.current.as_ref()?;
                self.used += len;
                (current.generation, current.file.clone(), self.used - len, None)
            }
        };
        let mut answers = Vec::new();
        while self.pending_answers.front().is_some_and(|(at, _)| *at <= self.batched) {
            answers.extend(self.pending_answers.pop_front().map(|(_, done)| done));
        }
        let head = BatchHead { generation, seq: self.next_seq, durable: self.durable };
        self.journal_bytes += len;
        self.idle_marked = matches!(records[..], [Record::Idle]);
        self.next_seq += 1;
        self.in_flight.push_back(InFlight { written: false, answers });
        Some(Batch { head, records, records_len, file, offset, bulk })
    }

    /// Takes the first pending record, and further ones up to a batch of `limit` bytes. Returns their length too.
    fn take_records(&mut self, limit: usize, is_bulk: bool) -> (Vec<Record>, usize) {
        let mut records = Vec::with_capacity(self.pending.len());
        let mut len = 0;
        while let Some(record) = self.pending.front() {
            let padding = is_bulk.then(|| record.padding(len)).flatten();
            let padded = padding.as_ref().map_or(0, Record::len) + record.len();
            if batch_len(len + padded) <= limit {
                len += padded;
                records.extend(padding);
            } else if records.is_empty() {
                len += record.len();
            } else {
                break;
            }
            self.pending_bytes -= record.len();
            self.batched += 1;
            records.extend(self.pending.pop_front());
        }
        (records, len)
    }

    /// Whether the next pending record can be written, to the current file or a spare one.
    pub(crate) fn can_write(&self) -> bool {
        let left = self.current.as_ref().map_or(0, |c| c.capacity - self.used);
        let fits = |record: &Record| batch_len(record.len()) as u64 <= left;
        self.intact() && self.pending.front().is_some_and(|record| fits(record) || !self.spares.is_empty())
    }

    /// The unused bytes of the current journal file.
    pub(crate) fn journal_space(&self) -> usize {
        self.current.as_ref().map_or(0, |current| current.capacity - self.used) as usize
    }

    fn roll_is_better(&self, left: u64) -> bool {
        let wanted = batch_len(self.pending_bytes.min(self.config.batch_bytes_max())) as u64;
        wanted > left && !self.spares.is_empty()
    }

    fn roll(&mut self) -> Option<()> {
        let next = self.spares.pop_front()?;
        let before = self.current.replace(next)?;
        self.retired.push((before, self.next_seq - 1));
        self.used = 4096;
        Some(())
    }

    /// Records whether the journal write `seq` succeeded (`good`), and returns the responses that can now be
    /// sent.
    pub(crate) fn written(&mut self, seq: u64, good: bool) -> Vec<Answer> {
        if !good {
            self.status = Status::Failed;
        }
        if self.status == Status::Failed {
            let unknown = |done| (done, Err(AddError::Unknown("journal write failed")));
            let waiting = self.in_flight.drain(..).flat_map(|b| b.answers);
            let pending = self.pending_answers.drain(..).map(|(_, done)| done);
            let out = waiting.chain(pending).map(unknown).collect();
            self.pending.clear();
            return out;
        }
        let at = (seq - self.durable - 1) as usize;
        self.in_flight[at].written = true;
        let mut out = Vec::new();
        while self.in_flight.front().is_some_and(|b| b.written) {
            self.durable += 1;
            let answers = self.in_flight.pop_front().map(|b| b.answers).unwrap_or_default();
            out.extend(answers.into_iter().map(|done| (done, Ok(()))));
        }
        out
    }

    /// Fails the requests whose journal write has not started, at shutdown.
    pub(crate) fn abandon(&mut self) -> Vec<Answer> {
        let waiting = self.pending_answers.drain(..);
        waiting.map(|(_, done)| (done, Err(AddError::Unknown("shut down")))).collect()
    }

    /// Whether adds are blocked by the write cache rather than by the journal.
    pub(crate) fn cache_is_tight(&self) -> bool {
        !self.needs_file() || self.cache_bytes > self.config.write_cache / 2
    }

    /// Fails the shard permanently after an error outside the journal.
    pub(crate) fn fail(&mut self) -> Vec<Answer> {
        self.written(0, false)
    }

    /// Whether another journal file should be prepared.
    pub(crate) fn needs_file(&self) -> bool {
        let in_use = self.current.as_ref().is_some_and(|current| self.used > current.capacity / 8);
        (in_use || self.starved) && self.spares.is_empty() && self.status != Status::Failed
    }

    /// Whether a spare bulk file should be created. With less demand, its segment would be merged anyway.
    pub(crate) fn needs_bulk_file(&self) -> bool {
        self.bulk.needs_spare(self.config.write_cache / 4)
            && self.status == Status::Serving
            && self.room == DiskSpace::Open
    }

    /// Returns `Some` if another journal file should be prepared, with a file to recycle if there is one.
    pub(crate) fn wants_file(&mut self) -> Option<Option<JournalFile>> {
        let wanted = self.needs_file().then(|| self.free.pop());
        self.starved &= wanted.is_some();
        wanted
    }

    /// Whether a spare journal file is needed urgently: an add had to wait or creating a file failed, and no
    /// spare has arrived since.
    pub(crate) fn is_starved(&self) -> bool {
        self.starved
    }

    pub(crate) fn add_spare(&mut self, file: JournalFile) {
        self.spares.push_back(file);
        self.starved = false;
        self.file_refused = false;
        if self.status == Status::DiskFull && !self.flushing {
            self.status = Status::Serving;
        }
    }
}
