//! The messages of a non-durable queue that do not fit into memory. They are in temporary files without a name, which
//! the operating system frees even after a crash.

use bytes::Bytes;
use geminga_common::budget::Permit;
use geminga_common::low_priority::LowPriorityPool;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

/// A file is freed when all its messages are removed.
const FILE_BYTES: u32 = 64 << 20;
const BUFFER_BYTES: usize = 64 << 10;

struct Segment {
    file: Arc<File>,
    /// The index and the end offset of each message, ascending.
    messages: Vec<(u64, u32)>,
    /// The bytes from `written` on.
    buffer: Vec<u8>,
    written: u32,
    remaining: usize,
    space: [Permit; 2],
}

pub(super) struct Spill {
    /// By the index of their first message.
    segments: BTreeMap<u64, Segment>,
    pool: LowPriorityPool,
}

async fn blocking<T: Send + 'static>(
    pool: &LowPriorityPool,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    pool.blocking(work).await.map_err(io::Error::other)?
}

impl Spill {
    pub(super) fn new(pool: LowPriorityPool) -> Self {
        Self { segments: BTreeMap::new(), pool }
    }

    /// After an error, the earlier messages are still readable.
    pub(super) async fn push(&mut self, index: u64, payload: &[u8], space: [Permit; 2]) -> io::Result<()> {
        let Some(last) = self.segments.values_mut().next_back().filter(|it| it.written < FILE_BYTES) else {
            let file = Arc::new(blocking(&self.pool, tempfile::tempfile).await?);
            let mut segment = Segment {
                file,
                messages: Default::default(),
                buffer: Default::default(),
                written: 0,
                remaining: 0,
                space,
            };
            return segment
                .append(&self.pool, index, payload)
                .await
                .map(|()| drop(self.segments.insert(index, segment)));
        };
        last.append(&self.pool, index, payload).await?;
        last.space.iter_mut().zip(space).for_each(|(held, more)| held.merge(more));
        Ok(())
    }

    /// Reads the first of these messages, and further ones up to `bytes_max`.
    pub(super) async fn read(&self, indexes: &[u64], bytes_max: usize) -> io::Result<Vec<(u64, Bytes)>> {
        let mut reads = Vec::new();
        let mut bytes = 0;
        for &index in indexes {
            let Some((_, it)) = self.segments.range(..=index).next_back().filter(|_| bytes < bytes_max)
            else {
                break;
            };
            let Ok(nth) = it.messages.binary_search_by_key(&index, |(index, _)| *index) else { break };
            let start = nth.checked_sub(1).map_or(0, |before| it.messages[before].1);
            let length = (it.messages[nth].1 - start) as usize;
            bytes += length;
            reads.push(match start.checked_sub(it.written) {
                Some(offset) => (index, it.buffer[offset as usize..][..length].to_vec(), None),
                None => (index, vec![0; length], Some((it.file.clone(), start))),
            });
        }
        let complete = |(index, mut payload, from): (u64, Vec<u8>, Option<(Arc<File>, u32)>)| {
            from.map_or(Ok(()), |(file, start)| file.read_exact_at(&mut payload, start.into()))?;
            Ok((index, payload.into()))
        };
        blocking(&self.pool, move || reads.into_iter().map(complete).collect()).await
    }

    pub(super) fn remove(&mut self, index: u64) {
        let Some((&first, segment)) = self.segments.range_mut(..=index).next_back() else { return };
        segment.remaining -= 1;
        if segment.remaining == 0 {
            self.segments.remove(&first);
        }
    }
}

impl Segment {
    async fn append(&mut self, pool: &LowPriorityPool, index: u64, payload: &[u8]) -> io::Result<()> {
        let end = self.written + (self.buffer.len() + payload.len()) as u32;
        if self.buffer.len() + payload.len() < BUFFER_BYTES {
            self.buffer.extend_from_slice(payload);
        } else {
            let file = self.file.clone();
            let bytes = [&self.buffer, payload].concat();
            let offset = self.written;
            blocking(pool, move || file.write_all_at(&bytes, offset.into())).await?;
            self.buffer = Vec::new();
            self.written = end;
        }
        self.messages.push((index, end));
        self.remaining += 1;
        Ok(())
    }
}
