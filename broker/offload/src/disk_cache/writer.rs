//! The background writer of the disk cache.
//!
//! Every fetched block is offered once. One task writes the queue and exits when it is empty. It uses direct
//! I/O without sync, so that page cache write-back does not compete with a bookie's journal. Small blocks are
//! cached too: they share the pages of their extent, and a miss costs a request whatever the size.
//!
//! Readers never wait for the writer. Blocks are dropped if the queue exceeds [`QUEUE_MAX`] or writes are
//! paused after an error.

use super::format;
use super::{CacheErrorKind, CacheInner, DiskCache, ERROR_PAUSE};
use crate::state::PartId;
use bytes::Bytes;
use geminga_common::clock::Mono;
use geminga_common::disk::{DiskFile, OpenMode};
use geminga_common::tasks::OnFailure;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Maximum bytes of memory that queued cache writes may hold: about two of the largest object store
/// responses.
pub(crate) const QUEUE_MAX: usize = 32 << 20;
/// The blocks of one object store response, queued for writing to the cache.
pub(super) struct Offer {
    part: PartId,
    blocks: Vec<(u32, Bytes)>,
    /// Bytes of memory that these blocks keep allocated: the whole response buffer.
    held: usize,
}

/// The blocks that wait to be written to the disk cache.
pub(super) struct Queue {
    offers: VecDeque<Offer>,
    held: usize,
    /// The cache file to append to. `None` while the writer task is running and owns this state.
    out: Option<Output>,
    paused_until: Mono,
}

/// The file being appended to, and the number of the next file.
pub(super) struct Output {
    next: u64,
    file: Option<OpenFile>,
}

struct OpenFile {
    number: u64,
    handle: Arc<dyn DiskFile>,
    end: u64,
}

impl Queue {
    pub(super) fn new(out: Output) -> Self {
        Self { offers: VecDeque::new(), held: 0, out: Some(out), paused_until: Mono::ZERO }
    }

    #[cfg(test)]
    pub(super) fn is_idle(&self) -> bool {
        self.out.is_some()
    }

    /// Pauses writes until `until` and drops the queue. Returns the number of blocks dropped.
    fn pause(&mut self, until: Mono) -> usize {
        self.paused_until = until;
        self.held -= self.offers.iter().map(|offer| offer.held).sum::<usize>();
        self.offers.drain(..).map(|offer| offer.blocks.len()).sum()
    }
}

impl Output {
    /// Creates the writer's state with no open file. The first write starts file number `next`, because an
    /// existing file may end in a torn write.
    pub(super) fn new(next: u64) -> Self {
        Self { next, file: None }
    }
}

impl DiskCache {
    /// Queues blocks for writing. `held` is the size of the buffers that they keep alive.
    pub(crate) fn offer(&self, part: PartId, blocks: Vec<(u32, Bytes)>, held: usize) {
        if blocks.is_empty() {
            return;
        }
        let mut queue = self.0.queue.lock();
        let behind = queue.held > 0 && queue.held + held > QUEUE_MAX;
        if behind || self.0.clock.mono() < queue.paused_until {
            self.0.counts.left_out.fetch_add(blocks.len() as u64, Ordering::Relaxed);
            return;
        }
        queue.held += held;
        queue.offers.push_back(Offer { part, blocks, held });
        if let Some(out) = queue.out.take() {
            let cache = self.clone();
            self.0.tasks.spawn("disk cache", OnFailure::Log, async move { cache.write_all(out).await });
        }
    }

    async fn write_all(&self, mut out: Output) {
        loop {
            let offer = {
                let mut queue = self.0.queue.lock();
                let Some(offer) = queue.offers.pop_front() else {
                    queue.out = Some(out);
                    return;
                };
                offer
            };
            let shared = self.0.clone();
            let held = offer.held;
            let work = move || {
                shared.write(&mut out, offer);
                out
            };
            let written = self.0.pool.blocking(work).await;
            self.0.queue.lock().held -= held;
            match written {
                Ok(back) => out = back,
                // The process is shutting down.
                Err(_) => return,
            }
        }
    }
}

impl CacheInner {
    fn write(&self, out: &mut Output, offer: Offer) {
        let mut blocks = offer.blocks;
        {
            let index = self.index.lock();
            blocks.retain(|(nth, _)| !index.contains((offer.part, *nth)));
        }
        let mut left = &blocks[..];
        while !left.is_empty() {
            let (now, later) = left.split_at(format::blocks_in_next_extent(left));
            let (buffer, extent) = format::seal(offer.part, now);
            if let Err((reason, error)) = self.append(out, buffer.as_slice(), &extent) {
                // Keep what the file already holds, and continue in a new file.
                out.file = None;
                let waiting = self.queue.lock().pause(self.clock.mono() + ERROR_PAUSE);
                self.counts.left_out.fetch_add((left.len() + waiting) as u64, Ordering::Relaxed);
                return self.report(reason, &error, "pausing writes for a minute");
            }
            left = later;
        }
    }

    fn append(
        &self,
        out: &mut Output,
        bytes: &[u8],
        extent: &format::Extent,
    ) -> Result<(), (CacheErrorKind, io::Error)> {
        let length = bytes.len() as u64;
        if out.file.as_ref().is_some_and(|file| file.end + length > self.file_bytes) {
            out.file = None;
        }
        self.make_room(out, length)?;
        let mut file = match out.file.take() {
            Some(file) => file,
            None => self.begin(out)?,
        };
        if let Err(error) = file.handle.write_all_at(bytes, file.end) {
            // Truncate the partial write. If that fails too, readers detect it by its checksums.
            let _stays = file.handle.set_len(file.end);
            return Err(fault(error));
        }
        let at = file.end;
        file.end += length;
        let mut index = self.index.lock();
        index.set_size(file.number, file.end);
        index.add_extent(file.number, at, extent);
        drop(index);
        out.file = Some(file);
        self.counts.written_bytes.fetch_add(length, Ordering::Relaxed);
        Ok(())
    }

    fn begin(&self, out: &mut Output) -> Result<OpenFile, (CacheErrorKind, io::Error)> {
        let number = out.next;
        out.next += 1;
        let path = self.path(number);
        let made = || {
            let handle = self.disk.open(&path, OpenMode::CreateDirect)?;
            handle.write_all_at(format::head().as_slice(), 0)?;
            Ok((handle, self.disk.open(&path, OpenMode::Read)?))
        };
        let (handle, reading) = made().map_err(|error| {
            let _stays = self.disk.remove(&path);
            fault(error)
        })?;
        let end = format::PAGE as u64;
        self.index.lock().add(number, reading, end);
        Ok(OpenFile { number, handle, end })
    }

    /// Evicts files until `length` more bytes fit within both the size limit and the free-space limit. If
    /// other data fills the disk, this evicts the whole cache.
    fn make_room(&self, out: &mut Output, length: u64) -> Result<(), (CacheErrorKind, io::Error)> {
        loop {
            let length = length + if out.file.is_none() { format::PAGE as u64 } else { 0 };
            let within = self.index.lock().bytes() + length <= self.settings.bytes;
            if within && self.has_free_space(length) {
                return Ok(());
            }
            let Some(number) = self.index.lock().evict() else {
                return Err((
                    CacheErrorKind::ReaderLimits,
                    io::Error::new(io::ErrorKind::StorageFull, self.low_space_message()),
                ));
            };
            if out.file.as_ref().is_some_and(|file| file.number == number) {
                out.file = None;
            }
            self.remove(number);
        }
    }

    /// Returns whether writing `length` bytes leaves enough free space. Assumes so if free space is unknown.
    fn has_free_space(&self, length: u64) -> bool {
        let Ok(space) = self.disk.space(&self.settings.dir) else { return true };
        space.available >= length.saturating_add(space.total / 100 * self.settings.free_percent)
    }

    fn low_space_message(&self) -> String {
        format!("less than {} % of the file system would be left free", self.settings.free_percent)
    }
}

fn fault(error: io::Error) -> (CacheErrorKind, io::Error) {
    let full = matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge
    );
    (if full { CacheErrorKind::ReaderLimits } else { CacheErrorKind::Write }, error)
}
