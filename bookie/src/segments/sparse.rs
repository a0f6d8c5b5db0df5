//! Reads some of the entries in a range, as for one priority of a queue. The others are neither verified nor sent.

use super::{Segment, cut};
use crate::format::segment::{Footer, open_unverified};
use bytes::{Bytes, BytesMut};
use geminga_bookie_client::entry::Entry;
use geminga_bookie_client::rpc::Read;
use geminga_common::ids::EntryId;
use std::cell::Cell;
use std::sync::Arc;

/// Blocks are read in pieces that fit into a core's cache, all through one buffer.
const PIECE_BYTES: usize = 256 << 10;
/// Small entries share allocations of this size.
const COPIES_BYTES: usize = 32 << 10;

thread_local! {
    /// Kept between reads, because a new one would have to be zeroed.
    static BUFFER: Cell<BytesMut> = Cell::default();
}

/// A segment without known corrupt blocks that holds an entry.
pub(super) struct Holder<'a> {
    pub(super) segment: &'a Segment,
    pub(super) footer: Arc<Footer>,
    /// It holds all entries from that one to this one.
    pub(super) end: EntryId,
}

/// A read continues in further segments, because a ledger may alternate between a bulk file and a sorted segment. Corruption
/// ends it, and is not recorded.
pub(super) fn read<'a>(read: &Read, holder_of: impl Fn(EntryId) -> Option<Holder<'a>>) -> Option<Vec<Entry>> {
    let mut reading =
        Reading { read, wanted: read.first, found: Vec::new(), bytes: 0, copies: BytesMut::new() };
    while reading.wanted <= read.last && holder_of(reading.wanted).and_then(|it| reading.piece(&it)).is_some()
    {
    }
    Some(reading.found).filter(|found| !found.is_empty())
}

struct Reading<'a> {
    read: &'a Read,
    wanted: EntryId,
    found: Vec<Entry>,
    bytes: usize,
    copies: BytesMut,
}

impl Reading<'_> {
    /// Takes the wanted entries of one disk read. `None` ends the whole read.
    fn piece(&mut self, Holder { segment, footer, end }: &Holder<'_>) -> Option<()> {
        let ledger = self.read.ledger;
        let first = self.wanted;
        let last = self.read.last.min(*end);
        let blocks_up_to =
            |id: EntryId| footer.blocks.partition_point(|it| (it.ledger, it.first) <= (ledger, id.0));
        let unread = &footer.blocks[blocks_up_to(first).checked_sub(1)?..blocks_up_to(last)];
        let (count, len) = segment.adjacent(unread, PIECE_BYTES).ok()?;
        let mut buffer = BUFFER.take();
        buffer.resize(len.max(PIECE_BYTES), 0);
        segment.file(true).ok()?.read_exact_at(&mut buffer[..len], unread[0].offset).ok()?;
        let piece = buffer.freeze();
        let taken = cut(&piece, &unread[..count]).try_for_each(|block| self.block(&block, last));
        BUFFER.set(piece.try_into_mut().ok().filter(|it| it.len() <= PIECE_BYTES).unwrap_or_default());
        taken.filter(|()| self.wanted > first)
    }

    fn block(&mut self, block: &Bytes, last: EntryId) -> Option<()> {
        let read = self.read;
        let mut entries = open_unverified(block);
        while self.wanted <= last {
            entries.skip_to((read.ledger, self.wanted));
            let Some(Some((ledger, entry))) = entries.next() else { break };
            self.bytes += entry.payload.len();
            let has_room = self.bytes <= read.bytes_max || self.found.is_empty();
            if !has_room || (ledger, entry.id) != (read.ledger, self.wanted) || !entry.verify(ledger) {
                return None;
            }
            if self.copies.capacity() < entry.payload.len() {
                self.copies = BytesMut::with_capacity(entry.payload.len().max(COPIES_BYTES));
            }
            // A slice would keep the skipped entries in memory.
            self.copies.extend_from_slice(&entry.payload);
            self.found.push(Entry { payload: self.copies.split().freeze().into(), ..entry });
            self.wanted = read.skipped.next_wanted(read.first, self.wanted);
        }
        Some(())
    }
}
