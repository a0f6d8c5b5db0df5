//! Salvages entries from a corrupt block, or from a segment with a corrupt footer. Each entry is verified by
//! its own checksum, which covers ledger, id, header and payload.
//!
//! Invariant: an entry is accepted only at its expected position. In a block, the footer gives the order of
//! entries, and each must start where the previous one ends. Without a footer, the file is read from the
//! start up to the first corrupt entry. The code never searches for entries, because a payload could imitate
//! one.

use super::Segment;
use crate::format::journal::{self, Record};
use crate::format::segment::{self as format, BLOCK_HEADER, Block, Footer};
use crate::shard::cache::range;
use bytes::Bytes;
use geminga_bookie_client::entry::Entry;
use geminga_bookie_client::rpc::IdRange;
use geminga_common::disk::ALIGN;
use geminga_common::ids::{EntryId, LedgerId};
use std::io;

/// The id ranges that a block holds according to the footer, ascending.
pub(crate) fn expected(footer: &Footer, at: usize) -> Vec<(LedgerId, IdRange)> {
    let block = &footer.blocks[at];
    let start = (block.ledger, block.first);
    let end =
        footer.blocks.get(at + 1).map_or((LedgerId(u64::MAX), u64::MAX), |next| (next.ledger, next.first));
    let from = footer.runs.partition_point(|run| (run.ledger, run.last().0) < start);
    let within = footer.runs[from..].iter().take_while(|run| (run.ledger, run.first) < end);
    let cut = within.map(|run| {
        let first = if run.ledger == start.0 { run.first.max(start.1) } else { run.first };
        let last = run.last().0;
        let last = if run.ledger == end.0 { last.min(end.1 - 1) } else { last };
        (run.ledger, range(first, last))
    });
    cut.collect()
}

impl Segment {
    /// Returns the intact entries of a block in ascending order, ignoring the block's checksum.
    pub(crate) fn salvage_block(&self, footer: &Footer, at: usize) -> Vec<(LedgerId, Entry)> {
        let Some(bytes) = self.bytes(footer.blocks[at].offset, footer.blocks[at].len) else {
            return Vec::new();
        };
        let mut out = Vec::new();
        let (mut place, prefix) = footer.layout.prefixes();
        for (ledger, ids) in expected(footer, at) {
            for id in ids.first.0..=ids.last.0 {
                let Some((found, end)) = format::entry_at(&bytes, place + prefix) else { return out };
                place = end;
                let sound = |(owner, entry): &(LedgerId, Entry)| {
                    *owner == ledger && entry.id == EntryId(id) && entry.verify(ledger)
                };
                out.extend(found.filter(sound));
            }
        }
        out
    }

    /// Salvages a segment without using its footer: reads from the start and passes the entries to `take`, up
    /// to the first corrupt entry. Returns whether all blocks were valid.
    pub(crate) fn salvage_whole(
        &self,
        take: &mut dyn FnMut(Vec<(LedgerId, Entry)>) -> io::Result<()>,
    ) -> io::Result<bool> {
        let body = self.row.len.saturating_sub(self.row.footer);
        if let Some(generation) = self.bytes(0, 32).and_then(|head| journal::claimed_generation(&head)) {
            let (entries, is_whole) = self.salvage_batches(generation, body);
            return take(entries).map(|()| is_whole);
        }
        let mut offset = 0;
        while let Some(len) =
            self.bytes(offset, BLOCK_HEADER as u64).and_then(|head| format::block_len(&head))
        {
            if offset.checked_add(len).is_none_or(|end| end > body) {
                break;
            }
            let block = Block { offset, len, ledger: *self.row.ledgers.start(), first: 0 };
            let Ok(entries) = self.verified(&block) else {
                take(self.first_of_block(offset, len))?;
                break;
            };
            take(entries)?;
            offset += len;
        }
        Ok(offset == body)
    }

    /// Returns the intact entries of a former bulk file in ascending order, up to its first corrupt batch, and
    /// whether that is all of them.
    fn salvage_batches(&self, generation: u64, body: u64) -> (Vec<(LedgerId, Entry)>, bool) {
        let mut entries = Vec::new();
        let mut offset = ALIGN as u64;
        while let Some(head) = self.bytes(offset, journal::BATCH_HEADER as u64)
            && let Some((_, len)) = journal::claimed(&head, generation)
            && let Some(batch) = self.bytes(offset, len as u64)
        {
            entries.extend(journal::intact_adds(&batch).into_iter().filter_map(|record| match record {
                Record::Add { ledger, entry } if self.row.ledgers.contains(&ledger) => Some((ledger, entry)),
                _ => None,
            }));
            if !journal::has_only_intact_adds(&batch) {
                break;
            }
            offset += len as u64;
        }
        entries.sort_by_key(|(ledger, entry)| (*ledger, entry.id));
        entries.dedup_by_key(|(ledger, entry)| (*ledger, entry.id));
        (entries, offset == body)
    }

    /// Returns the leading valid entries of a block, which may be truncated.
    fn first_of_block(&self, offset: u64, len: u64) -> Vec<(LedgerId, Entry)> {
        let end = self.file(false).ok().and_then(|file| file.len().ok()).unwrap_or_default();
        let bytes = self.bytes(offset, len.min(end.saturating_sub(offset))).unwrap_or_default();
        let mut out = Vec::new();
        let mut place = BLOCK_HEADER;
        while let Some((Some((ledger, entry)), end)) = format::entry_at(&bytes, place) {
            if !entry.verify(ledger) {
                break;
            }
            out.push((ledger, entry));
            place = end;
        }
        out
    }

    fn bytes(&self, offset: u64, len: u64) -> Option<Bytes> {
        let end = offset.checked_add(len)?;
        if end > self.row.len.checked_sub(self.row.footer)? {
            return None;
        }
        let mut bytes = vec![0; usize::try_from(len).ok()?];
        self.file(false).ok()?.read_exact_at(&mut bytes, offset).ok()?;
        Some(Bytes::from(bytes))
    }
}

/// Groups the ids of sorted entries into ranges.
pub(crate) fn ids_of(entries: &[(LedgerId, Entry)]) -> Vec<(LedgerId, IdRange)> {
    let follows = |a: &(LedgerId, Entry), b: &(LedgerId, Entry)| a.0 == b.0 && a.1.id.next() == b.1.id;
    let runs = entries.chunk_by(follows);
    runs.map(|run| (run[0].0, IdRange { first: run[0].1.id, last: run[run.len() - 1].1.id })).collect()
}
