//! The reader's store requests: an index, an index together with blocks, or a run of blocks.

use super::cache::Block;
use super::hedged_read::{BlockAssembler, HedgedRead};
use super::in_flight::Permit;
use super::pending_fetch::PendingFetch;
use super::{Prefetch, ReaderInner, Target, disk};
use crate::format::footer::{Footer, Row};
use crate::format::{HEADER_LEN, block};
use crate::verify::{self, ObjectError};
use bytes::Bytes;
use geminga_common::ids::{EntryId, TopicId};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Bytes to fetch on each side of an entry's estimated offset: the default block size of 512 KiB, plus an
/// allowance for the last entry of a block, which may overshoot it.
const ESTIMATE_MARGIN: u64 = 704 << 10;

/// Estimates the byte range of an entry's block without the index, assuming entries of equal size.
fn estimated_range(target: &Target, entry: EntryId) -> Range<u64> {
    let begin = HEADER_LEN as u64;
    let end = target.object.shape.footer_offset;
    let share = entry.0 as f64 / target.entries.max(1) as f64;
    let at = (begin + ((end - begin) as f64 * share) as u64).min(end);
    at.saturating_sub(if entry.0 == 0 { 0 } else { ESTIMATE_MARGIN }).max(begin)
        ..end.min(at + ESTIMATE_MARGIN)
}

/// Returns the blocks that lie entirely within `range`.
fn inside(rows: &[Row], range: &Range<u64>) -> Range<usize> {
    let first = rows.partition_point(|row| row.offset < range.start);
    first..first.max(rows.partition_point(|row| row.range().end <= range.end))
}

impl ReaderInner {
    pub(super) async fn load_footer(&self, target: Target) -> Result<Footer, ObjectError> {
        let key = target.object.key(&self.cluster, target.topic, target.ledger);
        let shape = target.object.shape;
        let bytes = shape.size - shape.footer_offset;
        let base = target.object.base();
        let _permit = self.in_flight.acquire(target.topic, bytes).await;
        let begun = self.meters.now();
        let tail = self
            .stores
            .get(target.object.store)?
            .range(&key, base + shape.footer_offset..base + shape.size)
            .await;
        let read = tail.map_err(ObjectError::from).and_then(|tail| {
            verify::footer_of(&key, target.ledger, &shape, &tail).map(|footer| (footer, tail))
        });
        self.count(bytes as usize, read.is_ok());
        self.meters.read_back(target.topic, begun, true, read.is_ok().then_some(bytes));
        let (footer, tail) = read?;
        self.offer_to_disk(target.object.id(), Some(tail), 0, &Bytes::new(), &[]);
        Ok(footer)
    }

    /// Fetches the index and, in parallel, the estimated range of the reader's first entry. If the estimate
    /// is wrong or that request fails, the reader fetches the block afterwards. A ledger of at most
    /// `prefetch.whole` bytes is fetched with one request.
    pub(super) async fn load_with_blocks(
        &self,
        target: Target,
        prefetch: Prefetch,
    ) -> Result<Footer, ObjectError> {
        let key = target.object.key(&self.cluster, target.topic, target.ledger);
        if target.object.shape.size <= prefetch.whole {
            return self.load_small(target, &key, prefetch).await;
        }
        let range = estimated_range(&target, prefetch.first);
        let base = target.object.base();
        let blocks = async {
            let permit = self.acquire_for(target.topic, range.end - range.start, prefetch).await;
            let read = self.bytes(&target, &key, base + range.start..base + range.end).await;
            read.map(|bytes| (bytes, permit))
        };
        let (footer, blocks) = tokio::join!(biased; self.load_footer(target), blocks);
        let footer = footer?;
        let rows = inside(&footer.rows, &range);
        if let (Ok((bytes, _permit)), Some(first)) = (blocks, footer.rows[rows.clone()].first()) {
            let bytes = bytes.slice((first.offset - range.start) as usize..);
            self.cache_blocks(target, &key, &bytes, rows.start, &footer.rows[rows], None).await;
        }
        Ok(footer)
    }

    async fn acquire_for(&self, topic: TopicId, bytes: u64, prefetch: Prefetch) -> Permit {
        if prefetch.is_ahead {
            self.in_flight.acquire_ahead(topic, bytes).await
        } else {
            self.in_flight.acquire(topic, bytes).await
        }
    }

    /// Fetches a whole ledger, index and blocks, with one request.
    async fn load_small(&self, target: Target, key: &str, prefetch: Prefetch) -> Result<Footer, ObjectError> {
        let shape = target.object.shape;
        let base = target.object.base();
        let _permit = self.acquire_for(target.topic, shape.size, prefetch).await;
        let begun = self.meters.now();
        let read = self.stores.get(target.object.store)?.range(key, base..base + shape.size).await;
        let footer = read.map_err(ObjectError::from).and_then(|bytes| {
            let tail = &bytes[shape.footer_offset as usize..];
            verify::footer_of(key, target.ledger, &shape, tail).map(|footer| (footer, bytes))
        });
        self.count(shape.size as usize, footer.is_ok());
        self.meters.read_back(target.topic, begun, true, footer.is_ok().then_some(shape.size));
        let (footer, bytes) = footer?;
        let tail = bytes.slice(shape.footer_offset as usize..);
        self.cache_blocks(target, key, &bytes.slice(HEADER_LEN..), 0, &footer.rows, Some(tail)).await;
        Ok(footer)
    }

    /// Caches blocks that were fetched with the index, numbered from `first`. Stops silently at a corrupt
    /// block: the index is still valid, and a reader that needs the block will report the error.
    async fn cache_blocks(
        &self,
        target: Target,
        key: &str,
        bytes: &Bytes,
        first: usize,
        rows: &[Row],
        index: Option<Bytes>,
    ) {
        let mut assembler = BlockAssembler::new(rows);
        let mut rest = bytes.clone();
        let mut nth = first;
        while let Some((row, block)) = assembler.cut(&mut rest) {
            let Ok(block) = decode_block(key, block, row) else { return };
            self.cache.lock().add((target.object.id(), nth), block);
            nth += 1;
            tokio::task::yield_now().await;
        }
        self.offer_to_disk(target.object.id(), index, first, bytes, rows);
    }

    /// Loads consecutive blocks, numbered from `first`, and delivers each as soon as it is available. Sends
    /// at most one request, from the first to the last block that the disk cache lacks.
    pub(super) async fn load(
        &self,
        target: &Target,
        first: usize,
        rows: &[Row],
        pending_fetch: &mut PendingFetch,
    ) -> Result<(), ObjectError> {
        let mut blocks = self.blocks_on_disk(target.object.id(), first, rows).await;
        let missing_range = disk::missing_range(&blocks);
        let behind = blocks.split_off(missing_range.end);
        blocks
            .into_iter()
            .take(missing_range.start)
            .flatten()
            .for_each(|block| pending_fetch.deliver(Ok(block)));
        if !missing_range.is_empty() {
            let mut received = Vec::new();
            let fetched =
                self.fetch(target, &rows[missing_range.clone()], &mut received, pending_fetch).await;
            self.offer_blocks_to_disk(target.object.id(), first + missing_range.start, received);
            fetched?;
        }
        behind.into_iter().flatten().for_each(|block| pending_fetch.deliver(Ok(block)));
        Ok(())
    }

    /// Fetches blocks from the store. Adds their raw bytes to `received`, for the disk cache.
    async fn fetch(
        &self,
        target: &Target,
        rows: &[Row],
        received: &mut Vec<Bytes>,
        pending_fetch: &mut PendingFetch,
    ) -> Result<(), ObjectError> {
        let key = target.object.key(&self.cluster, target.topic, target.ledger);
        let span = verify::span(rows);
        let base = target.object.base();
        let blobs = self.stores.get(target.object.store)?;
        let mut hedged_read =
            HedgedRead::new(self, blobs, target.topic, &key, base + span.start..base + span.end);
        let mut assembler = BlockAssembler::new(rows);
        while let Some(mut piece) = hedged_read.next().await? {
            while let Some((row, block)) = assembler.cut(&mut piece) {
                let entries = decode_block(&key, block.clone(), row)?;
                pending_fetch.deliver(Ok(entries));
                if self.disk.is_some() {
                    received.push(block);
                }
                // Yield after each block, so that a large response does not starve other readers on this
                // thread.
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    async fn bytes(&self, target: &Target, key: &str, span: Range<u64>) -> Result<Bytes, ObjectError> {
        let begun = self.meters.now();
        let read = self.stores.get(target.object.store)?.range(key, span).await;
        self.count(read.as_ref().map_or(0, Bytes::len), read.is_ok());
        let bytes = read.as_ref().ok().map(|bytes| bytes.len() as u64);
        self.meters.read_back(target.topic, begun, false, bytes);
        Ok(read?)
    }

    fn count(&self, bytes: usize, good: bool) {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.failed.fetch_add(u64::from(!good), Ordering::Relaxed);
    }
}

/// Verifies and decodes a block.
fn decode_block(key: &str, block: Bytes, row: &Row) -> Result<Block, ObjectError> {
    let entries = block::open_at(block, row);
    entries.map(Arc::new).map_err(|error| ObjectError::Format { key: key.to_owned(), error })
}
