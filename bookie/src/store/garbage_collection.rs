//! Garbage collection: removes segments whose ledgers are all deleted, punches holes in partly deleted ones,
//! and drops obsolete ledger state.
//!
//! Removal always follows this order: commit the tombstone, drop the segment from the manifest, rename the
//! file, free its space. A file is removed only if it is in the `forgotten` table or was never committed. A
//! segment with a corrupt footer is left alone.

use super::{Store, is_full};
use crate::format::ledger_state::LedgerRow;
use crate::gc;
use crate::injected_bugs::{InjectedBug, active};
use crate::manifest::{Change, Manifest};
use crate::segments::{Pause, Segment, SegmentSet, Transient};
use crate::shard::Ledger;
use geminga_bookie_client::ownership::READMITTED_TERM;
use geminga_common::disk::OpenMode;
use geminga_common::ids::LedgerId;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Maximum number of ledgers that garbage collection checks before it releases the shard lock.
const SLICE: usize = 4096;

impl Store {
    /// Which of these ledgers have a committed tombstone.
    pub(super) fn gone(&self, ledgers: &BTreeSet<LedgerId>) -> BTreeSet<LedgerId> {
        let all: Vec<LedgerId> = ledgers.iter().copied().collect();
        let mut out = BTreeSet::new();
        for slice in all.chunks(SLICE) {
            let shard = self.shard.lock();
            out.extend(slice.iter().filter(|id| shard.ledgers.get(id).is_some_and(|l| l.deleted)));
        }
        out
    }

    /// Recounts the live bytes of the segments affected by newly committed tombstones, and drops segments
    /// without live data.
    pub(crate) fn collect(&self) -> io::Result<()> {
        let _maintenance = self.maintenance.lock();
        let (fresh, set) = {
            let mut shard = self.shard.lock();
            (std::mem::take(&mut shard.deleted), shard.segments.clone())
        };
        if fresh.is_empty() {
            return Ok(());
        }
        let touched = |s: &&Arc<Segment>| fresh.iter().any(|l| s.may_have(*l));
        let mut change = Change::default();
        let mut transient = false;
        for segment in set.all.iter().filter(touched) {
            let footer = match segment.footer() {
                Ok(footer) => footer,
                Err(why) => {
                    transient |= why == Transient;
                    if active(InjectedBug::UnparsedCollected) {
                        change.forget.push(segment.row.id);
                    }
                    continue;
                }
            };
            let gone = self.gone(&footer.runs.iter().map(|run| run.ledger).collect());
            if footer.runs.iter().all(|run| gone.contains(&run.ledger)) {
                change.forget.push(segment.row.id);
                continue;
            }
            let dead = gc::dead_blocks(&footer, |ledger| gone.contains(&ledger));
            let live = gc::live_bytes(&footer, &dead);
            if segment.live.swap(live, Ordering::Relaxed) == live {
                continue;
            }
            if !gc::holes(&footer, &dead, self.config.punch_bytes).is_empty() {
                segment.punch_due.store(true, Ordering::Relaxed);
                segment.punched_to.store(0, Ordering::Relaxed);
            }
            segment.reclaim_checked.store(false, Ordering::Relaxed);
            change.put.push(segment.row());
        }
        let result = self.replace(&set, change, Vec::new());
        if result.is_err() || transient {
            // Garbage collection did not finish, so queue the deleted ledgers again for its next run.
            self.shard.lock().deleted.extend(fresh);
        }
        result
    }

    /// Commits a change to the segments, installs the new set, and starts deleting the dropped files.
    pub(super) fn replace(
        &self,
        before: &SegmentSet,
        change: Change,
        fresh: Vec<Arc<Segment>>,
    ) -> io::Result<()> {
        if change.put.is_empty() && change.forget.is_empty() {
            return Ok(());
        }
        let mut change = change;
        change.removed = std::mem::take(&mut *self.unlinked.lock());
        if let Err(error) = self.change(&change) {
            self.unlinked.lock().extend(change.removed);
            return Err(error);
        }
        {
            let mut shard = self.shard.lock();
            let mut set = (*shard.segments).clone();
            set.all.retain(|s| !change.forget.contains(&s.row.id));
            set.all.extend(fresh);
            shard.segments = Arc::new(set);
            shard.covered_due |= !change.forget.is_empty();
        }
        debug_assert!(change.forget.iter().all(|id| before.all.iter().any(|s| s.row.id == *id)));
        match self.start_deletion(&change.forget, &before.all) {
            // The manifest has already dropped these segments, so a full disk is not a failure here. The next
            // start removes their files.
            Err(error) if is_full(&error) => {
                tracing::warn!(%error, "disk full: cannot delete segment files until the next start");
                Ok(())
            }
            other => other,
        }
    }

    /// Frees deleted data in segment files by punching up to `most` holes. Returns whether more remain.
    /// A hole is punched in steps; `step` may sleep, and returns the bytes of the next one.
    pub(crate) fn punch_some(&self, most: u32, step: &dyn Fn() -> u64) -> io::Result<bool> {
        let _maintenance = self.maintenance.lock();
        let set = self.shard.lock().segments.clone();
        let mut left = most;
        for segment in set.all.iter().filter(|s| s.punch_due.load(Ordering::Relaxed)) {
            if left == 0 {
                return Ok(true);
            }
            if !self.punch(segment, &mut left, step)? {
                return Ok(true);
            }
            segment.punch_due.store(false, Ordering::Relaxed);
            self.change(&Change { put: vec![segment.row()], ..Change::default() })?;
        }
        Ok(false)
    }

    /// Frees the deleted data of one segment by punching holes. Returns whether it finished.
    fn punch(&self, segment: &Segment, left: &mut u32, step: &dyn Fn() -> u64) -> io::Result<bool> {
        let footer = match segment.footer() {
            Ok(footer) => footer,
            Err(why) => return Ok(why != Transient),
        };
        let gone = self.gone(&footer.runs.iter().map(|run| run.ledger).collect());
        let dead = gc::dead_blocks(&footer, |ledger| gone.contains(&ledger));
        let file = self.disk.open(&self.segment_path(segment.row.id), OpenMode::ReadWrite)?;
        let from = segment.punched_to.load(Ordering::Relaxed);
        let holes = gc::holes(&footer, &dead, self.config.punch_bytes);
        for (start, end) in holes.into_iter().filter(|(start, _)| *start >= from) {
            if *left == 0 {
                return Ok(false);
            }
            let mut at = start;
            while at < end {
                let len = step().min(end - at);
                match file.punch(at, len) {
                    Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok(true),
                    other => other?,
                }
                at += len;
            }
            *left -= 1;
            self.counts.punched_bytes.fetch_add(end - start, Ordering::Relaxed);
            segment.punched_to.store(end, Ordering::Relaxed);
        }
        file.sync_data()?;
        Ok(true)
    }

    /// On a nearly full disk, rewrites one segment of which an eighth is deleted data in pieces too small for
    /// holes. Returns whether the caller should call again.
    pub(crate) fn reclaim_once(&self, pause: Pause<'_>) -> io::Result<bool> {
        if !self.is_low_on_space() {
            return Ok(false);
        }
        let _maintenance = self.maintenance.lock();
        let set = self.shard.lock().segments.clone();
        for segment in &set.all {
            let body = segment.row.len - segment.row.footer;
            let deleted = body.saturating_sub(segment.live.load(Ordering::Relaxed));
            let skip = segment.unmergeable.load(Ordering::Relaxed)
                || segment.reclaim_checked.load(Ordering::Relaxed);
            if skip || deleted <= body / 8 || !self.has_space_for(std::slice::from_ref(segment)) {
                continue;
            }
            let Ok(footer) = segment.footer() else { continue };
            let gone = self.gone(&footer.runs.iter().map(|run| run.ledger).collect());
            let dead = gc::dead_blocks(&footer, |ledger| gone.contains(&ledger));
            let freed_by =
                |least| gc::holes(&footer, &dead, least).iter().map(|(start, end)| end - start).sum::<u64>();
            if freed_by(1) - freed_by(self.config.punch_bytes) > body / 8 {
                return self.merge(&set, std::slice::from_ref(segment), pause);
            }
            segment.reclaim_checked.store(true, Ordering::Relaxed);
        }
        Ok(false)
    }

    /// Lifts one tombstone whose readmission is due, or drops the request. Returns whether there was one.
    pub(crate) fn readmit_once(&self, pause: Pause<'_>) -> io::Result<bool> {
        let _maintenance = self.maintenance.lock();
        let Some(id) = self.shard.lock().readmissions.pop() else { return Ok(false) };
        let result = self.lift_tombstone(id, pause);
        self.shard.lock().ledgers.entry(id).or_default().readmission = None;
        result.map(|()| true)
    }

    fn lift_tombstone(&self, id: LedgerId, pause: Pause<'_>) -> io::Result<()> {
        // No footer may list the old entries, because holes may have replaced them.
        while !active(InjectedBug::ReadmittedOverHoles) {
            let set = self.shard.lock().segments.clone();
            let Some(holder) = set.first_holder(id) else { break };
            if holder.unmergeable.load(Ordering::Relaxed)
                || !self.merge(&set, std::slice::from_ref(holder), pause)?
            {
                return Ok(());
            }
        }
        let old = self.shard.lock().ledgers.entry(id).or_default().row.clone();
        let row = LedgerRow { term: READMITTED_TERM, tombstone: false, flushed: None, ..old };
        self.change(&Change { readmitted: Some((id, row.clone())), ..Change::default() })?;
        self.shard.lock().ledgers.insert(id, Ledger { row, ..Ledger::default() });
        Ok(())
    }

    /// Drops ledger state at or below the dead-id watermark (the id up to which no ledger is open):
    /// tombstones of ledgers that no segment holds, and state of ledgers without entries. This is safe
    /// because the committed watermark rejects writers' adds even after a restart.
    pub(crate) fn forget_covered(&self) -> io::Result<()> {
        let _maintenance = self.maintenance.lock();
        let (ids, set) = {
            let mut shard = self.shard.lock();
            if !std::mem::take(&mut shard.covered_due) {
                return Ok(());
            }
            let to = shard.dead_below_durable;
            let any = active(InjectedBug::TombstoneForgotten);
            let covered = |(id, l): &(&LedgerId, &Ledger)| (any || Some(**id) <= to) && is_free(l);
            let ids: Vec<(LedgerId, bool)> =
                shard.ledgers.iter().filter(covered).map(|(id, l)| (*id, l.row.flushed.is_some())).collect();
            (ids, shard.segments.clone())
        };
        let free = ids.into_iter().filter(|(id, held)| !held || !set.may_hold(*id));
        let mut ledgers: Vec<LedgerId> = free.map(|(id, _)| id).collect();
        if ledgers.is_empty() {
            return Ok(());
        }
        ledgers.sort_unstable();
        self.forget(&ledgers)
    }

    /// Removes these ledgers' state from the manifest and from memory. Repair copies can arrive for any
    /// ledger at any time, so each ledger is rechecked under the manifest lock. A concurrent flush is then
    /// either seen here or rewrites the manifest row afterwards.
    pub(super) fn forget(&self, ledgers: &[LedgerId]) -> io::Result<()> {
        let still_free = || {
            let shard = self.shard.lock();
            let free = |id: &&LedgerId| shard.ledgers.get(id).is_some_and(is_free);
            ledgers.iter().filter(free).copied().collect()
        };
        let forgotten =
            |manifest: &Manifest| manifest.change(&Change { ledgers: still_free(), ..Change::default() });
        self.transact(forgotten)?;
        let mut shard = self.shard.lock();
        for id in ledgers {
            // Keep a ledger in memory if it changed during the manifest transaction, for example through a
            // repair copy. The next flush writes its manifest row again.
            if shard.ledgers.get(id).is_some_and(is_free) {
                shard.ledgers.remove(id);
            }
        }
        Ok(())
    }
}

/// Whether the state of a ledger that can no longer be written may be dropped: it is deleted or never had
/// entries.
fn is_free(ledger: &Ledger) -> bool {
    let any = active(InjectedBug::TombstoneForgotten);
    ledger.settled() && (ledger.deleted || (ledger.row.flushed.is_none() && !any))
}
