//! Reads some of the entries in a range, as for one priority of a queue. The others are neither verified nor sent.

use super::{Segment, cut};
use crate::format::segment::{Block, open_unverified};
use bytes::BytesMut;
use geminga_bookie_client::entry::Entry;
use geminga_bookie_client::rpc::Read;
use geminga_common::ids::EntryId;
use std::cell::Cell;

/// Blocks are read in pieces that fit into a core's cache, all through one buffer.
const PIECE_BYTES: usize = 256 << 10;
/// Small entries share allocations of this size.
const COPIES_BYTES: usize = 32 << 10;

thread_local! {
    /// Kept between reads, because a new one would have to be zeroed.
    static BUFFER: Cell<BytesMut> = Cell::default();
}

/// The segment must hold all entries of the range, and have no known corrupt block. Corruption ends the read, and is not recorded.
pub(super) fn read(segment: &Segment, blocks: &[Block], read: &Read) -> Option<Vec<Entry>> {
    let mut found = Vec::new();
    collect(segment, blocks, read, &mut found);
    (!found.is_empty()).then_some(found)
}

fn collect(segment: &Segment, blocks: &[Block], read: &Read, found: &mut Vec<Entry>) -> Option<()> {
    let blocks_up_to =
        |id: EntryId| blocks.partition_point(|block| (block.ledger, block.first) <= (read.ledger, id.0));
    let end = blocks_up_to(read.last);
    let file = segment.file(true).ok()?;
    let mut copies = BytesMut::new();
    let mut wanted = read.first;
    let mut bytes = 0;
    while wanted <= read.last {
        let first_wanted = wanted;
        let unread = &blocks[blocks_up_to(wanted).checked_sub(1)?..end];
        let (count, len) = segment.adjacent(unread, PIECE_BYTES).ok()?;
        let mut buffer = BUFFER.take();
        buffer.resize(len.max(PIECE_BYTES), 0);
        file.read_exact_at(&mut buffer[..len], unread[0].offset).ok()?;
        let piece = buffer.freeze();
        for block in cut(&piece, &unread[..count]) {
            let mut entries = open_unverified(&block);
            entries.skip_to((read.ledger, wanted));
            while wanted <= read.last
                && let Some(Some((ledger, entry))) = entries.next()
            {
                bytes += entry.payload.len();
                let has_room = bytes <= read.bytes_max || found.is_empty();
                if !has_room || (ledger, entry.id) != (read.ledger, wanted) || !entry.verify(ledger) {
                    return None;
                }
                if copies.capacity() < entry.payload.len() {
                    copies = BytesMut::with_capacity(entry.payload.len().max(COPIES_BYTES));
                }
                // A slice would keep the skipped entries in memory.
                copies.extend_from_slice(&entry.payload);
                found.push(Entry { payload: copies.split().freeze().into(), ..entry });
                wanted = read.skipped.next_wanted(read.first, wanted);
                entries.skip_to((read.ledger, wanted));
            }
        }
        if wanted == first_wanted {
            return None;
        }
        BUFFER.set(piece.try_into_mut().ok().filter(|it| it.len() <= PIECE_BYTES).unwrap_or_default());
    }
    Some(())
}
