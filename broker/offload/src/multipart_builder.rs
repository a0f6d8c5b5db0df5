//! Builds the parts of one upload from one or more ledgers. Several ledgers are concatenated and followed by
//! a directory. Memory use is the unsent bytes, one unfinished block and one index.
//!
//! Entries are copied, checksummed and compressed on the low-priority pool. A batch of 4 MiB takes
//! milliseconds, which would delay publishers.

use crate::config::Config;
use crate::format::directory::{Directory, Row};
use crate::job::{Job, OffloadError, Source};
use crate::part_buffer::PartBuffer;
use crate::verify::ObjectError;
use crate::writer::{ObjectLayout, ObjectWriter, WriteError};
use bytes::Bytes;
use geminga_common::ids::{EntryId, LedgerId};
use geminga_common::low_priority::LowPriorityPool;

/// Bytes read from a ledger at a time.
const SOURCE_BYTES: usize = 4 << 20;

/// The location of an encoded ledger in the object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LedgerLocation {
    pub(crate) offset: u64,
    pub(crate) shape: ObjectLayout,
}

/// Reads ledgers and encodes them incrementally into the parts of one upload.
pub(crate) struct MultipartBuilder<'a, S> {
    ledgers: &'a [(Job, S)],
    config: &'a Config,
    pool: &'a LowPriorityPool,
    part_bytes: usize,
    /// The encoder of the ledger that is being read.
    writer: Option<ObjectWriter>,
    next: EntryId,
    /// Locations of the finished ledgers.
    placed: Vec<LedgerLocation>,
    parts: PartBuffer,
    /// Bytes of the object that have been encoded so far.
    bytes: u64,
    is_ended: bool,
}

impl<'a, S: Source> MultipartBuilder<'a, S> {
    pub(crate) fn new(
        ledgers: &'a [(Job, S)],
        config: &'a Config,
        pool: &'a LowPriorityPool,
        part_bytes: usize,
    ) -> Self {
        Self {
            ledgers,
            config,
            pool,
            part_bytes,
            writer: None,
            next: EntryId(0),
            placed: Vec::with_capacity(ledgers.len()),
            parts: PartBuffer::default(),
            bytes: 0,
            is_ended: false,
        }
    }

    fn push(&mut self, piece: Bytes) {
        self.bytes += piece.len() as u64;
        self.parts.push(piece);
    }

    /// Reads and encodes until `bytes` bytes are buffered or all ledgers are done.
    pub(crate) async fn fill(&mut self, bytes: usize) -> Result<(), OffloadError> {
        while self.parts.len() < bytes && !self.is_ended {
            let Some((job, source)) = self.ledgers.get(self.placed.len()) else {
                self.end();
                return Ok(());
            };
            if self.writer.is_none() {
                let block_bytes = self.config.block_size.0 as usize;
                let compression = self.config.compression;
                let writer = ObjectWriter::new(job.attributes.clone(), job.closed, block_bytes, compression);
                self.push(writer.begin());
                self.writer = Some(writer);
            }
            let ledger = job.attributes.ledger;
            if self.next.0 == job.closed.entries {
                self.finish(ledger, source).await?;
                continue;
            }
            let unreadable = |why| OffloadError::Source(ledger, why);
            let run = source.read(self.next, SOURCE_BYTES).await.map_err(unreadable)?;
            if run.is_empty() && source.completed().is_some() {
                self.finish(ledger, source).await?;
                continue;
            }
            if run.is_empty() {
                return Err(unreadable("the read returned no entries".to_owned()));
            }
            let mut writer = self.writer.take().expect("made above");
            let written = self.pool.run(async move {
                let mut blocks = Vec::new();
                for sourced in &run {
                    blocks.extend(writer.push(sourced)?);
                }
                Ok::<_, WriteError>((writer, blocks, run.len() as u64))
            });
            let written = written.await.map_err(ObjectError::from)?;
            let (writer, blocks, entries) = written.map_err(|error| OffloadError::Write(ledger, error))?;
            self.writer = Some(writer);
            blocks.into_iter().for_each(|block| self.push(block));
            // The writer has checked that the entries are consecutive.
            self.next = EntryId(self.next.0 + entries);
        }
        Ok(())
    }

    /// Writes the current ledger's last block, footer and trailer.
    async fn finish(&mut self, ledger: LedgerId, source: &S) -> Result<(), OffloadError> {
        let mut writer = self.writer.take().expect("a ledger is finished once");
        writer.set_record_times(source.record_times());
        if let Some(completed) = source.completed() {
            writer.complete(completed);
        }
        let finished = self.pool.run(async move { writer.finish() });
        let finished = finished.await.map_err(ObjectError::from)?;
        let (last, shape) = finished.map_err(|error| OffloadError::Write(ledger, error))?;
        self.push(last);
        self.placed.push(LedgerLocation { offset: self.bytes - shape.size, shape });
        self.next = EntryId(0);
        Ok(())
    }

    /// Ends the object. If it holds several ledgers, appends the directory that lists them.
    fn end(&mut self) {
        self.is_ended = true;
        if self.ledgers.len() > 1 {
            let row = |(placed, (job, _)): (&LedgerLocation, &(Job, S))| Row {
                ledger: job.attributes.ledger,
                offset: placed.offset,
                shape: placed.shape,
            };
            let directory = Directory { rows: self.placed.iter().zip(self.ledgers).map(row).collect() };
            self.push(directory.seal());
        }
    }

    /// Returns whether the object is complete and fits in one part.
    pub(crate) fn fits_one_part(&self) -> bool {
        self.is_ended && self.parts.len() <= self.part_bytes
    }

    /// Takes the next full part, or the remainder once the object is complete.
    pub(crate) fn next_part(&mut self) -> Option<Vec<Bytes>> {
        if self.parts.len() >= self.part_bytes {
            return Some(self.parts.take(self.part_bytes));
        }
        Some(self.parts.rest()).filter(|rest| self.is_ended && !rest.is_empty())
    }

    /// Takes all buffered bytes.
    pub(crate) fn rest(&mut self) -> Vec<Bytes> {
        self.parts.rest()
    }

    /// Returns the location of each ledger and the total size of the object.
    pub(crate) fn placed(&self) -> (&[LedgerLocation], u64) {
        (&self.placed, self.bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::attributes::Attributes;
    use crate::format::block::Entry;
    use crate::writer::{IndexedEntry, LedgerTotals};
    use futures::future::BoxFuture;
    use geminga_common::ids::{MessageIndex, OwnerEpoch, TopicId};
    use geminga_common::tasks::TaskGroup;
    use parking_lot::Mutex;
    use std::collections::HashSet;
    use std::sync::Arc;
    use std::thread::ThreadId;

    type Threads = Arc<Mutex<HashSet<ThreadId>>>;

    /// A payload that records the thread on which it is dropped.
    struct Payload(Threads);

    impl AsRef<[u8]> for Payload {
        fn as_ref(&self) -> &[u8] {
            &[7; 1000]
        }
    }

    impl Drop for Payload {
        fn drop(&mut self) {
            self.0.lock().insert(std::thread::current().id());
        }
    }

    struct TrackingSource(Threads);

    impl Source for TrackingSource {
        fn read(&self, first: EntryId, _: usize) -> BoxFuture<'_, Result<Vec<IndexedEntry>, String>> {
            let payload = Bytes::from_owner(Payload(self.0.clone()));
            let entry = Entry { id: first, crc: 0, header: [0; 32], payload };
            let sourced = IndexedEntry { entry, publish_ms: 0, first_index: MessageIndex(first.0) };
            Box::pin(std::future::ready(Ok(vec![sourced])))
        }
    }

    #[tokio::test]
    async fn entries_are_encoded_on_the_low_priority_pool() {
        let tasks = TaskGroup::new();
        let pool = LowPriorityPool::new(&tasks, "lane", 1).unwrap();
        let pool_thread = pool.run(async { std::thread::current().id() }).await.unwrap();
        let threads = Threads::default();
        let attributes = Attributes {
            cluster: "c".to_owned(),
            topic: None,
            topic_id: TopicId(1),
            ledger: LedgerId(1),
            first_index: MessageIndex(0),
            closed_ms: 0,
            owner_epoch: OwnerEpoch(1),
            attempt: 0,
            record: Bytes::new(),
            derived: Default::default(),
        };
        let closed = LedgerTotals { entries: 20, length: 20 * 1032 };
        let ledgers = [(Job { attributes, closed }, TrackingSource(threads.clone()))];
        let config = Config::default();
        let mut builder = MultipartBuilder::new(&ledgers, &config, &pool, 1 << 20);
        builder.fill(1 << 20).await.unwrap();
        assert!(builder.fits_one_part() && builder.placed().1 > 20_000);
        assert_eq!(*threads.lock(), [pool_thread].into());
        tasks.stop();
    }
}
