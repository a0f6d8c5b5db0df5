//! Merges several segments into one sequence ordered by ledger and entry id, without duplicates. Holds only
//! one block per segment in memory, plus the requested entries.

use super::Stopped;
use crate::format::segment::Footer;
use crate::gc;
use crate::injected_bugs::{InjectedBug, active};
use crate::segments::{Corrupt, ReadFailure, Segment};
use crate::shard::cost;
use geminga_bookie_client::entry::Entry;
use geminga_common::ids::{EntryId, LedgerId};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// Entries of one segment, in order, skipping blocks that hold only deleted ledgers.
struct Input<'a> {
    segment: &'a Segment,
    footer: Arc<Footer>,
    dead: Vec<bool>,
    block: usize,
    ready: VecDeque<(LedgerId, Entry)>,
}

impl Input<'_> {
    /// Ledger and id of the next entry.
    fn head(&mut self) -> Result<Option<(LedgerId, EntryId)>, ReadFailure> {
        while self.ready.is_empty() && self.block < self.footer.blocks.len() {
            let at = self.block;
            self.block += 1;
            if !self.dead[at] {
                match self.segment.verified(&self.footer.blocks[at]) {
                    Ok(entries) => self.ready.extend(entries),
                    Err(Corrupt) if active(InjectedBug::MergeSkipsBad) => {}
                    Err(why) => return Err(why),
                }
            }
        }
        Ok(self.ready.front().map(|(ledger, entry)| (*ledger, entry.id)))
    }
}

pub(super) struct Inputs<'a>(Vec<Input<'a>>);

impl<'a> Inputs<'a> {
    pub(super) fn new(
        segments: &'a [Arc<Segment>],
        footers: Vec<Arc<Footer>>,
        gone: &BTreeSet<LedgerId>,
    ) -> Self {
        let input = |(segment, footer): (&'a Arc<Segment>, Arc<Footer>)| Input {
            dead: gc::dead_blocks(&footer, |ledger| gone.contains(&ledger)),
            segment,
            footer,
            block: 0,
            ready: VecDeque::new(),
        };
        Self(segments.iter().zip(footers).map(input).collect())
    }

    /// Returns the next entries of one ledger: at least `least` bytes, or all that remain.
    pub(super) fn next(&mut self, least: usize) -> Result<Option<(LedgerId, Vec<Entry>)>, Stopped> {
        let mut out: Vec<Entry> = Vec::new();
        let mut bytes: usize = 0;
        let mut of = None;
        while let Some((at, (ledger, id))) = self.lowest()? {
            let copy = out.last().filter(|last| last.id == id);
            if of.is_some_and(|of| of != ledger) || (of.is_some() && bytes >= least && copy.is_none()) {
                break;
            }
            let Some((_, entry)) = self.0[at].ready.pop_front() else { break };
            if copy.is_some_and(|copy| copy.crc != entry.crc) {
                // Two different entries have the same id. A merge must not choose between them.
                return Err(Stopped::ReadFailure(0, Corrupt));
            }
            if copy.is_none() {
                bytes += cost(&entry);
                out.push(entry);
            }
            of = Some(ledger);
        }
        Ok(of.map(|ledger| (ledger, out)))
    }

    /// Returns the index of the input with the lowest next entry, and that entry's position.
    fn lowest(&mut self) -> Result<Option<(usize, (LedgerId, EntryId))>, Stopped> {
        let mut lowest: Option<(usize, (LedgerId, EntryId))> = None;
        for (at, input) in self.0.iter_mut().enumerate() {
            let Some(head) = input.head().map_err(|why| Stopped::ReadFailure(at, why))? else { continue };
            if lowest.is_none_or(|(_, first)| head < first) {
                lowest = Some((at, head));
            }
        }
        Ok(lowest)
    }
}
