//! Prepares entries for readers that know only whole messages in one format.
//!
//! A chunked message takes the place of its last chunk. Its other chunks are read again then, so that no reader keeps
//! state, and a reader may start at any index.

use super::bounds;
use super::read::{Bookmark, Read, locate};
use crate::batch_types::LogQuery;
use crate::context::TopicContext;
use crate::conversion::{self, Origin, Unreadable};
use crate::state::continuation::Resume;
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_bookie_client::entry::Kind;
use geminga_broker_dispatch::ChunkRef;
use geminga_broker_rules::TopicError;
use geminga_broker_rules::format::{NATIVE, Opaque};
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_common::ids::Position;
use geminga_common::names::TopicName;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// The largest message that is joined, with an allowance for the metadata of its chunks.
const MESSAGE_BYTES_MAX: usize = 65 << 20;
const READ_BYTES: usize = 1 << 20;
/// A message whose chunks are further apart than this counts as abandoned by its producer.
pub const CHUNK_SPAN_MS: u64 = 3_600_000;
/// The number of messages after an index that are searched for the later chunks of earlier messages.
const INTERLEAVED_MAX: u64 = 256;

/// The result for the first entries of a read.
#[derive(Default)]
pub(crate) struct Assembled {
    pub(crate) entries: Vec<ReadEntry>,
    /// All chunks, with the times from which they can be delivered.
    pub(crate) chunks: Vec<(Position, ChunkRef, u64)>,
    pub(crate) unreadable: Unreadable,
    /// The first entry that was left for another call.
    pub(crate) rest: Option<Bookmark>,
}

/// It does not keep its topic loaded.
pub(crate) struct Assembler {
    pub(crate) context: Arc<TopicContext>,
    pub(crate) name: TopicName,
    pub(crate) topic: Resume<()>,
}

impl Assembler {
    fn chunk_of(&self, read: &ReadEntry) -> Option<(ChunkRef, u64)> {
        let info =
            (read.entry.header.kind == NATIVE).then(|| self.context.formats.inspect(read, false))??;
        Some((info.chunk?, read.entry.header.timestamp_ms.max(info.deliver_at_ms.unwrap_or(0))))
    }

    /// Handles at least the first entry.
    pub(crate) async fn assemble(
        &self,
        entries: Vec<ReadEntry>,
        mut origin: Origin,
        kind: Kind,
    ) -> Result<Assembled, TopicError> {
        if entries.iter().all(|it| it.entry.header.kind == kind && self.chunk_of(it).is_none()) {
            return Ok(Assembled { entries, ..Assembled::default() });
        }
        let mut out = self.join_chunks(entries, &mut origin).await?;
        let converted =
            conversion::convert_readable(&self.context, &self.name, out.entries, origin, kind).await;
        let converted = converted.map_err(|error| TopicError::read(&error))?;
        out.unreadable.extend(converted.unreadable);
        Ok(Assembled { entries: converted.entries, rest: converted.rest.or(out.rest), ..out })
    }

    /// Like [`Self::assemble`], but the entries keep their formats.
    pub(crate) async fn join_chunks(
        &self,
        entries: Vec<ReadEntry>,
        origin: &mut Origin,
    ) -> Result<Assembled, TopicError> {
        let mut out = Assembled::default();
        let mut joined_bytes = 0;
        for mut read in entries {
            if joined_bytes >= READ_BYTES {
                out.rest = Some((read.indexes().start, read.position));
                break;
            }
            if let Some((chunk, time_ms)) = self.chunk_of(&read) {
                out.chunks.push((read.position, chunk, time_ms));
                if chunk.chunk_id + 1 < chunk.total {
                    continue;
                }
                match self.join(&read, chunk).await? {
                    Ok(payload) => (read.entry.payload, *origin) = (payload, Origin::Joined),
                    Err(reason) => {
                        out.unreadable.push((read.position, reason.to_string()));
                        continue;
                    }
                }
                joined_bytes += read.entry.payload.len();
            }
            out.entries.push(read);
        }
        Ok(out)
    }

    /// Passes the entries of a range of indexes to `visit`, until that returns `false`.
    async fn read(
        &self,
        range: Range<u64>,
        mut visit: impl FnMut(&ReadEntry) -> bool,
    ) -> Result<(), TopicError> {
        let mut from = range.start;
        let mut at = locate(&self.topic, range.start).await?;
        while from < range.end {
            let query =
                LogQuery { from, bytes_max: READ_BYTES, committed_only: false, prefers_compacted: false };
            let read = Read { query, at, limit: range.end, is_metered: false }.run(&self.topic).await?;
            if read.next == (from, at) || !read.entries.iter().all(&mut visit) {
                break;
            }
            (from, at) = read.next;
        }
        Ok(())
    }

    /// Passes the earlier chunks of a message to `visit`, in growing steps backwards. Returns the position of the first.
    async fn search_back(
        &self,
        known: &ReadEntry,
        chunk: ChunkRef,
        mut visit: impl FnMut(u32, &ReadEntry) -> bool,
    ) -> Result<Option<Position>, TopicError> {
        let first = self.topic.ask(|topic, reply| reply.send(Ok(bounds::known(topic).first))).await?;
        let mut end = known.indexes().start;
        let mut step = u64::from(chunk.chunk_id).clamp(1, 1024);
        let mut missing = chunk.chunk_id;
        let mut seen = BTreeSet::new();
        let mut start = None;
        let mut is_over = false;
        while missing > 0 && end > first && !is_over {
            let range = end.saturating_sub(step).max(first)..end;
            end = range.start;
            step *= 2;
            let found = self.read(range, |read| {
                is_over |= read.entry.header.timestamp_ms + CHUNK_SPAN_MS < known.entry.header.timestamp_ms;
                let Some((other, _)) = self.chunk_of(read) else { return true };
                if other.uuid_hash == chunk.uuid_hash && other.chunk_id < chunk.chunk_id {
                    missing -= u32::from(seen.insert(other.chunk_id));
                    start = Some(read.position).filter(|_| other.chunk_id == 0).or(start);
                    let goes_on = visit(other.chunk_id, read);
                    is_over |= !goes_on;
                    return goes_on;
                }
                true
            });
            found.await?;
        }
        Ok(start.filter(|_| missing == 0))
    }

    fn join<'a>(
        &'a self,
        last: &'a ReadEntry,
        chunk: ChunkRef,
    ) -> BoxFuture<'a, Result<Result<Bytes, Opaque>, TopicError>> {
        Box::pin(async move {
            let _memory = self.context.joins.acquire().await;
            let mut bytes = last.entry.payload.len();
            let mut parts = BTreeMap::from([(chunk.chunk_id, last.entry.payload.clone())]);
            let found = self.search_back(last, chunk, |id, read| {
                let payload = &read.entry.payload;
                // A slice would keep the whole read allocated.
                bytes += payload.len();
                bytes -= parts.insert(id, Bytes::copy_from_slice(payload)).map_or(0, |old| old.len());
                bytes <= MESSAGE_BYTES_MAX
            });
            let reason = match found.await? {
                _ if bytes > MESSAGE_BYTES_MAX => "the chunked message exceeds 64 MiB",
                None => "earlier chunks of the message are missing",
                Some(_) => {
                    let context = self.context.clone();
                    let join = async move { context.formats.join(parts.into_values().collect()) };
                    return self.context.background.run(join).await.map_err(|_| TopicError::NotReady);
                }
            };
            Ok(Err(Opaque::Malformed(reason.to_owned())))
        })
    }

    /// The positions of the chunks that precede an entry in its message, as far as they are stored.
    pub(crate) async fn earlier_chunks(&self, last: &ReadEntry) -> Result<Vec<Position>, TopicError> {
        let Some((chunk, _)) = self.chunk_of(last) else { return Ok(Vec::new()) };
        let mut positions = BTreeMap::new();
        let found = self.search_back(last, chunk, |id, read| {
            positions.insert(id, read.position);
            true
        });
        found.await?;
        Ok(positions.into_values().collect())
    }

    /// The first chunk of the oldest message that starts before an index and continues shortly after it.
    pub(crate) async fn start_of_open_message(&self, index: u64) -> Result<Option<Position>, TopicError> {
        let mut firsts = BTreeMap::new();
        let mut bytes = 0;
        let mut starts = Vec::new();
        let found = self.read(index..index.saturating_add(INTERLEAVED_MAX), |read| {
            if let Some((chunk, _)) = self.chunk_of(read) {
                firsts.entry(chunk.uuid_hash).or_insert_with(|| (read.clone(), chunk));
            }
            bytes += read.entry.payload.len();
            bytes < 16 * READ_BYTES
        });
        found.await?;
        for (read, chunk) in firsts.into_values() {
            starts.extend(self.search_back(&read, chunk, |_, _| true).await?);
        }
        Ok(starts.into_iter().min())
    }
}
