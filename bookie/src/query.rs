//! The read side of a store: entries, ledger tails and ledger stats. Each query takes a consistent snapshot
//! of the write cache and the segment set.

use crate::injected_bugs::{InjectedBug, active};
use crate::segments::{Lookup, SegmentSet};
use crate::shard::cache::{join, range, without};
use crate::shard::{Op, Status, Stored};
use crate::store::Store;
use geminga_bookie_client::ownership::is_recovery;
use geminga_bookie_client::rpc::{
    AbsenceProof, Add, AddError, ControlError, IdRange, LastEntry, LedgerEnd, LedgerStat, ListedLedger,
    Presence, Read, ReadAnswer, ReadClass, Skipped, Tail, UnknownReason,
};
use geminga_common::ids::{EntryId, LedgerId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum bytes of entries included in a tail response.
const TAIL_BYTES: usize = 1 << 20;

/// Exclusive upper bound of entry ids. Clients treat ids as signed. The bound also keeps the sum of an id and
/// a length from overflowing.
pub(crate) const ID_LIMIT: u64 = 1 << 63;

/// The result of trying a read in the write cache: an answer, or the segments that must be searched.
#[allow(clippy::large_enum_variant)] // matched at once, and never stored
pub(crate) enum ReadStart {
    Answered(ReadAnswer),
    /// The write cache cannot answer the read. Search these segments for it, on a reader thread.
    Segments(Arc<SegmentSet>, Read),
}

impl Store {
    /// Answers a read from the write cache if possible. Otherwise returns the segments to search.
    pub(crate) fn read_start(&self, mut read: Read) -> ReadStart {
        let shard = self.shard.lock();
        if shard.status == Status::Failed {
            return ReadStart::Answered(ReadAnswer::Unknown(UnknownReason::Damaged));
        }
        if let Some(answer) = shard.read_cached(&read) {
            return ReadStart::Answered(answer);
        }
        if let Some(ledger) = shard.ledgers.get(&read.ledger) {
            if !ledger.visible(read.first) {
                return ReadStart::Answered(ReadAnswer::Unknown(UnknownReason::DataLoss));
            }
            if let Some(Some(last)) = ledger.row.sealed {
                read.last = read.last.min(last);
            }
        }
        ReadStart::Segments(shard.segments.clone(), read)
    }

    /// Answers a read from the given segments. Blocks on the disk.
    pub(crate) fn read_segments(&self, segments: &SegmentSet, read: &Read) -> ReadAnswer {
        match segments.read(read.ledger, read.first..=read.last, read.bytes_max, &self.blocks) {
            Lookup::Found(entries) => ReadAnswer::Found(entries),
            Lookup::Absent if self.intact() => ReadAnswer::NotFound(AbsenceProof::from_intact_index()),
            Lookup::Absent => ReadAnswer::Unknown(UnknownReason::DataLoss),
            Lookup::Corrupt if active(InjectedBug::UnreadableNotFound) => {
                ReadAnswer::NotFound(AbsenceProof::from_intact_index())
            }
            Lookup::Corrupt => ReadAnswer::Unknown(UnknownReason::Damaged),
            Lookup::Transient => ReadAnswer::Unknown(UnknownReason::Unreachable),
        }
    }

    fn intact(&self) -> bool {
        self.shard.lock().intact() || active(InjectedBug::AmnesiacNotFound)
    }

    /// Answers a read from the write cache or, failing that, from the segments. Blocks on the disk.
    pub(crate) fn read(&self, read: Read) -> ReadAnswer {
        match self.read_start(read) {
            ReadStart::Answered(answer) => answer,
            ReadStart::Segments(segments, read) => self.read_segments(&segments, &read),
        }
    }

    /// Looks up which of an add's entries are already in segments. Blocks on the disk.
    pub(crate) fn resolve(&self, op: Op) -> Op {
        let Op::Add { add, copies, checked, done, .. } = op else { return op };
        let (segments, flushes) = {
            let shard = self.shard.lock();
            (shard.segments.clone(), shard.flushes)
        };
        let mut crcs = BTreeMap::new();
        let mut checked = checked;
        for entry in &add.entries {
            match segments.read(add.ledger, entry.id..=entry.id, 1, &self.blocks) {
                Lookup::Found(found) => crcs.extend(found.iter().map(|e| (e.id, e.crc))),
                Lookup::Absent => {}
                // Repair copies and recovery write-backs come from other replicas, so they may replace
                // unreadable entries. Rejecting them would block a recovery that needs this store for its
                // quorum.
                Lookup::Corrupt if copies || is_recovery(add.term) => {}
                // Reject an ordinary add: it may conflict with the stored entry, which cannot be read to
                // compare.
                Lookup::Corrupt => checked = Err(AddError::Unknown("segment is corrupt")),
                Lookup::Transient => checked = Err(AddError::Unknown("segment cannot be opened now")),
            }
        }
        Op::Add { add, copies, checked, stored: Some(Stored { flushes, crcs }), done }
    }

    /// Validates the ids, sizes and checksums of an add. Runs on the caller's thread, because it reads every
    /// byte.
    pub(crate) fn check(&self, add: &Add) -> Result<(), AddError> {
        let limit = self.config.entry_bytes_max;
        let hints = add.lac.iter().chain(&add.lafr);
        if let Some(id) = hints.chain(add.entries.iter().map(|e| &e.id)).find(|id| id.0 >= ID_LIMIT) {
            return Err(AddError::Corrupt(*id));
        }
        for entry in &add.entries {
            if entry.size() > limit {
                return Err(AddError::TooLarge { id: entry.id, size: entry.size(), limit });
            }
            if !entry.verify(add.ledger) {
                return Err(AddError::Corrupt(entry.id));
            }
        }
        Ok(())
    }

    /// Returns the ranges of present and of possibly lost entries, starting at `from`. Blocks on the disk.
    fn present(&self, id: LedgerId, from: EntryId) -> Result<(LedgerStat, Tail), ControlError> {
        let shard = self.shard.lock();
        if shard.status == Status::Failed {
            return Err(ControlError::Failed);
        }
        let row = shard.ledgers.get(&id).map(|ledger| ledger.row.clone()).unwrap_or_default();
        let cached = shard.cached_ids(id, from);
        let segments = shard.segments.clone();
        let intact = shard.intact();
        drop(shard);
        if row.tombstone {
            return Err(ControlError::Tombstoned);
        }
        let (stored, lost, mut damaged) = segments.ids(id);
        damaged |= !intact;
        let reach =
            stored.into_iter().filter(|r| r.last >= from).map(|r| range(r.first.0.max(from.0), r.last.0));
        let end = row.sealed.map_or(u64::MAX, |last| last.map_or(0, |last| last.0 + 1));
        let within =
            |r: &IdRange| (r.first.0 < end).then(|| range(r.first.0, r.last.0.min(end.saturating_sub(1))));
        let all: Vec<IdRange> = cached.into_iter().chain(reach).collect();
        let present = join(all.iter().filter_map(within).collect());
        let doubtful = if damaged {
            gaps(&present, from.0)
        } else {
            let lost: Vec<IdRange> = lost.iter().filter_map(within).filter(|r| r.last >= from).collect();
            without(&lost, &present)
        };
        let stat = LedgerStat {
            term: row.term,
            sealed: row.sealed,
            lac: row.lac,
            present: present.clone(),
            attributes: row.attributes.clone(),
        };
        let lac = row.lac;
        let lafr = row.lafr;
        let attributes = row.attributes;
        Ok((
            stat,
            Tail { lac, lafr, present, doubtful, entries: Vec::new(), attributes, loss_accepted: false },
        ))
    }

    pub(crate) fn stat(&self, id: LedgerId) -> Result<LedgerStat, ControlError> {
        Ok(self.present(id, EntryId(0))?.0)
    }

    /// Returns the undeleted ledgers above `after` whose owner is known, in any order.
    pub(crate) fn ledgers_after(&self, after: LedgerId) -> Vec<ListedLedger> {
        let shard = self.shard.lock();
        let live = shard.ledgers.iter().filter(|(id, ledger)| **id > after && !ledger.row.tombstone);
        live.filter_map(|(id, ledger)| {
            let attributes = ledger.row.attributes.as_ref()?;
            Some(ListedLedger { id: *id, kind: attributes.kind, owner: attributes.topic })
        })
        .collect()
    }

    /// Returns which of these entries are stored here, durable or not. The caller must first wait until
    /// earlier adds are durable (`Op::Barrier`).
    pub(crate) fn presence(&self, ledger: LedgerId, ids: IdRange) -> Result<Presence, ControlError> {
        let tail = self.present(ledger, ids.first)?.1;
        let cut = |runs: Vec<IdRange>| {
            let below = runs.into_iter().take_while(|run| run.first <= ids.last);
            below.map(|run| range(run.first.0, run.last.0.min(ids.last.0))).collect()
        };
        Ok(Presence { present: cut(tail.present), doubtful: cut(tail.doubtful) })
    }

    /// Returns where a ledger ends; call it after the fence is durable. Blocks on the disk.
    pub(crate) fn end(&self, ledger: LedgerId) -> Result<LedgerEnd, ControlError> {
        let (stat, Tail { lac, lafr, mut present, doubtful, .. }) = self.present(ledger, EntryId(0))?;
        let read = |id| match self.read(Read {
            ledger,
            first: id,
            last: id,
            bytes_max: 1,
            class: ReadClass::Tail,
            skipped: Skipped::NONE,
        }) {
            ReadAnswer::Found(entries) => entries.first().map(LastEntry::from),
            _ => None,
        };
        let last = present.last().map(|run| read(run.last));
        let is_intact = stat.sealed.is_none() && doubtful.is_empty() && last != Some(None);
        // A striped ledger has one range for every few entries.
        present.retain(|run| is_intact && Some(run.last) > lafr);
        Ok(LedgerEnd { lac, lafr, present, last: last.flatten(), is_intact })
    }

    /// Returns a ledger's tail (its last entries and the id ranges stored here); call it after the fence is
    /// durable. Entries that turn out to be unreadable move from `present` to `doubtful`.
    pub(crate) fn tail(&self, ledger: LedgerId, from: EntryId) -> Result<Tail, ControlError> {
        let mut tail = self.present(ledger, from)?.1;
        let start = tail.lac.map_or(from, |lac| lac.max(from));
        let mut left = TAIL_BYTES;
        for run in tail.present.clone() {
            let mut id = run.first.max(start);
            while id <= run.last && left > 0 {
                let read = Read {
                    ledger,
                    first: id,
                    last: run.last,
                    bytes_max: left,
                    class: ReadClass::Tail,
                    skipped: Skipped::NONE,
                };
                match self.read(read) {
                    ReadAnswer::Found(entries) => {
                        id = entries.last().map_or(run.last, |e| e.id).next();
                        for entry in entries {
                            // Check the size again: a read returns its first entry however large it is, but
                            // the tail response must stay within its byte limit.
                            let Some(rest) = left.checked_sub(entry.size()) else {
                                left = 0;
                                break;
                            };
                            left = rest;
                            tail.entries.push(entry);
                        }
                    }
                    _ => {
                        // Report the ledger's remaining entries in the unreadable block as doubtful in one
                        // step. Trying each id would reread the block, and there can be a million ids.
                        let segments = self.shard.lock().segments.clone();
                        let last = segments.unreadable_to(ledger, id).min(run.last);
                        tail.doubtful.push(IdRange { first: id, last });
                        id = last.next();
                    }
                }
            }
        }
        tail.doubtful = join(tail.doubtful);
        tail.present = without(&tail.present, &tail.doubtful);
        Ok(tail)
    }
}

/// Returns the ranges of all entry ids from `from` on that are not in the ranges `runs`.
fn gaps(runs: &[IdRange], from: u64) -> Vec<IdRange> {
    without(&[range(from, u64::MAX - 1)], runs)
}
