//! Adds a ledger's aborted entries and record times to its upload, so that a rebuild can restore them.

use crate::state::TopicState;
use crate::state::record_times::RecordTimes;
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_bookie_client::entry::Header;
use geminga_broker_rules::format::{EntryFormats, NATIVE};
use geminga_broker_storage::cursor::transactions::Value;
use geminga_broker_storage::managed_ledger::offload::LedgerReader;
use geminga_broker_storage::managed_ledger::{Entry, ReadEntry};
use geminga_common::ids::{EntryId, LedgerId, Position};
use geminga_common::low_priority::LowPriorityPool;
use geminga_offload::offloader::{Completed, Job, Source};
use geminga_offload::writer::IndexedEntry;
use parking_lot::Mutex;
use std::sync::Arc;

/// The encoded aborted entries of a ledger; empty if it has none.
pub(super) fn aborted_in(topic: &TopicState, ledger: LedgerId) -> Bytes {
    let entries = topic.transactions.as_ref().map(|buffer| buffer.aborted().slice(ledger, 0..u64::MAX));
    entries.filter(|it| !it.is_empty()).map(|it| Value::Aborted(it).encode()).unwrap_or_default()
}

/// The upload of a closed ledger in which no transaction is open.
pub(super) fn job(topic: &mut TopicState, ledger: LedgerId) -> Option<(Job, IndexingReader<LedgerReader>)> {
    let (mut job, reader) = topic.log.ledgers()?.offload_job(ledger)?;
    job.attributes.derived.aborted = aborted_in(topic, ledger);
    let pool = topic.context.tier.as_ref()?.pool.clone();
    Some((job, IndexingReader::new(reader, ledger, topic.context.formats.clone(), pool)))
}

/// Indexes record times as it reads, because the topic's own index may have merged the ledger with others.
pub struct IndexingReader<S> {
    reader: S,
    pool: LowPriorityPool,
    index: Arc<Mutex<Index>>,
}

impl<S> IndexingReader<S> {
    /// Wraps the reader of a ledger.
    pub fn new(reader: S, ledger: LedgerId, formats: EntryFormats, pool: LowPriorityPool) -> Self {
        let index = Index { ledger, formats, times: RecordTimes::default(), has_own_times: false };
        Self { reader, pool, index: Arc::new(Mutex::new(index)) }
    }
}

struct Index {
    ledger: LedgerId,
    formats: EntryFormats,
    times: RecordTimes,
    /// Some entry's time may differ from its timestamp.
    has_own_times: bool,
}

impl Index {
    fn add(&mut self, entries: &[IndexedEntry]) {
        for IndexedEntry { entry, .. } in entries {
            let Ok(header) = Header::decode(&entry.header) else { continue };
            let position = Position::new(self.ledger, entry.id);
            self.has_own_times |= header.kind != NATIVE;
            let read = ReadEntry::new(position, Entry { header, payload: entry.payload.clone() });
            let time_ms = self.formats.highest_time(&read);
            let mean_bytes = (header.bytes_before + entry.size() as u64) / (entry.id.0 + 1);
            self.times.add(position, time_ms..=time_ms, |from| (entry.id.0 - from.entry.0) * mean_bytes);
        }
    }
}

impl<S: Source> Source for IndexingReader<S> {
    fn completed(&self) -> Option<Completed> {
        self.reader.completed()
    }

    fn read(&self, first: EntryId, bytes_max: usize) -> BoxFuture<'_, Result<Vec<IndexedEntry>, String>> {
        Box::pin(async move {
            let entries = self.reader.read(first, bytes_max).await?;
            let index = self.index.clone();
            let indexed = async move {
                index.lock().add(&entries);
                entries
            };
            self.pool.run(indexed).await.map_err(|stopped| stopped.to_string())
        })
    }

    fn record_times(&self) -> Bytes {
        let index = self.index.lock();
        if index.has_own_times { index.times.encode(index.ledger) } else { Bytes::new() }
    }
}
