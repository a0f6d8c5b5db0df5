//! The write cache of one ledger. Entry ids are almost always consecutive, so entries are kept in a list.
//! Out-of-order entries go to a side map.

use super::sorted_entries::SortedEntries;
use geminga_bookie_client::entry::Entry;
use geminga_bookie_client::rpc::IdRange;
use geminga_common::ids::EntryId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Memory overhead of an entry beyond its payload, in bytes.
pub(crate) const ENTRY_COST: usize = 96;

#[derive(Clone, Default, Debug)]
pub(crate) struct Cache {
    dense: SortedEntries,
    side: BTreeMap<u64, Entry>,
}

/// The entries of one ledger that a running flush is writing, sorted by id.
pub(crate) type Frozen = Arc<SortedEntries>;

impl Cache {
    pub(crate) fn get(&self, id: EntryId) -> Option<&Entry> {
        self.dense.get(id).or_else(|| self.side.get(&id.0))
    }

    pub(crate) fn insert(&mut self, entry: Entry) {
        match self.dense.last() {
            Some(last) if last.id.0 + 1 != entry.id.0 => {
                self.side.insert(entry.id.0, entry);
            }
            _ => {
                let mut next = entry.id.0 + 1;
                self.dense.push(entry);
                while let Some(entry) = self.side.remove(&next) {
                    self.dense.push(entry);
                    next += 1;
                }
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.dense.last().is_none()
    }

    pub(crate) fn freeze(&mut self) -> Frozen {
        let Self { dense, side } = std::mem::take(self);
        if side.is_empty() {
            return Arc::new(dense);
        }
        let mut all: Vec<_> = dense.into_entries().chain(side.into_values()).collect();
        all.sort_unstable_by_key(|entry| entry.id);
        let mut sorted = SortedEntries::default();
        all.into_iter().for_each(|entry| sorted.push(entry));
        Arc::new(sorted)
    }

    /// Drops entries above `last` and returns the bytes freed.
    pub(crate) fn cut(&mut self, last: Option<EntryId>) -> usize {
        if self.side.is_empty() && self.dense.last().map(|entry| entry.id) <= last {
            return 0;
        }
        let mut freed = 0;
        for entry in Arc::unwrap_or_clone(self.freeze()).into_entries() {
            if Some(entry.id) <= last {
                self.insert(entry);
            } else {
                freed += entry.payload.len() + ENTRY_COST;
            }
        }
        freed
    }

    pub(crate) fn ids(&self, from: u64, out: &mut Vec<IdRange>) {
        ids_of(&self.dense, from, out);
        self.side.range(from..).for_each(|(id, _)| out.push(range(*id, *id)));
    }
}

pub(crate) fn range(first: u64, last: u64) -> IdRange {
    IdRange { first: EntryId(first), last: EntryId(last) }
}

/// Appends the ids from `from` on to `out`, as ranges that may touch.
pub(crate) fn ids_of(entries: &SortedEntries, from: u64, out: &mut Vec<IdRange>) {
    for chunk in entries.chunks_from(EntryId(from)) {
        let start = chunk.partition_point(|entry| entry.id.0 < from);
        let runs = chunk[start..].chunk_by(|a, b| a.id.0 + 1 == b.id.0);
        out.extend(runs.map(|run| range(run[0].id.0, run[run.len() - 1].id.0)));
    }
}

/// Sorts entry id ranges and joins those that touch or overlap.
pub(crate) fn join(mut runs: Vec<IdRange>) -> Vec<IdRange> {
    runs.sort_unstable();
    let mut out: Vec<IdRange> = Vec::with_capacity(runs.len());
    for run in runs {
        match out.last_mut() {
            Some(before) if run.first.0 <= before.last.0.saturating_add(1) => {
                before.last = before.last.max(run.last);
            }
            _ => out.push(run),
        }
    }
    out
}

/// Subtracts the entry id ranges `holes` from the ranges `runs`. Both must be sorted, and `runs` disjoint.
pub(crate) fn without(runs: &[IdRange], holes: &[IdRange]) -> Vec<IdRange> {
    let mut out = Vec::new();
    for run in runs {
        let mut first = run.first.0;
        for hole in holes.iter().filter(|h| h.last >= run.first && h.first <= run.last) {
            if hole.first.0 > first {
                out.push(range(first, hole.first.0 - 1));
            }
            first = first.max(hole.last.0.saturating_add(1));
        }
        if first <= run.last.0 {
            out.push(range(first, run.last.0));
        }
    }
    out
}
