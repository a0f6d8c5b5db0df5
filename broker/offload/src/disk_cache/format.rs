//! The file format of the disk cache: a header page, then extents. An extent is a page-aligned group of
//! blocks of one ledger that were fetched together. Blocks are stored unchanged, so the object's checksums
//! cover them; the extent header only locates them. The byte table is in `docs/internals/object-format.md`.
//!
//! Files are append-only and never synced. After a crash, a torn extent fails its header or block checksums
//! and the data is fetched from the store again.

use crate::format::{u32_at, u64_at};
use crate::key::AttemptId;
use crate::state::PartId;
use bytes::Bytes;
use geminga_common::checksum::{Crc32c, crc32c};
use geminga_common::disk::{ALIGN, AlignedBuf};

/// The format version that this build writes.
const VERSION: u16 = 1;
/// Size of a cache file's header in bytes. Each group of blocks (extent) starts at a multiple of this size.
pub(super) const PAGE: usize = ALIGN;
/// Maximum block bytes in an extent (a group of blocks written together), unless a single block is larger.
const EXTENT_BYTES: usize = 4 << 20;
/// The block number under which a ledger's footer and trailer are cached.
pub(crate) const INDEX: u32 = u32::MAX;

const FILE_MAGIC: [u8; 8] = *b"GMBLOCKS";
const EXTENT_MAGIC: [u8; 4] = *b"GMEX";
const FIXED_LEN: usize = 32;
const ROW_LEN: usize = 8;
/// Maximum blocks that are written together as one group (extent), so that the group's header fits in one
/// page.
const ROWS_MAX: usize = (PAGE - FIXED_LEN) / ROW_LEN;

/// The decoded header of an extent: a group of one ledger's blocks in a cache file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Extent {
    /// Identifies the offloaded ledger that the blocks belong to.
    pub(super) part: PartId,
    /// For each block: its number, its offset in the extent and its length.
    pub(super) blocks: Vec<(u32, u32, u32)>,
    /// Bytes of the extent, a multiple of [`PAGE`].
    pub(super) bytes: u32,
}

/// Returns the header page that starts every cache file.
pub(super) fn head() -> AlignedBuf {
    let mut page = AlignedBuf::zeroed(PAGE);
    let out = page.as_mut_slice();
    out[..8].copy_from_slice(&FILE_MAGIC);
    out[8..10].copy_from_slice(&VERSION.to_le_bytes());
    let crc = crc32c(&out[..12]);
    out[12..16].copy_from_slice(&crc.to_le_bytes());
    page
}

/// Returns whether `page` starts with a valid file header of this version.
pub(super) fn is_known(page: &[u8]) -> bool {
    page.get(..16) == head().as_slice().get(..16)
}

/// Returns how many of the leading blocks fit in one extent, a group of blocks that is written together.
pub(super) fn blocks_in_next_extent(blocks: &[(u32, Bytes)]) -> usize {
    let mut bytes = 0;
    let fits = |(nth, (_, block)): &(usize, &(u32, Bytes))| {
        bytes += block.len();
        *nth == 0 || (*nth < ROWS_MAX && bytes <= EXTENT_BYTES)
    };
    blocks.iter().enumerate().take_while(fits).count()
}

/// Encodes `blocks` as one extent: a header and the blocks, padded to whole pages. Use
/// [`blocks_in_next_extent`] to choose how many.
pub(super) fn seal(part: PartId, blocks: &[(u32, Bytes)]) -> (AlignedBuf, Extent) {
    let begin = FIXED_LEN + ROW_LEN * blocks.len();
    let bytes = begin + blocks.iter().map(|(_, block)| block.len()).sum::<usize>();
    let mut buffer = AlignedBuf::zeroed(bytes);
    let whole = buffer.len() as u32;
    let out = buffer.as_mut_slice();
    out[..4].copy_from_slice(&EXTENT_MAGIC);
    out[4..8].copy_from_slice(&(blocks.len() as u32).to_le_bytes());
    out[8..16].copy_from_slice(&part.0.0.to_le_bytes());
    out[16..24].copy_from_slice(&part.1.to_le_bytes());
    out[24..28].copy_from_slice(&whole.to_le_bytes());
    let mut row = FIXED_LEN;
    let mut at = begin;
    let mut header = Vec::with_capacity(blocks.len());
    for (nth, block) in blocks {
        out[row..row + 4].copy_from_slice(&nth.to_le_bytes());
        out[row + 4..row + 8].copy_from_slice(&(block.len() as u32).to_le_bytes());
        out[at..at + block.len()].copy_from_slice(block);
        header.push((*nth, at as u32, block.len() as u32));
        row += ROW_LEN;
        at += block.len();
    }
    let crc = checksum(&out[..begin]);
    out[28..32].copy_from_slice(&crc.to_le_bytes());
    (buffer, Extent { part, blocks: header, bytes: whole })
}

/// Decodes the header of a group of cached blocks (an extent) from `page`. Returns `None` if there is no
/// header or it is corrupt.
pub(super) fn open(page: &[u8]) -> Option<Extent> {
    if page.len() < FIXED_LEN || page[..4] != EXTENT_MAGIC {
        return None;
    }
    let count = u32_at(page, 4) as usize;
    let whole = u32_at(page, 24);
    let begin = FIXED_LEN + ROW_LEN * count;
    // Bounds-check the count before using it to compute the checksum.
    let header = count <= ROWS_MAX && begin <= page.len() && u32_at(page, 28) == checksum(&page[..begin]);
    if !header || count == 0 || !whole.is_multiple_of(PAGE as u32) {
        return None;
    }
    let mut at = begin as u32;
    let mut blocks = Vec::with_capacity(count);
    for row in page[FIXED_LEN..begin].chunks_exact(ROW_LEN) {
        let nth = u32_at(row, 0);
        let length = u32_at(row, 4);
        blocks.push((nth, at, length));
        at = at.checked_add(length).filter(|end| *end <= whole)?;
    }
    Some(Extent { part: PartId(AttemptId(u64_at(page, 8)), u64_at(page, 16)), blocks, bytes: whole })
}

/// Checksum of an extent header, excluding the checksum field.
fn checksum(head: &[u8]) -> u32 {
    Crc32c::new().update(&head[..28]).update(&head[FIXED_LEN..]).value()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const PART: PartId = PartId(AttemptId(0x0102_0304_0506_0708), 0x11_2233);

    #[test]
    fn encoding_matches_the_documented_layout() {
        let page = head();
        let page = page.as_slice();
        assert_eq!((&page[..8], &page[8..12], page.len()), (&b"GMBLOCKS"[..], &[1, 0, 0, 0][..], 4096));
        assert_eq!(page[12..16], crc32c(&page[..12]).to_le_bytes());
        let blocks = [(7, Bytes::from_static(b"seven")), (INDEX, Bytes::from_static(b"index"))];
        let (buffer, extent) = seal(PART, &blocks);
        let header = buffer.as_slice();
        assert_eq!(header[..8], *b"GMEX\x02\0\0\0");
        assert_eq!(header[8..24], *b"\x08\x07\x06\x05\x04\x03\x02\x01\x33\x22\x11\0\0\0\0\0");
        assert_eq!(header[24..28], 4096_u32.to_le_bytes());
        assert_eq!(header[28..32], [6, 27, 10, 144]);
        assert_eq!(header[32..48], *b"\x07\0\0\0\x05\0\0\0\xff\xff\xff\xff\x05\0\0\0");
        assert_eq!(header[48..58], *b"sevenindex");
        assert_eq!((header.len(), header[58..].iter().all(|byte| *byte == 0)), (4096, true));
        assert_eq!(open(header), Some(extent));
    }

    #[test]
    fn files_of_other_versions_are_not_read() {
        let mut newer = head();
        newer.as_mut_slice()[8] = 2;
        let crc = crc32c(&newer.as_slice()[..12]);
        newer.as_mut_slice()[12..16].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(
            (is_known(head().as_slice()), is_known(newer.as_slice()), is_known(b"")),
            (true, false, false)
        );
    }

    proptest! {
        #[test]
        fn extents_round_trip(lengths in prop::collection::vec(0_usize..9000, 1..1200)) {
            let blocks: Vec<_> = (0..).zip(lengths).map(|(nth, length)| (nth, Bytes::from(vec![nth as u8; length]))).collect();
            let mut left = &blocks[..];
            while !left.is_empty() {
                let (now, later) = left.split_at(blocks_in_next_extent(left));
                let (buffer, extent) = seal(PART, now);
                let bytes = buffer.as_slice();
                prop_assert_eq!(open(&bytes[..PAGE]), Some(extent.clone()));
                prop_assert_eq!(extent.bytes as usize, bytes.len());
                for ((nth, at, length), (block, content)) in extent.blocks.iter().zip(now) {
                    prop_assert_eq!((nth, &bytes[*at as usize..][..*length as usize]), (block, &content[..]));
                }
                left = later;
            }
        }

        #[test]
        fn a_corrupt_extent_header_is_rejected(byte in 0_usize..48, bit in 0_u8..8) {
            let blocks = [(7, Bytes::from_static(b"seven")), (8, Bytes::from_static(b"eight"))];
            let (mut buffer, _) = seal(PART, &blocks);
            buffer.as_mut_slice()[byte] ^= 1 << bit;
            prop_assert_eq!(open(&buffer.as_slice()[..PAGE]), None);
        }
    }
}
