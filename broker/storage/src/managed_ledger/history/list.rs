//! The closed ledgers of a topic that are in memory. No I/O.
//!
//! A *gap* is a run of ledgers that are not in memory. The first ledger, the first one after the archive and those in
//! the topic record always are. Each gap therefore has a ledger on both sides, and lies either in the archive or in
//! the pages.

use super::layout::{Layout, LayoutChange, Link, Lookup, Node, PAGE_LEDGERS, Wanted};
use crate::managed_ledger::segment::{Segment, Totals};
use geminga_common::ids::LedgerId;
use geminga_offload::state::OffloadState;
use std::collections::BTreeSet;
use std::ops::Range;

/// The newest ledgers stay in the topic record, so that readers at the tail need no page.
const INLINE_MIN: u64 = 2;
/// The most pages that one transaction creates.
const NEW_PAGES_MAX: u64 = 100;
/// The most ledgers in a leaf of the archive.
const LEAF_MAX: usize = 8 * PAGE_LEDGERS as usize;
/// This many roots of one height get a parent.
const FAN_OUT: usize = 16;
/// The number of newest ledgers that are not evicted.
const RECENT: u64 = 128;

/// A topic's closed ledgers, with gaps.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LedgerList {
    /// Ascending.
    segments: Vec<Segment>,
    /// The totals after the last ledger.
    end: Totals,
    layout: Layout,
    /// The pages that were read or written since repair last changed the topic. Only these may be rewritten.
    current: BTreeSet<u64>,
}

impl LedgerList {
    /// A list that is entirely in the topic record.
    #[must_use]
    pub fn of(segments: Vec<Segment>) -> Self {
        let mut list = Self { segments: Vec::with_capacity(segments.len()), ..Self::default() };
        segments.into_iter().for_each(|segment| list.push(segment));
        list
    }

    /// A list that replaces this one. None of its pages has the number of one of this list's.
    #[must_use]
    pub fn replacement(&self, segments: Vec<Segment>) -> Self {
        let first = if self.is_paged() { self.end.ledgers.next_multiple_of(PAGE_LEDGERS) } else { 0 };
        let mut list = Self {
            end: Totals { ledgers: first, ..Totals::default() },
            layout: Layout { archived: first, paged: first, ..Layout::default() },
            ..Self::default()
        };
        segments.into_iter().for_each(|segment| list.push(segment));
        list
    }

    /// A stored list. `None` if it is inconsistent.
    pub(super) fn with_gaps(segments: Vec<Segment>, layout: Layout) -> Option<Self> {
        let end =
            segments.last().map_or(Totals { ledgers: layout.paged, ..Totals::default() }, Segment::after);
        let list = Self { segments, end, layout, current: BTreeSet::new() };
        let is_valid = list.segments.windows(2).all(|pair| pair[0].precedes(&pair[1]))
            && list.layout.archived <= list.layout.paged
            && list.inline().len() as u64 + list.inline_start() == end.ledgers
            && (list.segments.is_empty() || !list.run_from(list.unarchived()).is_empty());
        is_valid.then_some(list)
    }

    /// The ledgers in memory, oldest first.
    #[must_use]
    pub fn segments(&self) -> &[Segment] {
        &self.segments
    }

    /// Where the ledgers are listed.
    #[must_use]
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The totals before the first ledger.
    #[must_use]
    pub fn start(&self) -> Totals {
        self.segments.first().map_or(self.end, |first| first.before)
    }

    /// The totals after the last ledger.
    #[must_use]
    pub fn end(&self) -> Totals {
        self.end
    }

    /// The number of ledgers, in memory or not.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.end.ledgers - self.start().ledgers
    }

    /// Whether some ledgers are not in memory.
    #[must_use]
    pub fn has_gaps(&self) -> bool {
        self.count() != self.segments.len() as u64
    }

    /// Whether the topic record refers to pages or nodes.
    #[must_use]
    pub fn is_paged(&self) -> bool {
        self.layout.paged > self.start().ledgers || self.layout.upload.is_some()
    }

    /// The number of the first ledger after the archive.
    #[must_use]
    pub fn unarchived(&self) -> u64 {
        self.layout.archived.max(self.start().ledgers)
    }

    /// The number of the first ledger after the pages.
    #[must_use]
    pub fn inline_start(&self) -> u64 {
        self.layout.paged.max(self.start().ledgers)
    }

    /// The ledgers that only the topic record lists.
    #[must_use]
    pub fn inline(&self) -> &[Segment] {
        self.within(self.layout.paged..u64::MAX)
    }

    /// The numbers of the stored pages.
    #[must_use]
    pub fn pages(&self) -> Range<u64> {
        self.unarchived().min(self.layout.paged) / PAGE_LEDGERS..self.layout.paged / PAGE_LEDGERS
    }

    fn index_of(&self, number: u64) -> usize {
        self.segments.partition_point(|segment| segment.number() < number)
    }

    /// The ledgers in memory that have these numbers.
    #[must_use]
    pub fn within(&self, numbers: Range<u64>) -> &[Segment] {
        &self.segments[self.index_of(numbers.start.min(numbers.end))..self.index_of(numbers.end)]
    }

    /// The ledgers of a page that are in memory.
    #[must_use]
    pub fn page(&self, page: u64) -> &[Segment] {
        self.within(page * PAGE_LEDGERS..(page + 1) * PAGE_LEDGERS)
    }

    /// The ledgers from a number up to the next gap.
    #[must_use]
    pub fn run_from(&self, number: u64) -> &[Segment] {
        let rest = self.within(number..u64::MAX);
        let mut low = 0;
        let mut high = rest.len();
        while low < high {
            let middle = low.midpoint(high);
            if rest[middle].number() == number + middle as u64 { low = middle + 1 } else { high = middle }
        }
        &rest[..low]
    }

    /// A ledger that is in memory.
    #[must_use]
    pub fn get(&self, ledger: LedgerId) -> Option<&Segment> {
        self.segments.binary_search_by_key(&ledger, Segment::id).ok().map(|at| &self.segments[at])
    }

    /// A ledger that is in memory, for a change.
    pub fn get_mut(&mut self, ledger: LedgerId) -> Option<&mut Segment> {
        self.segments.binary_search_by_key(&ledger, Segment::id).ok().map(|at| &mut self.segments[at])
    }

    /// Like [`Self::get`], by the id under which a ledger is stored. These ids also increase along the list.
    #[must_use]
    pub fn stored(&self, id: LedgerId) -> Option<&Segment> {
        self.segments.binary_search_by_key(&id, |it| it.ledger().id).ok().map(|at| &self.segments[at])
    }

    /// The ledgers on both sides of the gap that may hold the wanted ledger.
    #[must_use]
    pub fn gap(&self, wanted: Wanted) -> Option<(&Segment, &Segment)> {
        if !self.has_gaps() {
            return None;
        }
        let at = self.segments.partition_point(|segment| wanted.is_at_or_after(&segment.start()));
        let before = &self.segments[at.checked_sub(1)?];
        let after = self.segments.get(at)?;
        let is_in_before = match wanted {
            Wanted::Ledger(id) => id == before.id(),
            Wanted::Number(number) => number == before.number(),
            Wanted::Entry(entries) => entries < before.after().entries,
            Wanted::Byte(bytes) => bytes < before.after().bytes,
            Wanted::Time(_) | Wanted::Index(_) => false,
        };
        (before.number() + 1 < after.number() && !is_in_before).then_some((before, after))
    }

    /// The next read towards the wanted ledger; `None` if it is in memory.
    #[must_use]
    pub fn lookup(&self, wanted: Wanted) -> Option<Lookup> {
        let (before, after) = self.gap(wanted)?;
        let numbers = before.number() + 1..after.number();
        let (low, value) = wanted.values(&before.start());
        let (high, _) = wanted.values(&after.start());
        let steps = u128::from(value.saturating_sub(low)) * u128::from(after.number() - before.number());
        let guess =
            before.number().saturating_add((steps / u128::from(high.saturating_sub(low).max(1))) as u64);
        let lookup =
            Lookup { wanted, guess: guess.clamp(numbers.start, numbers.end - 1), numbers, root: None };
        Some(Lookup { root: lookup.choose(&self.layout.roots).cloned(), ..lookup })
    }

    /// The read of a ledger's page, if repair may have changed that since it was read.
    #[must_use]
    pub fn reload(&self, number: u64) -> Option<Lookup> {
        let page = number / PAGE_LEDGERS;
        (self.pages().contains(&page) && !self.current.contains(&page)).then(|| Lookup {
            wanted: Wanted::Number(number),
            numbers: number..number + 1,
            guess: number,
            root: None,
        })
    }

    /// The next read before a ledger's page may be rewritten.
    #[must_use]
    pub fn page_lookup(&self, ledger: LedgerId) -> Option<Lookup> {
        let missing = self.lookup(Wanted::Ledger(ledger)).filter(|lookup| !lookup.is_archived());
        missing.or_else(|| self.reload(self.get(ledger)?.number()))
    }

    /// Like [`Self::page_lookup`], by the id under which a ledger is stored.
    pub(super) fn stored_page_lookup(&self, id: LedgerId) -> Option<Lookup> {
        let at = self.segments.partition_point(|segment| segment.ledger().id <= id);
        let before = &self.segments[at.checked_sub(1)?];
        // Restored ledgers come first, and only their ids differ.
        if before.restored_id.is_none() {
            return self.page_lookup(id);
        }
        if before.ledger().id == id {
            return self.reload(before.number());
        }
        let middle = before.number().midpoint(self.segments.get(at)?.number());
        self.lookup(Wanted::Number(middle)).filter(|lookup| !lookup.is_archived())
    }

    /// Adds whole pages or a leaf. It keeps current pages, which may be newer than the read.
    pub fn insert(&mut self, mut read: Vec<Segment>) {
        let numbers = self.start().ledgers..self.layout.paged;
        read.retain(|segment| numbers.contains(&segment.number()));
        for ledgers in read.chunk_by(|a, b| a.number() / PAGE_LEDGERS == b.number() / PAGE_LEDGERS) {
            let first = ledgers[0].number();
            let is_newer = if first < self.layout.archived {
                ledgers.iter().all(|segment| !segment.offload.on_bookies())
            } else {
                self.current.insert(first / PAGE_LEDGERS)
            };
            if is_newer {
                let old = self.index_of(first)..self.index_of(first + ledgers.len() as u64);
                self.segments.splice(old, ledgers.iter().cloned());
            }
        }
    }

    /// The ledgers in pages or nodes of which the topic record has a copy. They show when a policy is due.
    pub(super) fn anchors(&self) -> BTreeSet<u64> {
        let paged = self.within(self.unarchived()..self.layout.paged);
        let due = [
            paged.iter().find(|it| it.offload == OffloadState::Bookies),
            paged.iter().find(|it| matches!(it.offload, OffloadState::Prepared(_))),
            paged.iter().find(|it| matches!(it.offload, OffloadState::Committed(..))),
        ];
        due.into_iter()
            .flatten()
            .map(Segment::number)
            .chain([self.start().ledgers, self.unarchived()])
            .collect()
    }

    /// Frees the ledgers that can be read again. It keeps those near `in_use`, and the pages up to the ledger with the
    /// number `keep_through`.
    pub fn evict(&mut self, in_use: impl Iterator<Item = LedgerId>, keep_through: u64) {
        let near = in_use.flat_map(|ledger| {
            let at = self.segments.partition_point(|segment| segment.id() < ledger);
            self.segments[at.saturating_sub(1)..].iter().take(4).map(Segment::number)
        });
        let pinned: BTreeSet<u64> = near.chain(self.anchors()).map(|number| number / PAGE_LEDGERS).collect();
        let recent = self.layout.paged.min(self.end.ledgers.saturating_sub(RECENT)) / PAGE_LEDGERS;
        let window = self.pages().start..=keep_through.max(self.layout.offload_end) / PAGE_LEDGERS;
        let keeps = |page: &u64| *page >= recent || window.contains(page) || pinned.contains(page);
        self.segments.retain(|segment| keeps(&(segment.number() / PAGE_LEDGERS)));
        self.segments.shrink_to_fit();
        self.current.retain(keeps);
    }

    /// Records that repair may have changed any page.
    pub fn invalidate_pages(&mut self) {
        self.current.clear();
    }

    // ---- changes ------------------------------------------------------------------------------------------

    /// Appends a ledger.
    pub fn push(&mut self, mut segment: Segment) {
        segment.before = self.end;
        self.end = segment.after();
        if segment.offload != OffloadState::Bookies {
            self.layout.offload_end = self.end.ledgers;
            self.layout.offloaded_bytes += segment.offloaded_bytes();
        }
        self.segments.push(segment);
    }

    /// Removes the last ledger, for one that takes its place. It is never in a page.
    pub fn pop(&mut self) -> Option<Segment> {
        let last = self.segments.pop()?;
        self.end = last.before;
        self.layout.offloaded_bytes = self.layout.offloaded_bytes.saturating_sub(last.offloaded_bytes());
        self.layout.offload_end = self.layout.offload_end.min(self.end.ledgers);
        Some(last)
    }

    /// Changes the offload state of a ledger that is in memory.
    pub fn set_offload(&mut self, ledger: LedgerId, offload: OffloadState) {
        let Some(segment) = self.get_mut(ledger) else { return };
        let old = segment.offloaded_bytes();
        segment.offload = offload;
        let new = segment.offloaded_bytes();
        let end = segment.number() + 1;
        self.layout.offloaded_bytes = (self.layout.offloaded_bytes + new).saturating_sub(old);
        self.layout.offload_end = self.layout.offload_end.max(end);
    }

    /// How many of the oldest ledgers one transaction can remove, of which at most `max` are not archived.
    ///
    /// # Errors
    /// This read must come first.
    pub fn plan_trim(&self, may_go: impl Fn(&Segment) -> bool, max: usize) -> Result<usize, Box<Lookup>> {
        let first = self.start().ledgers;
        let limit = self.unarchived() + max as u64;
        let mut to = first;
        let mut missing = None;
        for (at, segment) in self.within(first..limit).iter().take_while(|it| may_go(it)).enumerate() {
            let next = self.segments.get(at + 1);
            // The sweep reads the archive, so a gap in it can go unread.
            let skips_gap = segment.number() < self.layout.archived && next.is_some_and(&may_go);
            let gap = || self.lookup(Wanted::Number(segment.number() + 1)).filter(|_| !skips_gap);
            missing = self.reload(segment.number()).or_else(gap);
            if missing.is_some() {
                break;
            }
            to = next.map_or(self.end.ledgers, Segment::number);
        }
        missing.filter(|_| to == first).map_or(Ok((to - first) as usize), |lookup| Err(Box::new(lookup)))
    }

    /// Removes the oldest ledgers, as planned by [`Self::plan_trim`].
    pub fn trim(&mut self, count: usize) {
        let start = self.start();
        let to = start.ledgers + count as u64;
        let removed = self.segments.drain(..self.index_of(to));
        let only_on_bookies: u64 = removed.map(|it| it.bytes() - it.offloaded_bytes()).sum();
        let offloaded = self.start().bytes - start.bytes - only_on_bookies;
        self.layout.offloaded_bytes = self.layout.offloaded_bytes.saturating_sub(offloaded);
        self.layout.roots.retain(|root| root.end > to);
    }

    /// The move of ledgers to pages that is due.
    #[must_use]
    pub fn plan_pages(&self) -> Option<LayoutChange> {
        let from = self.inline_start();
        (self.end.ledgers >= from + PAGE_LEDGERS + INLINE_MIN).then(|| {
            let to = (self.end.ledgers - INLINE_MIN).min(from + NEW_PAGES_MAX * PAGE_LEDGERS);
            LayoutChange::Page(to - to % PAGE_LEDGERS)
        })
    }

    /// Whether ledgers should move to pages or to the archive. The topic record alone shows that.
    #[must_use]
    pub fn has_moves_due(&self) -> bool {
        let paged = self.within(self.unarchived()..self.layout.paged);
        let released =
            paged.iter().find(|it| it.offload.on_bookies()).map_or(self.layout.paged, Segment::number);
        released / PAGE_LEDGERS > self.pages().start
            || self.layout.upload.is_some()
            || self.plan_pages().is_some()
    }

    /// The node that should be added to the archive next.
    #[must_use]
    pub fn plan_node(&self) -> Option<Node> {
        let mut levels = self.layout.roots.chunk_by(|a, b| a.height == b.height);
        if let Some(links) = levels.find_map(|links| links.get(..FAN_OUT)) {
            return Some(Node::Inner(links.to_vec()));
        }
        // The ledger after the leaf must be in memory.
        let from = self.unarchived();
        let (_, run) = self.run_from(self.unarchived()).split_last()?;
        let released = run.iter().take(LEAF_MAX).take_while(|it| !it.offload.on_bookies()).count();
        let to = (from + released as u64).min(self.layout.paged);
        let leaf = self.within(from..to - to % PAGE_LEDGERS);
        (!leaf.is_empty()).then(|| Node::Leaf(leaf.to_vec()))
    }

    /// Whether a change that was planned earlier is still possible.
    #[must_use]
    pub fn allows(&self, change: &LayoutChange) -> bool {
        match change {
            LayoutChange::Page(to) => *to > self.inline_start(),
            LayoutChange::Upload(_) => true,
            LayoutChange::Link(link) => {
                link.end > self.start().ledgers
                    && self.layout.upload.as_ref().is_some_and(|upload| upload.id == link.object.attempt)
                    && (link.height > 0 || !self.run_from(link.end).is_empty())
            }
        }
    }

    /// Applies a change that [`Self::allows`].
    pub fn change_layout(&mut self, change: &LayoutChange) {
        match change {
            LayoutChange::Page(to) => {
                self.current.extend(self.inline_start() / PAGE_LEDGERS..to / PAGE_LEDGERS);
                self.layout.paged = *to;
            }
            LayoutChange::Upload(attempt) => self.layout.upload.clone_from(attempt),
            LayoutChange::Link(link) => self.link(link),
        }
    }

    fn link(&mut self, link: &Link) {
        let Layout { roots, archived, upload, .. } = &mut self.layout;
        roots.retain(|root| !link.numbers().contains(&(root.end - 1)));
        roots.insert(roots.partition_point(|root| root.end < link.end), link.clone());
        *archived = link.end.max(*archived);
        *upload = None;
    }
}
