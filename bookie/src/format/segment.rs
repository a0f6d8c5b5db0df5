//! The segment file format: blocks of entries in (ledger, entry id) order, then a footer that ends in a
//! trailer.
//!
//! Block: magic `GMBK` (4 bytes), CRC32C u32, length of the entries u32, entry count u32, entries. The CRC
//! covers the segment id (u64), the block's offset (u64) and everything after the CRC, so it detects
//! misdirected writes.
//!
//! Entry: ledger u64, entry id u64, CRC u32, entry header (32 bytes), length u32, payload.
//!
//! Footer: runs {ledger u64, first id u64, count u64}, then blocks {offset u64, length u64, first ledger u64,
//! first id u64}.
//!
//! Trailer (the last 32 bytes): magic `GMSEGF01` (8 bytes), segment id u64, run count u32, block count u32,
//! CRC32C u32 of the footer and the preceding 24 trailer bytes, version u32.
//!
//! That is version 1. A segment of version 2 was a bulk file, and has the journal's format before its footer. Each of
//! its blocks consists of adjacent add records with consecutive entries of one ledger. These blocks have no header,
//! can be in any order with gaps between them, and are verified by the checksums and ids of their entries.

use super::Fields;
use super::journal::{ADD, decode_entry};
use bytes::Bytes;
use geminga_bookie_client::entry::{Entry, HEADER_LEN};
use geminga_common::checksum::Crc32c;
use geminga_common::disk::IoBuffer;
use geminga_common::ids::{EntryId, LedgerId};
use std::ops::Deref;

const BLOCK_MAGIC: &[u8; 4] = b"GMBK";
const TRAILER_MAGIC: &[u8; 8] = b"GMSEGF01";
pub(crate) const BLOCK_HEADER: usize = 16;
pub(crate) const TRAILER: usize = 32;
const ENTRY_HEAD: usize = 16 + 4 + HEADER_LEN + 4;

/// A range of consecutive entry ids of one ledger that a segment holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Run {
    pub(crate) ledger: LedgerId,
    pub(crate) first: u64,
    pub(crate) count: u64,
}

impl Run {
    /// The last entry id of the run.
    pub(crate) fn last(&self) -> EntryId {
        EntryId(self.first + self.count - 1)
    }
}

/// A segment footer's index record for one block: where the block is in the file, and its first entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Block {
    pub(crate) offset: u64,
    pub(crate) len: u64,
    pub(crate) ledger: LedgerId,
    pub(crate) first: u64,
}

/// How a segment's blocks are arranged. The number is the version in its trailer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Layout {
    /// Each block starts where the previous one ends.
    #[default]
    Sorted = 1,
    /// The blocks are records of a bulk file.
    Bulk = 2,
}

impl Layout {
    /// The bytes before a block's first entry, and those before each entry.
    pub(crate) fn prefixes(self) -> (usize, usize) {
        match self {
            Self::Sorted => (BLOCK_HEADER, 0),
            Self::Bulk => (0, 1),
        }
    }
}

/// The index at the end of a segment file: its entry id ranges (runs) and its blocks. Both lists ascend by
/// (ledger, entry id).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Footer {
    pub(crate) layout: Layout,
    pub(crate) runs: Vec<Run>,
    pub(crate) blocks: Vec<Block>,
}

/// A buffer that blocks can be appended to.
pub(crate) trait Output: Deref<Target = [u8]> {
    fn append_bytes(&mut self, bytes: &[u8]);
}

impl Output for IoBuffer {
    #[inline]
    fn append_bytes(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

impl Output for Vec<u8> {
    fn append_bytes(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

/// A block that is being written to the end of a buffer.
pub(crate) struct OpenBlock {
    start: usize,
    count: u32,
    /// Checksum of the entry bytes before offset `summed`.
    sum: Crc32c,
    summed: usize,
}

impl OpenBlock {
    /// Starts a block in `out`.
    pub(crate) fn begin(out: &mut impl Output) -> Self {
        let start = out.len();
        out.append_bytes(BLOCK_MAGIC);
        out.append_bytes(&[0; BLOCK_HEADER - 4]);
        Self { start, count: 0, sum: Crc32c::new(), summed: out.len() }
    }

    /// Size of the block so far, in bytes.
    pub(crate) fn len(&self, out: &[u8]) -> usize {
        out.len() - self.start
    }

    /// Appends an entry to the block. The entry's checksum must already be verified.
    pub(crate) fn push(&mut self, out: &mut impl Output, ledger: LedgerId, entry: &Entry) {
        push_entry(out, ledger, entry);
        super::sum_up_to(out, out.len(), ledger, entry, &mut self.sum, &mut self.summed);
        self.count += 1;
    }

    /// Completes the block, which will be written at `offset` in the file.
    pub(crate) fn finish(self, out: &mut [u8], segment: u64, offset: u64) {
        let count = self.count;
        self.seal(out, count, segment, offset);
    }

    /// Like [`Self::finish`], but with an explicit entry count, for bytes that were not added by
    /// [`Self::push`].
    pub(crate) fn seal(self, out: &mut [u8], count: u32, segment: u64, offset: u64) {
        let sum = self.sum.update(&out[self.summed..]).value();
        let block = &mut out[self.start..];
        let len = (block.len() - BLOCK_HEADER) as u32;
        block[8..12].copy_from_slice(&len.to_le_bytes());
        block[12..16].copy_from_slice(&count.to_le_bytes());
        let head = block_head(segment, offset).update(&block[8..BLOCK_HEADER]);
        block[4..8].copy_from_slice(&head.append(sum, len).value().to_le_bytes());
    }
}

pub(crate) fn push_entry(out: &mut impl Output, ledger: LedgerId, entry: &Entry) {
    let mut head = [0; ENTRY_HEAD];
    let mut fill = super::Fill { buf: &mut head, at: 0 };
    fill.u64(ledger.0);
    fill.u64(entry.id.0);
    fill.u32(entry.crc);
    fill.put(&entry.header.encode());
    fill.u32(entry.payload.len() as u32);
    out.append_bytes(&head);
    out.append_bytes(&entry.payload);
}

fn block_head(segment: u64, offset: u64) -> Crc32c {
    Crc32c::new().update(&segment.to_le_bytes()).update(&offset.to_le_bytes())
}

fn block_crc(segment: u64, offset: u64, rest: &[u8]) -> u32 {
    block_head(segment, offset).update(rest).value()
}

/// Iterates over the entries of a verified block.
#[derive(Clone, Debug)]
pub(crate) struct Entries {
    bytes: Bytes,
    left: u32,
    layout: Layout,
}

/// Verifies a block and returns its entries, or `None` if it is corrupt.
pub(crate) fn open_block(block: &Bytes, segment: u64, offset: u64) -> Option<Entries> {
    let mut f = Fields(block);
    let magic = f.take(4)?;
    let crc = f.u32()?;
    let len = f.u32()? as usize;
    let count = f.u32()?;
    let valid = magic == BLOCK_MAGIC && f.0.len() == len && crc == block_crc(segment, offset, &block[8..]);
    valid.then(|| Entries { bytes: block.slice(BLOCK_HEADER..), left: count, layout: Layout::Sorted })
}

/// Like [`open_block`], for the block of a footer in either layout. The first byte tells them apart.
pub(crate) fn open_listed(bytes: &Bytes, segment: u64, block: &Block) -> Option<Entries> {
    if bytes.first() != Some(&ADD) {
        return open_block(bytes, segment, block.offset);
    }
    let mut f = Fields(bytes);
    let mut count = 0;
    while !f.0.is_empty() {
        let kind = f.u8()?;
        let ledger = LedgerId(f.u64()?);
        let entry = decode_entry(&mut f, bytes)?;
        let is_in_place = ledger == block.ledger && entry.id.0.checked_sub(block.first) == Some(count.into());
        if kind != ADD || !is_in_place || !entry.verify(ledger) {
            return None;
        }
        count += 1;
    }
    Some(Entries { bytes: bytes.clone(), left: count, layout: Layout::Bulk })
}

/// Opens a block of either layout without verifying it, so the caller must verify each entry that it uses. The entries
/// end with one that does not parse.
pub(crate) fn open_unverified(bytes: &Bytes) -> Entries {
    let layout = if bytes.first() == Some(&ADD) { Layout::Bulk } else { Layout::Sorted };
    Entries { bytes: bytes.slice(layout.prefixes().0.min(bytes.len())..), left: u32::MAX, layout }
}

impl Entries {
    /// Skips the entries before `first` without decoding them. A block can hold those of a thousand ledgers.
    pub(crate) fn skip_to(&mut self, first: (LedgerId, EntryId)) {
        let after_earlier = |rest| {
            let mut f = Fields(rest);
            f.take(self.layout.prefixes().1)?;
            let position = (LedgerId(f.u64()?), EntryId(f.u64()?));
            f.take(4 + HEADER_LEN)?;
            let len = f.u32()?;
            f.take(len as usize).filter(|_| position < first).map(|_| f.0)
        };
        let mut rest = &self.bytes[..];
        while self.left > 0
            && let Some(after) = after_earlier(rest)
        {
            rest = after;
            self.left -= 1;
        }
        self.bytes = self.bytes.slice(self.bytes.len() - rest.len()..);
    }
}

impl Iterator for Entries {
    /// The next entry of the block with its ledger, or `None` if that entry does not parse.
    type Item = Option<(LedgerId, Entry)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        let mut f = Fields(self.bytes.get(self.layout.prefixes().1..).unwrap_or_default());
        let item = (|| Some((LedgerId(f.u64()?), decode_entry(&mut f, &self.bytes)?)))();
        let used = self.bytes.len() - f.0.len();
        match item {
            Some(_) => drop(self.bytes.split_to(used)),
            None => self.left = 0,
        }
        Some(item)
    }
}

/// Returns the entry at offset `at` of a block (if it parses) and its end offset, or `None` if it would
/// extend past the block. No checksum is verified.
pub(crate) fn entry_at(block: &Bytes, at: usize) -> Option<(Option<(LedgerId, Entry)>, usize)> {
    let rest = block.get(at..)?;
    let mut len = Fields(rest.get(ENTRY_HEAD - 4..)?);
    let end = at.checked_add(ENTRY_HEAD)?.checked_add(len.u32()? as usize)?;
    let mut f = Fields(block.get(at..end)?);
    Some(((|| Some((LedgerId(f.u64()?), decode_entry(&mut f, block)?)))(), end))
}

/// Returns the total block length from a block header, or `None` if the magic is wrong. The checksum is not
/// verified.
pub(crate) fn block_len(head: &[u8]) -> Option<u64> {
    let mut f = Fields(head);
    let magic = f.take(4)?;
    let _crc = f.u32()?;
    let len = f.u32()?;
    (magic == BLOCK_MAGIC).then_some(u64::from(len) + BLOCK_HEADER as u64)
}

/// Reads the length of a segment's footer from the trailer (the file's last bytes). The length includes the
/// trailer. Returns `None` if the magic is wrong.
pub(crate) fn footer_len(trailer: &[u8; TRAILER]) -> Option<u64> {
    let mut t = Fields(trailer);
    let magic = t.take(8)?;
    t.u64()?;
    let runs = u64::from(t.u32()?);
    let blocks = u64::from(t.u32()?);
    (magic == TRAILER_MAGIC).then_some(runs * 24 + blocks * 32 + TRAILER as u64)
}

impl Footer {
    /// Finds the run (range of consecutive entry ids) that contains `id`.
    pub(crate) fn run_of(&self, ledger: LedgerId, id: EntryId) -> Option<Run> {
        let at = self.runs.partition_point(|run| (run.ledger, run.first) <= (ledger, id.0));
        let run = at.checked_sub(1).map(|at| self.runs[at]);
        run.filter(|run| run.ledger == ledger && id.0 - run.first < run.count)
    }

    pub(crate) fn encode(&self, segment: u64) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.runs.len() * 24 + self.blocks.len() * 32 + TRAILER);
        for run in &self.runs {
            for word in [run.ledger.0, run.first, run.count] {
                out.extend_from_slice(&word.to_le_bytes());
            }
        }
        for block in &self.blocks {
            for word in [block.offset, block.len, block.ledger.0, block.first] {
                out.extend_from_slice(&word.to_le_bytes());
            }
        }
        out.extend_from_slice(TRAILER_MAGIC);
        out.extend_from_slice(&segment.to_le_bytes());
        out.extend_from_slice(&(self.runs.len() as u32).to_le_bytes());
        out.extend_from_slice(&(self.blocks.len() as u32).to_le_bytes());
        let crc = Crc32c::new().update(&out).value();
        out.extend_from_slice(&crc.to_le_bytes());
        out.extend_from_slice(&(self.layout as u32).to_le_bytes());
        out
    }

    pub(crate) fn decode(bytes: &[u8], segment: u64) -> Option<Self> {
        let tables = bytes.len().checked_sub(TRAILER)?;
        let mut t = Fields(&bytes[tables..]);
        let magic = t.take(8)?;
        let id = t.u64()?;
        let runs = t.u32()? as usize;
        let blocks = t.u32()? as usize;
        let crc = t.u32()?;
        let version = t.u32()?;
        let sum = Crc32c::new().update(&bytes[..bytes.len() - 8]).value();
        let len = runs.checked_mul(24)?.checked_add(blocks.checked_mul(32)?)?;
        if magic != TRAILER_MAGIC || id != segment || sum != crc || len != tables {
            return None;
        }
        let layout = [Layout::Sorted, Layout::Bulk].into_iter().find(|it| *it as u32 == version)?;
        let mut f = Fields(&bytes[..tables]);
        let runs = (0..runs)
            .map(|_| Some(Run { ledger: LedgerId(f.u64()?), first: f.u64()?, count: f.u64()? }))
            .collect::<Option<Vec<_>>>()?;
        let blocks = (0..blocks)
            .map(|_| {
                Some(Block { offset: f.u64()?, len: f.u64()?, ledger: LedgerId(f.u64()?), first: f.u64()? })
            })
            .collect::<Option<Vec<_>>>()?;
        Some(Self { layout, runs, blocks }).filter(Self::is_ordered)
    }

    /// Whether the footer's entry id ranges ascend without overlap and its blocks fit their layout.
    /// Lookups and reads rely on this, and a matching checksum does not prove it.
    fn is_ordered(&self) -> bool {
        let valid = |run: &Run| run.count > 0 && run.first.checked_add(run.count).is_some();
        let rises =
            |a: &Run, b: &Run| a.ledger < b.ledger || a.ledger == b.ledger && a.first + a.count <= b.first;
        let follows = |a: &Block, b: &Block| {
            (self.layout == Layout::Bulk || a.offset.checked_add(a.len) == Some(b.offset))
                && (a.ledger, a.first) < (b.ledger, b.first)
        };
        let are_disjoint = || {
            let mut places: Vec<_> = self.blocks.iter().map(|block| (block.offset, block.len)).collect();
            places.sort_unstable();
            let after =
                |end: u64, (offset, len): &(u64, u64)| offset.checked_add(*len).filter(|_| end <= *offset);
            places.iter().try_fold(0, after).is_some()
        };
        self.runs.iter().all(valid)
            && self.runs.windows(2).all(|pair| rises(&pair[0], &pair[1]))
            && self.blocks.windows(2).all(|pair| follows(&pair[0], &pair[1]))
            && (self.layout == Layout::Sorted || are_disjoint())
    }
}
