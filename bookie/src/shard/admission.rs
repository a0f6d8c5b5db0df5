//! Admission: checks requests against the ledger's state and the disk usage, and turns them into journal
//! records and write cache entries. Replay applies the same records.

use super::{Admitted, Done, Op, Shard, Status, cost};
use crate::disk_usage::DiskSpace;
use crate::format::journal::Record;
use crate::injected_bugs::{InjectedBug, active};
use geminga_bookie_client::entry::Entry;
use geminga_bookie_client::injected_bugs::InjectedBug as Protocol;
use geminga_bookie_client::ownership::is_recovery;
use geminga_bookie_client::record::LedgerKind;
use geminga_bookie_client::rpc::{Add, AddError};
use geminga_common::clock::Mono;
use geminga_common::ids::{EntryId, LedgerId, Term};
use std::collections::BTreeSet;

/// The reserved disk space that an add may use while the disk is too full for messages.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reserve {
    Recovery,
    Cursors,
    None,
}

impl Shard {
    pub(crate) fn admit(&mut self, op: Op, now: Mono) -> Admitted {
        match self.status {
            // A barrier waits for earlier adds to become durable. After a data loss no adds are accepted, so
            // answer it at once.
            Status::DataLoss if let Op::Barrier { done } = op => {
                return Admitted::Answered((Done::Control(done), Ok(())));
            }
            Status::Failed | Status::DataLoss => return Admitted::Answered(op.refuse(AddError::Failed)),
            Status::DiskFull if matches!(op, Op::Add { .. }) => {
                return Admitted::Answered(op.refuse(AddError::DiskFull));
            }
            _ => {}
        }
        match op {
            Op::Add { .. } => self.admit_add(op, now),
            Op::Barrier { done } if active(InjectedBug::ListedEarly) => {
                Admitted::Answered((Done::Control(done), Ok(())))
            }
            Op::Barrier { done } => self.queue(Done::Control(done)),
            Op::Watermark { to, done } => {
                if Some(to) > self.dead_below {
                    self.dead_below = Some(to);
                    self.push(Record::Watermark { to });
                    self.dirty_since.get_or_insert(now);
                }
                self.queue(Done::Control(done))
            }
            Op::Fence { done, .. } if active(Protocol::FenceWithoutTerm) => self.queue(Done::Control(done)),
            Op::Fence { ledger, term, must_raise: true, done }
                if self.ledgers.get(&ledger).is_some_and(|it| it.row.term == term) =>
            {
                Admitted::Answered((Done::Control(done), Err(AddError::StaleTerm(term))))
            }
            Op::Fence { ledger, term, done, .. } => match self.raise(ledger, term, now) {
                Ok(()) => self.queue(Done::Control(done)),
                Err(error) => Admitted::Answered((Done::Control(done), Err(error))),
            },
            Op::Seal { ledger, last, done } => match self.seal(ledger, last, now) {
                Ok(()) => self.queue(Done::Control(done)),
                Err(error) => Admitted::Answered((Done::Control(done), Err(error))),
            },
            Op::Delete { ledger, done } => {
                if !self.ledgers.get(&ledger).is_some_and(|l| l.row.tombstone) {
                    self.push(Record::Delete { ledger });
                    self.apply_delete(ledger, now);
                }
                self.queue(Done::Control(done))
            }
        }
    }

    pub(super) fn raise(&mut self, id: LedgerId, term: Term, now: Mono) -> Result<(), AddError> {
        let row = &mut self.ledgers.entry(id).or_default().row;
        if row.tombstone {
            return Err(AddError::Tombstoned);
        }
        if term < row.term {
            return Err(AddError::StaleTerm(row.term));
        }
        if term > row.term {
            row.term = term;
            self.push(Record::Term { ledger: id, term });
            self.touch(id, now);
        }
        Ok(())
    }

    fn seal(&mut self, id: LedgerId, last: Option<EntryId>, now: Mono) -> Result<(), AddError> {
        let row = &self.ledgers.entry(id).or_default().row;
        match row.sealed {
            _ if row.tombstone => Err(AddError::Tombstoned),
            Some(before) if before == last => Ok(()),
            Some(_) => Err(AddError::Unknown("the ledger is already sealed with a different last entry")),
            None => {
                self.push(Record::Seal { ledger: id, last });
                self.apply_seal(id, last, now);
                Ok(())
            }
        }
    }

    fn has_capacity(&self, bytes: usize) -> bool {
        let cache_full = self.cache_bytes + bytes > self.config.write_cache && self.cache_bytes > 0;
        let Some(current) = &self.current else { return false };
        let batches = (self.pending_bytes + bytes) / self.config.batch_bytes_max() + 3;
        let need = (self.pending_bytes + bytes + batches * 4096) as u64;
        let left = current.capacity.saturating_sub(self.used + self.config.control_reserve);
        !cache_full && (need <= left || !self.spares.is_empty())
    }

    fn admit_add(&mut self, op: Op, now: Mono) -> Admitted {
        let bytes = op.bytes();
        let Op::Add { mut add, copies, checked, stored, done } = op else { return Admitted::Queued };
        let refusal = checked
            .and_then(|()| self.refusal(&add, copies))
            .and_then(|()| self.disk_refusal(&add, copies, bytes));
        if let Err(error) = refusal {
            return Admitted::Answered((Done::Add(done), Err(error)));
        }
        if !self.has_capacity(bytes) {
            self.starved = true;
            return Admitted::Blocked(Op::Add { add, copies, checked: Ok(()), stored, done });
        }
        let ledger = self.ledgers.entry(add.ledger).or_default();
        let stored = stored.filter(|s| s.flushes == self.flushes);
        let mut duplicates = BTreeSet::new();
        for entry in &add.entries {
            let known = match (ledger.get(entry.id), &stored) {
                (Some(held), _) => Some(held.crc),
                (None, _) if Some(entry.id) > ledger.row.flushed => None,
                (None, Some(stored)) => stored.crcs.get(&entry.id).copied(),
                (None, None) => {
                    return Admitted::Lookup(Op::Add { add, copies, checked: Ok(()), stored: None, done });
                }
            };
            match known {
                None => {}
                Some(crc) if crc == entry.crc => drop(duplicates.insert(entry.id)),
                Some(_) => return Admitted::Answered((Done::Add(done), Err(AddError::Conflict(entry.id)))),
            }
        }
        let mut fresh = std::mem::take(&mut add.entries);
        fresh.retain(|entry| !duplicates.contains(&entry.id));
        if fresh.is_empty() && !duplicates.is_empty() && active(InjectedBug::DuplicateAckedEarly) {
            return Admitted::Answered((Done::Add(done), Ok(())));
        }
        let reserve = self.reserve(&add, copies);
        self.store(&add, reserve, fresh, now);
        if bytes >= self.config.large_add_bytes {
            self.last_large = self.admitted;
            self.bulk.count_large_add(bytes);
        }
        self.queue(Done::Add(done))
    }

    /// Whether messages are rejected for lack of disk space, or soon will be because no journal file can be
    /// created.
    pub(crate) fn refuses_messages(&self) -> bool {
        self.waits_for_space() || self.room >= DiskSpace::RecoveryOnly
    }

    /// Fails an add with `DiskFull` if the disk is too full for it. From the usage level `RecoveryOnly` on,
    /// only ledger recovery, repair copies and cursor logs may write, each up to its reserve.
    /// Cursor logs may write at the highest level too, because deletion depends on them.
    fn disk_refusal(&self, add: &Add, copies: bool, bytes: usize) -> Result<(), AddError> {
        if add.entries.is_empty() || self.room < DiskSpace::RecoveryOnly {
            return Ok(());
        }
        let left = match self.reserve(add, copies) {
            Reserve::Cursors => self.cursors_left,
            Reserve::Recovery if self.room == DiskSpace::RecoveryOnly => self.recovery_left,
            Reserve::Recovery | Reserve::None => 0,
        };
        if bytes as u64 <= left { Ok(()) } else { Err(AddError::DiskFull) }
    }

    /// Which reserved disk space an add may use when the disk is nearly full.
    fn reserve(&self, add: &Add, copies: bool) -> Reserve {
        let known = self.ledgers.get(&add.ledger).and_then(|ledger| ledger.row.attributes.as_ref());
        match known.or(add.attributes.as_ref()).map(|attributes| &attributes.kind) {
            Some(LedgerKind::CursorLog) => Reserve::Cursors,
            _ if copies || is_recovery(add.term) => Reserve::Recovery,
            _ => Reserve::None,
        }
    }

    fn refusal(&self, add: &Add, copies: bool) -> Result<(), AddError> {
        // No ledger up to `dead_below` is open, so reject writers. Repair copies are exempt, because closed
        // ledgers in that range may still exist.
        if Some(add.ledger) <= self.dead_below && !copies {
            return Err(AddError::Tombstoned);
        }
        let Some(ledger) = self.ledgers.get(&add.ledger) else { return Ok(()) };
        let row = &ledger.row;
        if row.tombstone {
            return Err(AddError::Tombstoned);
        }
        if add.term < row.term && !copies {
            return Err(AddError::StaleTerm(row.term));
        }
        match row.sealed {
            Some(last) if add.entries.iter().any(|e| Some(e.id) > last) => Err(AddError::Sealed(last)),
            _ => Ok(()),
        }
    }

    /// Puts the new entries of an add that has passed all checks into the write cache, and queues its journal
    /// records.
    fn store(&mut self, add: &Add, reserve: Reserve, fresh: Vec<Entry>, now: Mono) {
        let id = add.ledger;
        let _checked_before = self.raise(id, add.term, now);
        let row = &mut self.ledgers.entry(id).or_default().row;
        let lac = row.lac.max(add.lac);
        let lafr = row.lafr.max(add.lafr);
        let hint = (lac, lafr) != (row.lac, row.lafr);
        row.lac = lac;
        row.lafr = lafr;
        let attributes = add.attributes.clone().filter(|_| row.attributes.is_none());
        if let Some(attributes) = attributes {
            row.attributes = Some(attributes.clone());
            self.push(Record::Attributes { ledger: id, attributes });
        }
        if hint {
            self.push(Record::Hint { ledger: id, lac, lafr });
        }
        if !fresh.is_empty() || hint || add.attributes.is_some() {
            self.touch(id, now);
        }
        if self.room >= DiskSpace::RecoveryOnly {
            let bytes = fresh.iter().map(cost).sum::<usize>() as u64;
            match reserve {
                Reserve::Cursors => self.cursors_left = self.cursors_left.saturating_sub(bytes),
                Reserve::Recovery => self.recovery_left = self.recovery_left.saturating_sub(bytes),
                Reserve::None => {}
            }
        }
        for entry in fresh {
            self.push(Record::Add { ledger: id, entry: entry.clone() });
            self.insert(id, entry);
        }
    }

    fn insert(&mut self, id: LedgerId, entry: Entry) {
        let ledger = self.ledgers.entry(id).or_default();
        if ledger.visible(entry.id) && ledger.get(entry.id).is_none() {
            self.cache_bytes += cost(&entry);
            ledger.active.insert(entry);
        }
    }

    fn apply_delete(&mut self, id: LedgerId, now: Mono) {
        self.touch(id, now);
        let ledger = self.ledgers.entry(id).or_default();
        let freed = ledger.active.cut(None);
        ledger.row.tombstone = true;
        self.cache_bytes = self.cache_bytes.saturating_sub(freed);
    }

    fn apply_seal(&mut self, id: LedgerId, last: Option<EntryId>, now: Mono) {
        self.touch(id, now);
        let ledger = self.ledgers.entry(id).or_default();
        let freed = ledger.active.cut(last);
        ledger.row.sealed = Some(last);
        self.cache_bytes = self.cache_bytes.saturating_sub(freed);
    }

    /// Applies a record from journal replay to the shard. The checks that its request passed are not
    /// repeated.
    pub(crate) fn replay(&mut self, record: Record, now: Mono) {
        match record {
            Record::Add { ledger, entry } => {
                self.touch(ledger, now);
                self.insert(ledger, entry);
            }
            Record::Term { ledger, term } => {
                if !active(InjectedBug::FenceLost) {
                    self.touch(ledger, now);
                    let row = &mut self.ledgers.entry(ledger).or_default().row;
                    row.term = row.term.max(term);
                }
            }
            Record::Hint { ledger, lac, lafr } => {
                self.touch(ledger, now);
                let row = &mut self.ledgers.entry(ledger).or_default().row;
                row.lac = row.lac.max(lac);
                row.lafr = row.lafr.max(lafr);
            }
            Record::Delete { ledger } => self.apply_delete(ledger, now),
            Record::Seal { ledger, last } => self.apply_seal(ledger, last, now),
            Record::Attributes { ledger, attributes } => {
                self.touch(ledger, now);
                self.ledgers.entry(ledger).or_default().row.attributes.get_or_insert(attributes);
            }
            Record::Watermark { to } => {
                self.dead_below = self.dead_below.max(Some(to));
                self.dirty_since.get_or_insert(now);
            }
            Record::ReplayStopped { .. } | Record::Idle | Record::Padding { .. } => {}
        }
    }
}
