//! Allocates segment ids, two at a time, because a flush or merge writes up to two files.
//!
//! Startup removes unlisted segment files from the manifest's `uncommitted` id on. That id must not exceed
//! the id of any file that is still being written, because a merge can be killed long after flushes with
//! higher ids were committed.

use crate::manifest::SegmentNumbers;
use parking_lot::Mutex;
use std::collections::BTreeSet;

#[derive(Debug)]
pub(super) struct SegmentIds(Mutex<Ids>);

#[derive(Debug)]
struct Ids {
    next: u64,
    /// Allocated ids whose files are neither committed nor removed.
    open: BTreeSet<u64>,
}

impl SegmentIds {
    pub(super) fn new(next: u64) -> Self {
        Self(Mutex::new(Ids { next: next.max(1), open: BTreeSet::new() }))
    }

    /// Allocates two consecutive ids and returns the first.
    pub(super) fn take(&self) -> u64 {
        let mut ids = self.0.lock();
        let id = ids.next;
        ids.next += 2;
        ids.open.insert(id);
        id
    }

    /// Records that the files of segments `id` and `id + 1` are committed to the manifest or removed.
    pub(super) fn done(&self, id: u64) {
        self.0.lock().open.remove(&id);
    }

    /// The segment id counters to store in the manifest transaction that commits segments `id` and `id + 1`.
    pub(super) fn with(&self, id: u64) -> SegmentNumbers {
        let ids = self.0.lock();
        let uncommitted = ids.open.iter().copied().find(|open| *open != id).unwrap_or(ids.next);
        SegmentNumbers { next: ids.next, uncommitted }
    }

    /// Ensures that ids below `next` are never allocated.
    pub(super) fn skip_to(&self, next: u64) {
        let mut ids = self.0.lock();
        ids.next = ids.next.max(next);
    }

    /// The segment id counters to store in the manifest when no segment is being written.
    pub(super) fn at_rest(&self) -> SegmentNumbers {
        let next = self.0.lock().next;
        SegmentNumbers { next, uncommitted: next }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unfinished_segment_stays_uncommitted_after_later_commits() {
        let ids = SegmentIds::new(5);
        let merge = ids.take();
        let flush = ids.take();
        assert_eq!((merge, flush), (5, 7));
        assert_eq!(ids.with(flush), SegmentNumbers { next: 9, uncommitted: merge });
        ids.done(flush);
        assert_eq!(ids.with(merge), SegmentNumbers { next: 9, uncommitted: 9 });
        ids.skip_to(20);
        ids.skip_to(3);
        assert_eq!((ids.take(), ids.at_rest().next), (20, 22));
    }
}
