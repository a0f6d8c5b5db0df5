//! Finds corrupt segment blocks and footers by an offline scan, and drops them once their loss is accepted.
//! For a store that holds the only copy.
//!
//! Each entry has its own checksum, so intact entries are salvaged from a corrupt block, or from the valid
//! prefix of a segment without a footer. They are written to a new segment and the corrupt blocks leave the
//! index, in one transaction per corrupt segment. The corrupt file is not modified, and only reported blocks
//! are dropped.

use super::{Lost, Store};
use crate::gc;
use crate::manifest::{BadBlock, Change};
use crate::segments::{self, FileProblem, Segment, Writer, expected, ids_of};
use crate::shard::cache::{join, without};
use geminga_bookie_client::entry::Entry;
use geminga_bookie_client::rpc::{IdRange, Presence};
use geminga_common::ids::LedgerId;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

/// Maximum number of entry id ranges named in a message that describes corruption.
const LISTED_MAX: usize = 4;

type Ids = Vec<(LedgerId, IdRange)>;

/// Progress callback, called with the bytes read and the total.
pub type Progress<'p> = &'p mut dyn FnMut(u64, u64);

/// A corrupt block or footer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Corruption {
    pub(super) shard: usize,
    pub(super) segment: u64,
    /// Offset and length of the block, or `None` for the footer.
    block: Option<(u64, u64)>,
    /// The ids of the entries in the corrupt part whose own checksums still match.
    pub(super) kept: Ids,
    /// The lost entries, as far as their ids are known.
    pub(super) gone: Ids,
    /// The description of this corruption for the operator.
    pub lost: Lost,
}

impl Store {
    /// The most bytes that a scan of this shard's segments for corruption ([`Self::find_damage`]) reads.
    pub(super) fn readable_bytes(&self) -> u64 {
        let set = self.shard.lock().segments.clone();
        set.all.iter().map(|segment| segment.row.len).sum()
    }

    /// Scans all segment files, including truncated ones, and returns their corrupt blocks and footers. Skips
    /// blocks of deleted ledgers.
    pub(super) fn find_damage(&self, shard: usize, read: &mut dyn FnMut(u64)) -> Vec<Corruption> {
        let set = self.shard.lock().segments.clone();
        let mut found = Vec::new();
        for segment in &set.all {
            let from = found.len();
            if matches!(segment.file_problem(), None | Some(FileProblem::Length(_))) {
                scan_segment(segment, &|ledgers| self.gone(ledgers), &mut found);
            }
            found[from..].iter_mut().for_each(|damage| damage.shard = shard);
            read(segment.row.len);
        }
        found.iter().for_each(|damage| self.mark(damage));
        found.iter_mut().for_each(|damage| self.describe(damage));
        found
    }

    /// Marks a block as corrupt, in memory only.
    fn mark(&self, damage: &Corruption) {
        let set = self.shard.lock().segments.clone();
        if let (Some(segment), Some((offset, _))) = (find(&set.all, damage.segment), damage.block) {
            segment.mark_bad(offset);
        }
    }

    /// Works out which entries are lost: those in the block that are neither intact nor stored elsewhere in
    /// this shard.
    fn describe(&self, damage: &mut Corruption) {
        let set = self.shard.lock().segments.clone();
        let Some(segment) = find(&set.all, damage.segment) else { return };
        let Some((offset, len)) = damage.block else { return };
        let Ok(footer) = segment.footer() else { return };
        let Some(at) = footer.blocks.iter().position(|block| block.offset == offset) else { return };
        let mut lost: Ids = Vec::new();
        for (ledger, ids) in expected(&footer, at) {
            let kept = damage.kept.iter().filter(|(owner, _)| *owner == ledger).map(|(_, ids)| *ids);
            // Entries of a deleted ledger do not count as lost.
            let Ok(Presence { present: here, .. }) = self.presence(ledger, ids) else { continue };
            let there = join(kept.chain(here).collect());
            lost.extend(without(&[ids], &there).into_iter().map(|ids| (ledger, ids)));
        }
        damage.lost.what =
            format!("has a checksum mismatch at offset {offset}, {len} bytes: {}", describe_lost(&lost));
        damage.lost.ledgers = lost.iter().map(|(ledger, _)| (*ledger, *ledger)).collect();
        damage.lost.ledgers.dedup();
        damage.gone = lost;
    }

    /// Durably rewrites the intact entries and drops the corrupt blocks from the index. Can be repeated after
    /// a crash.
    pub(super) fn drop_corrupt(&self, damages: &[&Corruption]) -> io::Result<()> {
        let set = self.shard.lock().segments.clone();
        let mut by_segment: BTreeMap<u64, Vec<&Corruption>> = BTreeMap::new();
        damages.iter().for_each(|damage| by_segment.entry(damage.segment).or_default().push(damage));
        for (id, mut damages) in by_segment {
            let Some(segment) = find(&set.all, id) else { continue };
            damages.sort_by_key(|damage| damage.block);
            let fresh = self.segment_ids.take();
            let rows = self
                .rewrite_intact(segment, &damages, fresh)
                .inspect_err(|error| self.discard_after(error, fresh))?;
            let segment_ids = self.segment_ids.with(fresh);
            let mut change = Change { put: rows, segment_ids, ..Change::default() };
            for damage in damages {
                match damage.block {
                    Some((offset, len)) => change.dropped.push(BadBlock { segment: id, offset, len }),
                    None => change.lost.push(id),
                }
            }
            self.change(&change)?;
            self.segment_ids.done(fresh);
        }
        Ok(())
    }

    /// Writes the intact entries from a segment's corrupt parts to a new segment.
    fn rewrite_intact(
        &self,
        segment: &Segment,
        damages: &[&Corruption],
        id: u64,
    ) -> io::Result<Vec<segments::SegmentRow>> {
        let disk = &*self.disk;
        let dir = self.segment_dir.as_path();
        let mut out = Writer::new(disk, dir, &self.config, id, true, crate::segments::FULL_SPEED);
        let mut push = |entries: Vec<(LedgerId, Entry)>| -> io::Result<()> {
            for run in entries.chunk_by(|a, b| a.0 == b.0) {
                let same: Vec<Entry> = run.iter().map(|(_, entry)| entry.clone()).collect();
                out.push(run[0].0, &same)?;
            }
            Ok(())
        };
        for damage in damages {
            let mut kept = Vec::new();
            let mut keep = |entries: Vec<(LedgerId, Entry)>| {
                kept.extend(ids_of(&entries));
                push(entries)
            };
            match (damage.block, segment.footer()) {
                (Some((offset, _)), Ok(footer)) => {
                    if let Some(at) = footer.blocks.iter().position(|block| block.offset == offset) {
                        keep(segment.salvage_block(&footer, at))?;
                    }
                }
                _ => {
                    segment.salvage_whole(&mut keep)?;
                }
            }
            // Fail if fewer entries were salvaged than the earlier scan found. A transient read error must
            // not make the loss larger than the one that the operator accepted.
            if count(&kept) < count(&damage.kept) {
                let text =
                    format!("{} has fewer readable entries than during the scan", segment.path().display());
                return Err(io::Error::other(text));
            }
        }
        let none = Writer::new(disk, dir, &self.config, id + 1, true, crate::segments::FULL_SPEED);
        segments::finish(disk, dir, [out, none])
    }
}

fn count(ids: &Ids) -> u64 {
    ids.iter().map(|(_, ids)| ids.last.0 - ids.first.0 + 1).sum()
}

fn find(all: &[Arc<Segment>], id: u64) -> Option<&Arc<Segment>> {
    all.iter().find(|segment| segment.row.id == id)
}

fn scan_segment(
    segment: &Segment,
    gone: &dyn Fn(&BTreeSet<LedgerId>) -> BTreeSet<LedgerId>,
    found: &mut Vec<Corruption>,
) {
    let damage = |block, kept, what: String, ledgers| Corruption {
        shard: 0,
        segment: segment.row.id,
        block,
        kept,
        gone: Vec::new(),
        lost: Lost { path: segment.path().to_owned(), what, ledgers },
    };
    let Ok(footer) = segment.footer() else {
        let mut kept = Vec::new();
        let counted = segment.salvage_whole(&mut |entries| {
            kept.extend(ids_of(&entries));
            Ok(())
        });
        let low = *segment.row.ledgers.start();
        let high = *segment.row.ledgers.end();
        let entries = count(&kept);
        let place = match segment.file_problem() {
            Some(FileProblem::Length(len)) => format!("has {len} bytes instead of {}", segment.row.len),
            _ => {
                let footer = segment.row.len.saturating_sub(segment.row.footer);
                format!("has a checksum mismatch in its index at offset {footer}")
            }
        };
        let whole = counted.is_ok_and(|all| all);
        let means = if whole { "no entry is lost" } else { "others may be lost" };
        let what = format!("{place}: {entries} entries of ledgers {low} to {high} are intact, {means}");
        let ledgers = if whole { Vec::new() } else { vec![(low, high)] };
        return found.push(damage(None, kept, what, ledgers));
    };
    let gone = gone(&footer.runs.iter().map(|run| run.ledger).collect());
    let dead = gc::dead_blocks(&footer, |ledger| gone.contains(&ledger));
    for (at, block) in footer.blocks.iter().enumerate() {
        if dead[at] || segment.is_dropped(block.offset) || segment.verified(block).is_ok() {
            continue;
        }
        let kept = ids_of(&segment.salvage_block(&footer, at));
        found.push(damage(Some((block.offset, block.len)), kept, String::new(), Vec::new()));
    }
}

fn describe_lost(lost: &Ids) -> String {
    if lost.is_empty() {
        return "no entry in it is lost".to_owned();
    }
    let mut named: Vec<String> = lost
        .iter()
        .take(LISTED_MAX)
        .map(|(ledger, ids)| match ids.first == ids.last {
            true => format!("{ledger}:{}", ids.first),
            false => format!("{ledger}:{} to {ledger}:{}", ids.first, ids.last),
        })
        .collect();
    if lost.len() > LISTED_MAX {
        named.push(format!("and {} more ranges", lost.len() - LISTED_MAX));
    }
    let entries = count(lost);
    format!("{entries} entries in it are lost: {}", named.join(", "))
}

impl Store {
    /// Describes where a ledger is known to be unreadable, if anywhere.
    pub(crate) fn damage_of(&self, ledger: LedgerId) -> Option<String> {
        let set = self.shard.lock().segments.clone();
        set.all.iter().find_map(|segment| segment.damage_of(ledger))
    }
}
