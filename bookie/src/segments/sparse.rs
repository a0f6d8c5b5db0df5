//! Reads some of the entries in a range, as for one priority of a queue. The others are neither verified nor sent.

use super::{BlockCache, Segment};
use crate::format::segment::{Block, open_unverified};
use bytes::Bytes;
use geminga_bookie_client::entry::Entry;
use geminga_bookie_client::rpc::Read;
use geminga_common::ids::EntryId;

/// Blocks are fetched in pieces that fit into a core's cache.
const PIECE_BYTES: usize = 256 << 10;

/// The segment must hold all entries of the range, and have no known corrupt block. Corruption ends the read, and is not recorded.
pub(super) fn read(
    segment: &Segment,
    blocks: &[Block],
    read: &Read,
    cache: &BlockCache,
) -> Option<Vec<Entry>> {
    let mut found = Vec::new();
    collect(segment, blocks, read, cache, &mut found);
    (!found.is_empty()).then_some(found)
}

fn collect(
    segment: &Segment,
    blocks: &[Block],
    read: &Read,
    cache: &BlockCache,
    found: &mut Vec<Entry>,
) -> Option<()> {
    let blocks_up_to =
        |id: EntryId| blocks.partition_point(|block| (block.ledger, block.first) <= (read.ledger, id.0));
    let end = blocks_up_to(read.last);
    let mut wanted = read.first;
    let mut bytes = 0;
    while wanted <= read.last {
        let first_wanted = wanted;
        let start = blocks_up_to(wanted).checked_sub(1)?;
        for block in segment.fetch(&blocks[start..end], PIECE_BYTES, true, cache).ok()? {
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
                // A slice would keep the skipped entries in memory.
                found.push(Entry { payload: Bytes::copy_from_slice(&entry.payload).into(), ..entry });
                wanted = read.skipped.next_wanted(read.first, wanted);
                entries.skip_to((read.ledger, wanted));
            }
        }
        if wanted == first_wanted {
            return None;
        }
    }
    Some(())
}
