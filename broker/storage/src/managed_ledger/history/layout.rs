//! Where each ledger of a topic is listed, and how to search for one.

use crate::managed_ledger::segment::{Segment, Start};
use geminga_common::ids::LedgerId;
use geminga_offload::state::{Attempt, ObjectRef};
use std::ops::Range;

/// Page n lists the ledgers with the numbers from n times this value. It is part of the stored format.
pub const PAGE_LEDGERS: u64 = 32;

/// The part of the topic record that describes the pages and the archive.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Layout {
    /// The ledgers with lower numbers are in the archive, or trimmed.
    pub archived: u64,
    /// The ledgers from this number on are in the topic record.
    pub paged: u64,
    /// The roots of the archive, oldest first.
    pub roots: Vec<Link>,
    /// The upload of a node that no link refers to yet.
    pub upload: Option<Attempt>,
    /// No ledger from this number on has been prepared for offloading.
    pub offload_end: u64,
    /// The bytes of the ledgers that have a verified copy in the object store.
    pub offloaded_bytes: u64,
}

/// A reference to a node of the archive.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Link {
    /// The start of the first ledger below the node.
    pub start: Start,
    /// The number after that of the last ledger below the node.
    pub end: u64,
    /// 0 for a leaf.
    pub height: u32,
    /// The node's object.
    pub object: ObjectRef,
}

impl Link {
    pub(super) fn numbers(&self) -> Range<u64> {
        self.start.before.ledgers..self.end
    }
}

/// The content of an archive node. It is never empty.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Node {
    /// Consecutive ledgers.
    Leaf(Vec<Segment>),
    /// Consecutive nodes of one height.
    Inner(Vec<Link>),
}

impl Node {
    /// The link to this node if it is stored as `object`.
    #[must_use]
    pub fn link(&self, object: ObjectRef) -> Link {
        let (start, end, height) = match self {
            Node::Leaf(ledgers) => (ledgers[0].start(), ledgers[0].number() + ledgers.len() as u64, 0),
            Node::Inner(links) => (links[0].start, links[links.len() - 1].end, links[0].height + 1),
        };
        Link { start, end, height, object }
    }
}

/// A move of ledgers within the list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LayoutChange {
    /// Moves the ledgers below this number from the topic record to pages.
    Page(u64),
    /// Records an upload before it starts, and abandons the previous one.
    Upload(Option<Attempt>),
    /// Replaces pages or roots with the uploaded node.
    Link(Link),
}

/// Selects the last ledger that starts at or before a value.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Wanted {
    /// By ledger id.
    Ledger(LedgerId),
    /// By ledger number. The following pages are read too.
    Number(u64),
    /// By time, in ms since 1970.
    Time(u64),
    /// By message index.
    Index(u64),
    /// By the number of earlier entries.
    Entry(u64),
    /// By the number of earlier bytes.
    Byte(u64),
}

impl Wanted {
    /// The value at the start of a ledger, and the wanted value.
    pub(super) fn values(self, start: &Start) -> (u64, u64) {
        match self {
            Wanted::Ledger(id) => (start.ledger.0, id.0),
            Wanted::Number(number) => (start.before.ledgers, number),
            Wanted::Time(ms) => (start.time_ms, ms),
            Wanted::Index(index) => (start.index.0, index),
            Wanted::Entry(entries) => (start.before.entries, entries),
            Wanted::Byte(bytes) => (start.before.bytes, bytes),
        }
    }

    pub(super) fn is_at_or_after(self, start: &Start) -> bool {
        let (at, wanted) = self.values(start);
        at <= wanted
    }
}

/// A search in the pages or in the archive. Its result includes at least one of `numbers`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lookup {
    pub(super) wanted: Wanted,
    pub(super) numbers: Range<u64>,
    /// The most likely of `numbers`.
    pub(super) guess: u64,
    /// `None` for a search in the pages.
    pub(super) root: Option<Link>,
}

impl Lookup {
    /// Whether the search reads the object store.
    #[must_use]
    pub fn is_archived(&self) -> bool {
        self.root.is_some()
    }

    /// The link that leads to the wanted ledger.
    pub(super) fn choose<'a>(&self, links: &'a [Link]) -> Option<&'a Link> {
        let overlaps =
            |link: &&Link| link.end > self.numbers.start && link.numbers().start < self.numbers.end;
        let mut links = links.iter().filter(overlaps);
        let first = links.next();
        links.take_while(|link| self.wanted.is_at_or_after(&link.start)).last().or(first)
    }
}
