//! The reader's access to the disk cache. Without a disk cache, lookups miss and writes do nothing.

use super::cache::Block;
use super::{ReaderInner, Target};
use crate::disk_cache::INDEX;
use crate::format::block;
use crate::format::footer::{Footer, Row};
use crate::state::PartId;
use crate::verify;
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;

/// Returns the range from the first missing block to the last.
pub(super) fn missing_range(blocks: &[Option<Block>]) -> Range<usize> {
    let first = blocks.iter().position(Option::is_none).unwrap_or(blocks.len());
    first..blocks.iter().rposition(Option::is_none).map_or(first, |last| last + 1)
}

impl ReaderInner {
    /// Reads blocks, numbered from `first`, from the disk cache and verifies them against their index rows.
    pub(super) async fn blocks_on_disk(
        &self,
        part: PartId,
        first: usize,
        rows: &[Row],
    ) -> Vec<Option<Block>> {
        let Some(disk) = &self.disk else { return vec![None; rows.len()] };
        let wanted = (first..).zip(rows).map(|(nth, row)| (nth as u32, row.length)).collect();
        let rows = rows.to_vec();
        disk.read(part, wanted, move |at, bytes| block::open_at(bytes, &rows[at]).ok().map(Arc::new)).await
    }

    /// Reads a ledger's block index from the disk cache and verifies it against the topic's metadata.
    pub(super) async fn index_on_disk(&self, target: &Target) -> Option<Footer> {
        let disk = self.disk.as_ref()?;
        let ledger = target.ledger;
        let shape = target.object.shape;
        let length = u32::try_from(shape.size - shape.footer_offset).ok()?;
        let open = move |_, tail: Bytes| verify::footer_of("", ledger, &shape, &tail).ok();
        disk.read(target.object.id(), vec![(INDEX, length)], open).await.pop().flatten()
    }

    /// Queues verified consecutive blocks, numbered from `first`, for writing to the disk cache.
    pub(super) fn offer_blocks_to_disk(&self, part: PartId, first: usize, blocks: Vec<Bytes>) {
        let Some(disk) = &self.disk else { return };
        let held = blocks.iter().map(Bytes::len).sum();
        disk.offer(part, (first as u32..).zip(blocks).collect(), held);
    }

    /// Queues a ledger's verified index and blocks for writing to the disk cache. `bytes` starts with the
    /// block of the first of `rows`.
    pub(super) fn offer_to_disk(
        &self,
        part: PartId,
        index: Option<Bytes>,
        first: usize,
        bytes: &Bytes,
        rows: &[Row],
    ) {
        let Some(disk) = &self.disk else { return };
        let held = bytes.len().max(index.as_ref().map_or(0, Bytes::len));
        let place = |row: &Row| {
            let at = (row.offset - rows[0].offset) as usize;
            bytes.slice(at..at + row.length as usize)
        };
        let blocks = (first..).zip(rows).map(|(nth, row)| (nth as u32, place(row)));
        disk.offer(part, blocks.chain(index.map(|tail| (INDEX, tail))).collect(), held);
    }
}
