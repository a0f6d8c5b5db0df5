//! Entries by ascending id, in chunks. One vector would be copied each time that it doubles, which takes milliseconds
//! under the shard's lock.

use geminga_bookie_client::entry::Entry;
use geminga_common::ids::EntryId;

const CHUNK_ENTRIES: usize = 512;

#[derive(Clone, Default, Debug)]
pub(crate) struct SortedEntries {
    full: Vec<Vec<Entry>>,
    /// Is empty only if there are no entries.
    newest: Vec<Entry>,
}

impl SortedEntries {
    /// The entry's id must be above all others.
    pub(crate) fn push(&mut self, entry: Entry) {
        if self.newest.len() == CHUNK_ENTRIES {
            self.full.push(std::mem::replace(&mut self.newest, Vec::with_capacity(CHUNK_ENTRIES)));
        }
        self.newest.push(entry);
    }

    pub(crate) fn last(&self) -> Option<&Entry> {
        self.newest.last()
    }

    pub(crate) fn get(&self, id: EntryId) -> Option<&Entry> {
        self.last().filter(|last| id <= last.id)?;
        let chunk = self.chunks_from(id).next()?;
        chunk.binary_search_by_key(&id, |entry| entry.id).ok().map(|at| &chunk[at])
    }

    /// The chunks, without those that end below `id`. The last one is always included.
    pub(crate) fn chunks_from(&self, id: EntryId) -> impl Iterator<Item = &[Entry]> {
        let start = self.full.partition_point(|chunk| chunk[CHUNK_ENTRIES - 1].id < id);
        self.full[start..].iter().chain([&self.newest]).map(Vec::as_slice)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.chunks_from(EntryId(0)).flatten()
    }

    pub(crate) fn into_entries(self) -> impl Iterator<Item = Entry> {
        self.full.into_iter().flatten().chain(self.newest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_values::patterned;

    #[test]
    fn entries_are_found_across_chunks_and_gaps() {
        for count in [0, 1, CHUNK_ENTRIES as u64, 2 * CHUNK_ENTRIES as u64 + 1] {
            let ids = Vec::from_iter((0..count).map(|nth| 2 * nth + 1));
            let mut entries = SortedEntries::default();
            ids.iter().for_each(|id| entries.push(patterned(1, *id, 1)));
            let found = (0..2 * count + 2).filter_map(|id| entries.get(EntryId(id)));
            assert!(found.map(|it| it.id.0).eq(ids.iter().copied()), "{count} entries");
            assert_eq!(entries.last().map(|it| it.id.0), ids.last().copied());
            assert!(entries.iter().cloned().eq(entries.clone().into_entries()));
            assert_eq!(entries.iter().count(), ids.len());
        }
    }
}
