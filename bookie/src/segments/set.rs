//! The segments of a store, as readers see them. The newest segment that holds an entry serves it.

use super::sparse::Holder;
use super::{BlockCache, Corrupt, ReadFailure, Segment, Transient, sparse};
use crate::shard::cache::{join, range, without};
use geminga_bookie_client::entry::Entry;
use geminga_bookie_client::rpc::{IdRange, Read, Skipped};
use geminga_common::ids::{EntryId, LedgerId};
use std::ops::RangeInclusive;
use std::sync::Arc;

#[derive(Clone, Default)]
pub(crate) struct SegmentSet {
    /// All segments of the shard, in the order in which they were committed (oldest first).
    pub(crate) all: Vec<Arc<Segment>>,
}

/// The result of looking up an entry in the segments.
#[derive(Debug)]
pub(crate) enum Lookup {
    Found(Vec<Entry>),
    Absent,
    Corrupt,
    /// The lookup could not be completed, because the process is out of file descriptors or memory.
    Transient,
}

impl SegmentSet {
    /// Reads consecutive entries from the start of `ids`, from the newest segment that can serve the first
    /// one.
    pub(crate) fn read(
        &self,
        ledger: LedgerId,
        ids: RangeInclusive<EntryId>,
        bytes_max: usize,
        cache: &BlockCache,
    ) -> Lookup {
        let mut unread: Option<ReadFailure> = None;
        let mut not_read = |why| unread = unread.filter(|known| *known == Transient).or(Some(why));
        for segment in self.all.iter().rev() {
            match segment.run(ledger, *ids.start()) {
                Ok(None) => {}
                Err(why) => not_read(why),
                Ok(Some(run)) => {
                    let ids = *ids.start()..=run.last().min(*ids.end());
                    let footer = segment.footer();
                    match footer.and_then(|f| segment.read(&f.blocks, ledger, ids, bytes_max, false, cache)) {
                        Ok(entries) => return Lookup::Found(entries),
                        Err(why) => not_read(why),
                    }
                }
            }
        }
        match unread {
            // If one segment was corrupt and another failed only transiently, report `Transient`: a retry may
            // find the entry intact.
            Some(Transient) => Lookup::Transient,
            Some(Corrupt) => Lookup::Corrupt,
            None => Lookup::Absent,
        }
    }

    /// Like [`Self::read`], but leaves out skipped entries, and takes no lock except that of `cache`. `None` does not mean absent: retry with
    /// [`Self::read`].
    pub(crate) fn read_lock_free(&self, read: &Read, cache: &BlockCache) -> Option<Vec<Entry>> {
        if read.skipped != Skipped::NONE {
            return sparse::read(read, |id| self.holder_lock_free(read.ledger, id));
        }
        let Read { ledger, first, last, bytes_max, .. } = *read;
        let Holder { segment, footer, end } = self.holder_lock_free(ledger, first)?;
        segment.read(&footer.blocks, ledger, first..=end.min(last), bytes_max, true, cache).ok()
    }

    /// The segment that serves an entry, if the footers are in memory and it has no known corrupt block.
    fn holder_lock_free(&self, ledger: LedgerId, id: EntryId) -> Option<Holder<'_>> {
        for segment in self.all.iter().rev().filter(|s| s.may_have(ledger)) {
            let Some(footer) = segment.footer.get() else {
                if segment.footer_is_bad() {
                    // Skip this segment, whose footer is corrupt. An older segment may also hold the entry.
                    continue;
                }
                return None;
            };
            if let Some(run) = footer.run_of(ledger, id) {
                return (!segment.is_marked()).then(|| Holder { segment, footer, end: run.last() });
            }
        }
        None
    }

    /// Loads the footers of all segments that may hold a ledger. Returns whether any was newly loaded.
    pub(crate) fn load(&self, ledger: LedgerId) -> bool {
        let of = self.all.iter().filter(|s| s.may_have(ledger) && s.footer.is_empty());
        of.filter(|s| s.footer().is_ok()).count() > 0
    }

    /// Returns the last of the ledger's consecutive entries that share a block with the unreadable entry
    /// `id`, so that the caller can skip them all.
    pub(crate) fn unreadable_to(&self, ledger: LedgerId, id: EntryId) -> EntryId {
        for segment in self.all.iter().rev() {
            if let (Ok(Some(run)), Ok(footer)) = (segment.run(ledger, id), segment.footer()) {
                let next = footer.blocks.partition_point(|b| (b.ledger, b.first) <= (ledger, id.0));
                let next =
                    footer.blocks.get(next).filter(|b| b.ledger == ledger).map_or(u64::MAX, |b| b.first);
                return EntryId((run.first + run.count).min(next) - 1);
            }
        }
        id
    }

    /// Returns a ledger's readable ranges, its ranges in corrupt blocks, and whether an unreadable footer may
    /// hide more.
    pub(crate) fn ids(&self, ledger: LedgerId) -> (Vec<IdRange>, Vec<IdRange>, bool) {
        let mut sound = Vec::new();
        let mut doubtful = Vec::new();
        let mut damaged = false;
        for segment in self.all.iter().filter(|s| s.may_have(ledger)) {
            let Ok(footer) = segment.footer() else {
                damaged = true;
                continue;
            };
            let from = footer.runs.partition_point(|run| run.ledger < ledger);
            let runs = footer.runs[from..].iter().take_while(|run| run.ledger == ledger);
            let runs: Vec<IdRange> = runs.map(|run| range(run.first, run.last().0)).collect();
            let (marked_ranges, gone) = segment.marked_ranges(ledger, &footer);
            let runs = if gone.is_empty() { runs } else { without(&runs, &gone) };
            if marked_ranges.is_empty() {
                sound.extend(runs);
            } else {
                let kept = without(&runs, &marked_ranges);
                doubtful.extend(without(&runs, &kept));
                sound.extend(kept);
            }
        }
        let sound = join(sound);
        let doubtful = without(&join(doubtful), &sound);
        (sound, doubtful, damaged)
    }

    /// Whether a segment holds, or may hold, entries of a ledger.
    pub(crate) fn may_hold(&self, ledger: LedgerId) -> bool {
        self.first_holder(ledger).is_some()
    }

    /// The first segment for which [`Self::may_hold`] is true.
    pub(crate) fn first_holder(&self, ledger: LedgerId) -> Option<&Arc<Segment>> {
        let holds = |s: &&Arc<Segment>| match s.footer() {
            Ok(footer) => footer.runs.binary_search_by_key(&ledger, |run| run.ledger).is_ok(),
            Err(_) => true,
        };
        self.all.iter().filter(|s| s.may_have(ledger)).find(holds)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{HandleCache, SegmentRow};
    use super::*;
    use crate::format::segment::{Block, Footer, Layout, Run};
    use geminga_common::disk::sim::SimDisk;
    use std::path::PathBuf;

    #[test]
    fn an_unreadable_range_ends_with_its_block_or_run() {
        let run = |ledger, first, count| Run { ledger: LedgerId(ledger), first, count };
        let block = |offset, ledger, first| Block { offset, len: 10, ledger: LedgerId(ledger), first };
        let footer = Footer {
            layout: Layout::Sorted,
            runs: vec![run(1, 0, 10), run(1, 20, 1 << 60), run(2, 0, 5)],
            blocks: vec![block(0, 1, 0), block(10, 1, 4), block(20, 1, 30)],
        };
        let ledgers = LedgerId(1)..=LedgerId(2);
        let row = SegmentRow { id: 1, len: 0, footer: 0, ledgers, live: 0, punch_due: false, small: false };
        let config = crate::test_values::config(false);
        let handles = HandleCache::new(Arc::new(SimDisk::new()), &config);
        let segment = Segment::of(handles.clone(), PathBuf::new(), row);
        handles.footers.put(&segment.footer, footer, 1);
        let set = SegmentSet { all: vec![Arc::new(segment)] };
        let to = |ledger, id| set.unreadable_to(LedgerId(ledger), EntryId(id)).0;
        assert_eq!((to(1, 0), to(1, 3), to(1, 4), to(1, 9)), (3, 3, 9, 9));
        assert_eq!((to(1, 20), to(1, 30), to(2, 1)), (29, (1 << 60) + 19, 4));
        assert_eq!((to(1, 15), to(3, 7)), (15, 7));
    }
}
