//! Reads the entries of a stream from its chunks and from the offloaded objects that those refer to. It verifies every
//! checksum, and that no entry is missing.

use super::repository::{Repository, chunk_name, open_store};
use super::retry::persist;
use crate::error::coded;
use anyhow::Result;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use geminga_broker_backup::file::Body;
use geminga_broker_backup::frames::{self, Entry, Frame};
use geminga_broker_backup::image::{Chunk, ObjectStore, Offloaded, Stream};
use geminga_common::error::{Code, Coded as _};
use geminga_common::ids::{EntryId, LedgerId, Position};
use geminga_offload::blob::BlobStore;
use geminga_offload::format::block;
use geminga_offload::state::OffloadState;
use geminga_offload::verify::{self, ObjectError};
use std::cell::OnceCell;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

/// The most chunks or ranges of one stream that are read at a time.
const READ_AHEAD: usize = 2;
/// The blocks of an offloaded ledger that start in the same range of this size are read together.
const RANGE_BYTES: u64 = 8 << 20;

/// Consecutive entries.
pub(super) struct Batch {
    pub(super) entries: Vec<Entry>,
    /// The body of their chunk, if it holds nothing else.
    pub(super) body: Option<Body>,
}

/// Takes the next entries. `Break` ends the stream early.
pub(super) trait Sink: AsyncFnMut(Batch) -> Result<ControlFlow<()>> {}

impl<F: AsyncFnMut(Batch) -> Result<ControlFlow<()>>> Sink for F {}

pub(super) struct Entries<'a> {
    pub(super) repository: &'a Repository,
    /// The store of the offloaded ledgers. Without one, they are left out.
    address: Option<ObjectStore>,
    /// Opened on first use, because it needs credentials.
    offloaded: OnceCell<Arc<dyn BlobStore>>,
    /// Whether only the footers of offloaded ledgers are read, and their entries left out.
    skips_offloaded: bool,
}

impl<'a> Entries<'a> {
    pub(super) fn new(repository: &'a Repository, address: Option<ObjectStore>) -> Self {
        Self { repository, address, offloaded: OnceCell::new(), skips_offloaded: false }
    }

    /// Leaves out the entries of offloaded ledgers, but checks that their objects exist.
    pub(super) fn without_offloaded(self) -> Self {
        Self { skips_offloaded: true, ..self }
    }

    /// Whether the stream has an entry at this position.
    pub(super) async fn has(&self, directory: &str, stream: &Stream, position: Position) -> Result<bool> {
        let mut first = None;
        let sink = async |batch: Batch| {
            first = batch.entries.first().map(|entry| entry.position);
            Ok(if first.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        };
        self.read(directory, stream, Some(position), sink).await?;
        Ok(first == Some(position))
    }

    /// Passes on the entries of a stream, from `resumed` on or from its start.
    pub(super) async fn read(
        &self,
        directory: &str,
        stream: &Stream,
        resumed: Option<Position>,
        mut sink: impl Sink,
    ) -> Result<()> {
        let range = resumed.unwrap_or(stream.start.get())..stream.end.get();
        if range.is_empty() {
            return Ok(());
        }
        let first = match resumed {
            Some(start) => {
                self.repository.chunk_after(directory, stream.first_chunk..stream.end_chunk, start).await?
            }
            None => stream.first_chunk,
        };
        let read = async |number| {
            let name = chunk_name(directory, number);
            self.repository.read::<Chunk>(&name).await.map(|(head, body)| (name, head, body))
        };
        let mut chunks = stream::iter(first..stream.end_chunk).map(read).buffered(READ_AHEAD);
        let mut covered = range.start;
        while covered < range.end {
            let missing = || self.repository.damaged(&chunk_name(directory, stream.end_chunk), "missing");
            let (name, head, body) = chunks.try_next().await?.ok_or_else(missing)?;
            if head.start.get() > covered {
                return Err(self
                    .repository
                    .damaged(&name, format_args!("the entries from {covered} on are missing")));
            }
            covered = head.end.get();
            if self.read_chunk(&name, body, &range, &mut sink).await?.is_break() {
                break;
            }
        }
        Ok(())
    }

    async fn read_chunk(
        &self,
        name: &str,
        body: Body,
        range: &Range<Position>,
        sink: &mut impl Sink,
    ) -> Result<ControlFlow<()>> {
        let frames =
            frames::decode(body.bytes().clone()).map_err(|error| self.repository.unreadable(name, error))?;
        let count = frames.len();
        let mut entries = Vec::new();
        for frame in frames {
            match frame {
                Frame::Entry(entry) => entries.extend(range.contains(&entry.position).then_some(entry)),
                Frame::Offloaded(it)
                    if it.ledger < range.start.ledger.0
                        || Position::new(LedgerId(it.ledger), EntryId(0)) >= range.end => {}
                Frame::Offloaded(it) => {
                    if sink(Batch { entries: std::mem::take(&mut entries), body: None }).await?.is_break()
                        || self.read_object(&it, range, sink).await?.is_break()
                    {
                        return Ok(ControlFlow::Break(()));
                    }
                }
            }
        }
        sink(Batch { body: (entries.len() == count).then_some(body), entries }).await
    }

    async fn read_object(
        &self,
        it: &Offloaded,
        wanted: &Range<Position>,
        sink: &mut impl Sink,
    ) -> Result<ControlFlow<()>> {
        let Some(address) = &self.address else { return Ok(ControlFlow::Continue(())) };
        if self.offloaded.get().is_none() {
            _ = self.offloaded.set(open_store(address.clone())?);
        }
        let key = &it.key;
        let ledger = LedgerId(it.ledger);
        let state = OffloadState::decode(&it.state).unwrap_or_default();
        let found = self.offloaded.get().zip(state.object());
        let (blobs, object) = found.ok_or_else(|| self.repository.damaged(key, "invalid reference"))?;
        let failed = |error: ObjectError| {
            let is_damage = matches!(error.code(), Code::OBJECT_MISSING | Code::OBJECT_DAMAGED);
            let text = format_args!("cannot read {}/{key}, to which the backup refers: {error}", address.url);
            coded(if is_damage { Code::BACKUP_DAMAGED } else { error.code() }, text)
        };
        let footer =
            persist(|| async { verify::footer(&**blobs, key, ledger, object).await.map_err(failed) }).await?;
        if self.skips_offloaded {
            return Ok(ControlFlow::Continue(()));
        }
        let read = async |rows: &[geminga_offload::format::footer::Row]| {
            let start = rows[0].offset;
            let base = object.base();
            let mut entries = Vec::new();
            let range = base + start..base + rows[rows.len() - 1].range().end;
            let bytes =
                persist(|| async { blobs.range(key, range.clone()).await.map_err(|it| failed(it.into())) })
                    .await?;
            for row in rows {
                let block = bytes.slice((row.offset - start) as usize..(row.range().end - start) as usize);
                let block = block::open_at(block, row)
                    .map_err(|error| failed(ObjectError::Format { key: key.clone(), error }))?;
                let entry = |it: block::Entry| Entry {
                    position: Position::new(ledger, it.id),
                    header: it.header,
                    payload: it.payload,
                };
                entries.extend(block.into_iter().map(entry).filter(|it| wanted.contains(&it.position)));
            }
            anyhow::Ok(entries)
        };
        let skipped = footer
            .rows
            .partition_point(|row| Position::new(ledger, row.first) <= wanted.start)
            .saturating_sub(1);
        let ranges = footer.rows[skipped..].chunk_by(|a, b| a.offset / RANGE_BYTES == b.offset / RANGE_BYTES);
        let mut batches = stream::iter(ranges).map(read).buffered(READ_AHEAD);
        while let Some(entries) = batches.try_next().await? {
            if sink(Batch { entries, body: None }).await?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}
