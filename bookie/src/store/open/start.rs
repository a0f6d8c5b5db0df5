//! Starts a shard: loads the manifest, replays the journal and begins a new journal file.
//!
//! The boot count is incremented durably before any other write. A replayed journal file is never appended
//! to. A segment file is removed only if the manifest has dropped it or it was never committed.

use super::identity::write_identity;
use super::{Found, OpenError, Purpose, ShardPaths};
use crate::Config;
use crate::format::accepted_losses::AcceptedLoss;
use crate::format::identity::Identity;
use crate::injected_bugs::{InjectedBug, active};
use crate::manifest::{Change, Content, JournalRow, SegmentNumbers};
use crate::segments::{self, BlockCache, Segment, SegmentSet};
use crate::shard::{JournalFile, Ledger, Shard, Status};
use crate::store::disk_space::Ballast;
use crate::store::files::replace_file;
use crate::store::scrub::Scrub;
use crate::store::segment_ids::SegmentIds;
use crate::store::{Counts, Locks, Store};
use geminga_common::clock::Clock;
use geminga_common::disk::{AlignedBuf, Disk};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

/// What all shards of a store are opened with.
pub(super) struct Context {
    pub(super) purpose: Purpose,
    pub(super) config: Arc<Config>,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) clock: Arc<dyn Clock>,
    /// The store's id.
    pub(super) id: u64,
    pub(super) accepted: Arc<[AcceptedLoss]>,
    pub(super) locks: Locks,
}

impl Store {
    pub(super) fn open(
        context: Context,
        place: ShardPaths,
        mut identity: Identity,
        found: Found,
    ) -> Result<Self, OpenError> {
        let Context { purpose, config, disk, clock, id, accepted, locks } = context;
        if purpose != Purpose::View {
            identity.boot += 1;
            write_identity(&*disk, &place, &identity)?;
        }
        let Found { manifest, content, segments, held, journal } = found;
        if purpose != Purpose::View {
            journal.log_torn_tail();
        }
        let replay = journal.replay(&*disk)?;
        let status = if identity.data_loss { Status::DataLoss } else { Status::Serving };
        let store = Self {
            blocks: BlockCache::new(config.block_cache),
            incarnation: identity.incarnation,
            accepted,
            shard: Mutex::new(Shard::new(config.clone(), Arc::default(), status)),
            counts: Counts::default(),
            id,
            boot: identity.boot,
            resume_at: replay.resume_at,
            manifest: Mutex::new(manifest),
            next_generation: AtomicU64::new(identity.boot << 32),
            segment_ids: SegmentIds::new(first_free(&content)),
            held,
            mergeable: AtomicUsize::new(0),
            ending: AtomicBool::new(false),
            segment_dir: place.data_dir.join("segments"),
            ballast: Mutex::new(Ballast::default()),
            maintenance: Mutex::default(),
            unlinked: Mutex::default(),
            pending_deletions: Mutex::default(),
            scrub: Mutex::new(Scrub::at(content.scrub)),
            _locks: locks,
            place,
            config,
            disk,
            clock,
        };
        let mark = content.mark;
        store.load(&content, segments, replay.records);
        if status == Status::Serving {
            store.remove_orphans(&content)?;
            let end = if active(InjectedBug::ReplayedFileAppended) { replay.end } else { None };
            store.start_journal(mark, replay.stopped, end, replay.files, content.reach)?;
            if !identity.journaled {
                let identity = Identity { journaled: true, ..identity };
                replace_file(&*store.disk, &store.place.data_dir, "IDENTITY", &identity.encode())?;
            }
            store.adopt_ballast();
            store.check_disk_space();
        }
        Ok(store)
    }

    /// Loads the manifest's content and the replayed records into the shard.
    fn load(
        &self,
        content: &Content,
        segments: Vec<Arc<Segment>>,
        records: Vec<crate::format::journal::Record>,
    ) {
        for block in &content.bad {
            let segment = segments.iter().find(|s| s.row.id == block.segment);
            segment.map(|segment| segment.mark_bad(block.offset));
        }
        for block in &content.dropped {
            if let Some(segment) = segments.iter().find(|s| s.row.id == block.segment) {
                segment.drop_corrupt(block.offset);
            }
        }
        let now = self.clock.mono();
        let mut shard = self.shard.lock();
        shard.segments = Arc::new(SegmentSet { all: segments });
        shard.dead_below = content.dead_below;
        shard.dead_below_durable = content.dead_below;
        shard.covered_due = content.dead_below.is_some();
        for (id, row) in &content.ledgers {
            let ledger = Ledger { row: row.clone(), deleted: row.tombstone, ..Ledger::default() };
            shard.ledgers.insert(*id, ledger);
            if row.tombstone && row.flushed.is_some() {
                // Queue the ledger for garbage collection again: a crash may have occurred between the
                // tombstone's commit and garbage collection.
                shard.deleted.push(*id);
            }
        }
        shard.adopt_bulk_files(&content.bulk_files, now);
        records.into_iter().for_each(|record| shard.replay(record, now));
    }

    /// Begins a new journal file, whose first batch records where replay stopped.
    fn start_journal(
        &self,
        mark: u64,
        stopped: u64,
        end: Option<(usize, u64)>,
        mut files: Vec<(JournalFile, u64)>,
        reach: Option<u64>,
    ) -> io::Result<()> {
        if let Some((at, end)) = end {
            let (file, _) = files.remove(at);
            self.shard.lock().append(stopped, end, file, files);
            return Ok(());
        }
        let size = self.config.journal_file_size_first;
        let spent = files.extract_if(.., |(_, last)| *last < mark).map(|(file, _)| file);
        let mut free: Vec<_> = spent.collect();
        let first = self.prepare(free.pop(), size, crate::segments::FULL_SPEED)?;
        let needed = files.iter().map(|(file, _)| file).chain([&first]).map(JournalRow::from).collect();
        // Record the largest possible journal write. Retained files may hold larger ones from earlier
        // settings, and are replayed again after a crash.
        let own = self.config.journal_batch_max();
        let reach = if files.is_empty() { own } else { reach.map_or(0, |before| before.max(own)) };
        self.change(&Change {
            journal: needed,
            files_of: Some(self.boot),
            reach: Some(reach),
            ..Change::default()
        })?;
        self.shard.lock().begin(stopped, first, files, free);
        let mut buf = AlignedBuf::zeroed(4096);
        while let Some(batch) = { self.shard.lock().next_batch() } {
            let good = self.write(&batch, &mut buf).is_ok();
            let answers = self.shard.lock().written(batch.head.seq, good);
            answers.into_iter().for_each(crate::shard::answer);
            if !good {
                return Err(io::Error::other("the first journal write failed"));
            }
        }
        Ok(())
    }

    /// Removes segment files that the manifest has dropped, and the output of uncommitted flushes and merges,
    /// whose entries are still in the journal or the inputs. Any other unlisted file is kept. Uncommitted
    /// files are removed immediately, because their ids will be reused.
    fn remove_orphans(&self, content: &Content) -> io::Result<()> {
        let listed: BTreeSet<u64> = known(content).collect();
        let SegmentNumbers { next, uncommitted: from } = content.segment_ids;
        // A manifest from an earlier version has no `uncommitted` segment id (it reads as 0). Use the next
        // unallocated id instead.
        let from = if from == 0 { next } else { from };
        let mut uncommitted = Vec::new();
        for name in self.disk.list(&self.segment_dir)? {
            match segments::id_of(&name) {
                Some(id) if listed.contains(&id) => {}
                Some(id) if id >= from || active(InjectedBug::UnlistedRemoved) => {
                    uncommitted.push(id);
                }
                None if let Some(id) = segments::deleted_id(&name) => {
                    self.segment_ids.skip_to(id + 1);
                    self.resume_deletion(&name);
                }
                _ => {
                    tracing::warn!(
                        name,
                        "ignoring a file in the segment directory that the manifest does not list"
                    )
                }
            }
        }
        self.start_deletion(&content.forgotten, &[])?;
        for id in &uncommitted {
            self.drop_file(&self.segment_path(*id))?;
        }
        if uncommitted.is_empty() { Ok(()) } else { self.disk.sync_dir(&self.segment_dir) }
    }
}

/// Ids of all segments in the manifest, including dropped ones and bulk files.
fn known(content: &Content) -> impl Iterator<Item = u64> {
    content
        .segments
        .iter()
        .map(|row| row.id)
        .chain(content.forgotten.iter().chain(&content.bulk_files).copied())
}

/// The first segment id above every id that the manifest has allocated or listed.
fn first_free(content: &Content) -> u64 {
    known(content).map(|id| id + 1).max().unwrap_or(0).max(content.segment_ids.next)
}
