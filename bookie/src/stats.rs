//! Statistics of a store.

use crate::DiskSpace;
use crate::store::Store;
use std::iter::Sum;
use std::sync::atomic::Ordering;

/// Gauges, and counters since the store started, summed over shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StoreStats {
    /// How full the disk is.
    pub room: DiskSpace,
    /// Known ledgers, including tombstones.
    pub ledgers: u64,
    /// The highest known ledger id or the dead-id watermark (the id up to which all writers are rejected),
    /// whichever is higher; 0 if there is neither.
    pub highest_ledger: u64,
    /// Tombstones of deleted ledgers.
    pub tombstones: u64,
    /// Synced journal writes, including idle markers (writes that only confirm earlier ones as durable).
    pub journal_writes: u64,
    /// Bytes written to the journal, including padding.
    pub journal_bytes: u64,
    /// Bytes in the write cache.
    pub cached_bytes: u64,
    /// Segment files.
    pub segments: u64,
    /// Total size of the segment files without their footers, in bytes.
    pub segment_bytes: u64,
    /// Bytes of the segment blocks that hold entries of undeleted ledgers.
    pub live_bytes: u64,
    /// Corrupt blocks. Their entries read as `Unknown`.
    pub bad_blocks: u64,
    /// Segments with a corrupt footer.
    pub bad_footers: u64,
    /// Bytes of deleted data freed by punching holes in segment files.
    pub punched_bytes: u64,
    /// Number of segments that merges have rewritten into new ones.
    pub merged_segments: u64,
    /// Segment files removed.
    pub removed_segments: u64,
    /// Bytes verified by the scrubber.
    pub scrubbed_bytes: u64,
    /// Completed scrubber passes.
    pub scrub_passes: u64,
}

impl Sum for StoreStats {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |a, b| Self {
            room: a.room.max(b.room),
            ledgers: a.ledgers + b.ledgers,
            highest_ledger: a.highest_ledger.max(b.highest_ledger),
            tombstones: a.tombstones + b.tombstones,
            journal_writes: a.journal_writes + b.journal_writes,
            journal_bytes: a.journal_bytes + b.journal_bytes,
            cached_bytes: a.cached_bytes + b.cached_bytes,
            segments: a.segments + b.segments,
            segment_bytes: a.segment_bytes + b.segment_bytes,
            live_bytes: a.live_bytes + b.live_bytes,
            bad_blocks: a.bad_blocks + b.bad_blocks,
            bad_footers: a.bad_footers + b.bad_footers,
            punched_bytes: a.punched_bytes + b.punched_bytes,
            merged_segments: a.merged_segments + b.merged_segments,
            removed_segments: a.removed_segments + b.removed_segments,
            scrubbed_bytes: a.scrubbed_bytes + b.scrubbed_bytes,
            scrub_passes: a.scrub_passes + b.scrub_passes,
        })
    }
}

impl Store {
    pub(crate) fn journal_writes(&self) -> u64 {
        self.counts.journal_writes.load(Ordering::Relaxed)
    }

    /// Returns the statistics of this shard. Does not load any footer.
    pub(crate) fn stats(&self) -> StoreStats {
        let (set, room, ledgers, highest_ledger, tombstones, cached_bytes) = {
            let shard = self.shard.lock();
            let tombstones = shard.ledgers.values().filter(|l| l.row.tombstone).count() as u64;
            let ledgers = shard.ledgers.len() as u64;
            let known = shard.ledgers.keys().copied().chain(shard.dead_below());
            let highest = known.map(|id| id.0).max().unwrap_or(0);
            (shard.segments.clone(), shard.room, ledgers, highest, tombstones, shard.cached_bytes() as u64)
        };
        let count = |word: &std::sync::atomic::AtomicU64| word.load(Ordering::Relaxed);
        StoreStats {
            room,
            ledgers,
            highest_ledger,
            tombstones,
            journal_writes: count(&self.counts.journal_writes),
            journal_bytes: count(&self.counts.journal_bytes),
            cached_bytes,
            segments: set.all.len() as u64,
            segment_bytes: set.all.iter().map(|s| s.row.len - s.row.footer).sum(),
            live_bytes: set.all.iter().map(|s| count(&s.live)).sum(),
            bad_blocks: set.all.iter().map(|s| s.bad_blocks() as u64).sum(),
            bad_footers: set.all.iter().filter(|s| s.footer_is_bad()).count() as u64,
            punched_bytes: count(&self.counts.punched_bytes),
            merged_segments: count(&self.counts.merged_segments),
            removed_segments: count(&self.counts.removed_segments),
            scrubbed_bytes: count(&self.counts.scrubbed_bytes),
            scrub_passes: count(&self.counts.scrub_passes),
        }
    }
}
