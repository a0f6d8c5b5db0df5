//! The topic and the subscription of a durable queue.

use crate::protocol::Protocol;
use crate::types::{QueueError, QueueSpec};
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_broker_core::session::{Session, SharedLog};
use geminga_broker_core::topic::{AckedId, Client, CursorStatus, LogReader, QueueCursor, QueueReporter};
use geminga_broker_core::{Core, Reply, TopicError};
use geminga_common::ids::Position;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A topic has a row with this key if a queue created it. Only then is it deleted with the queue.
const CREATED_KEY: Bytes = Bytes::from_static(b"created-by-queue");
/// The least distance between two indexes whose positions are remembered.
const MARK_DISTANCE: u64 = 256;

/// A queue as the topic's stats show it.
struct QueueClient(u64);

impl Client for QueueClient {
    fn id(&self) -> u64 {
        self.0
    }

    fn address(&self) -> &str {
        "local"
    }

    fn version(&self) -> &str {
        "queue"
    }

    fn probe(&self, _: Duration) -> BoxFuture<'_, bool> {
        Box::pin(async { true })
    }
}

/// Where a message is stored.
#[derive(Clone, Copy)]
pub(super) struct Location {
    pub(super) position: Position,
    nth: u32,
    batch_size: u32,
}

/// The result of one read.
pub(super) struct Chunk {
    /// The unacknowledged messages with their indexes.
    pub(super) messages: Vec<(u64, Location, Bytes)>,
    /// The index and position after the last entry, or `None` at the end of the topic.
    pub(super) next: Option<(u64, Position)>,
}

pub(super) struct Store {
    cursor: QueueCursor,
    pub(super) reporter: QueueReporter,
    pub(super) reader: LogReader,
    is_own_topic: bool,
    /// Whether this load has created the topic.
    pub(super) is_new: bool,
    pub(super) status: CursorStatus,
    /// The index after the last committed message.
    pub(super) end: u64,
    /// Where the next scan starts.
    scanned: (u64, Position),
    /// Whether a scan has found the index that belongs to the position in `scanned`.
    is_located: bool,
    /// The positions of some scanned indexes.
    marks: BTreeMap<u64, Position>,
    acks: Vec<AckedId>,
}

impl Store {
    pub(super) async fn open(core: &Arc<Core>, spec: &QueueSpec) -> Result<(SharedLog, Self), TopicError> {
        let (log, is_new) = Session::internal(core, spec.topic.namespace())
            .open_or_create_log(&spec.topic, Arc::new(QueueClient(core.next_id())))
            .await?;
        // A partition belongs to its partitioned topic, and its rows may belong to MQTT.
        let is_own_topic = spec.topic.partition_index().is_none() && {
            let (state, rows) = log.state().await?;
            if is_new {
                state.write(vec![(CREATED_KEY, Some(Bytes::new()))]).await?;
            }
            is_new || rows.contains_key(&CREATED_KEY)
        };
        let (cursor, reader) = (log.cursor(&spec.subscription).await?, log.reader().await?);
        let (status, end) = (cursor.status().await?, reader.bounds().await?.stable);
        let scanned = (reader.peek_bounds().first, status.floor);
        let (marks, acks) = Default::default();
        Ok((
            log,
            Self {
                reporter: cursor.reporter(),
                cursor,
                reader,
                is_own_topic,
                is_new,
                status,
                end,
                scanned,
                is_located: false,
                marks,
                acks,
            },
        ))
    }

    /// Takes the end that the topic has last announced.
    pub(super) fn follow(&mut self) -> Result<(), QueueError> {
        self.end = self.end.max(self.reader.recent_bounds().ok_or(QueueError::Unavailable)?.stable);
        Ok(())
    }

    /// Asks the topic for its end, and for acknowledgements that were made without the queue.
    pub(super) async fn refresh(&mut self) -> Result<(), QueueError> {
        self.flush();
        (self.end, self.status) = (self.reader.bounds().await?.stable, self.cursor.status().await?);
        self.is_located &= self.status.floor <= self.scanned.1;
        while self.marks.first_key_value().is_some_and(|(_, position)| *position < self.status.floor) {
            self.marks.pop_first();
        }
        Ok(())
    }

    pub(super) fn unscanned(&self) -> u64 {
        self.end.saturating_sub(self.scanned.0)
    }

    /// Whether [`Self::unscanned`] may include acknowledged or aborted messages.
    pub(super) fn is_inexact(&self) -> bool {
        !self.is_located || self.status.last_touched >= Some(self.scanned.1)
    }

    /// Reads the next messages that were not scanned before.
    pub(super) async fn scan(&mut self, protocol: &dyn Protocol) -> Result<Chunk, QueueError> {
        let chunk = self.read(self.scanned.1, protocol).await?;
        for (index, location, _) in &chunk.messages {
            if self.marks.last_key_value().is_none_or(|(last, _)| last + MARK_DISTANCE <= *index) {
                self.marks.insert(*index, location.position);
            }
        }
        (self.scanned, self.is_located) = (chunk.next.unwrap_or((self.end, self.scanned.1)), true);
        Ok(chunk)
    }

    /// A position at or before a scanned message that is not acknowledged.
    pub(super) fn position_before(&self, index: u64) -> Position {
        self.marks.range(..=index).next_back().map_or(self.status.floor, |(_, position)| *position)
    }

    pub(super) async fn read(
        &mut self,
        from: Position,
        protocol: &dyn Protocol,
    ) -> Result<Chunk, QueueError> {
        self.flush();
        let entries =
            Box::pin(self.cursor.read(from, protocol.kind())).await.map_err(|error| match error {
                TopicError::Persistence(..) => QueueError::Refused(error.to_string()),
                error => error.into(),
            })?;
        let mut chunk = Chunk { messages: Vec::with_capacity(entries.len()), next: None };
        for entry in entries {
            let (position, batch_size) = (entry.position, (entry.indexes.end - entry.indexes.start) as u32);
            let malformed = || QueueError::Refused(format!("entry {position} is malformed"));
            let messages = protocol.split(&entry.payload).ok_or_else(malformed)?;
            if messages.is_empty() {
                self.acks.push(AckedId { position, ack_set: Vec::new(), batch_size });
            }
            let is_set = |nth: u32| {
                entry.ack_set.get(nth as usize / 64).is_some_and(|word| word >> (nth % 64) & 1 == 1)
            };
            for (nth, payload) in messages.into_iter().filter(|(nth, _)| *nth < batch_size) {
                if entry.ack_set.is_empty() || is_set(nth) {
                    chunk.messages.push((
                        entry.indexes.start + u64::from(nth),
                        Location { position, nth, batch_size },
                        payload,
                    ));
                }
            }
            chunk.next = Some((entry.indexes.end, entry.after));
        }
        Ok(chunk)
    }

    pub(super) fn ack(&mut self, Location { position, nth, batch_size }: Location) {
        if self.acks.last().is_none_or(|last| last.position != position) {
            let words = if batch_size > 1 { batch_size.div_ceil(64) } else { 0 };
            self.acks.push(AckedId { position, ack_set: vec![u64::MAX; words as usize], batch_size });
        }
        if let Some(word) = self.acks.last_mut().and_then(|last| last.ack_set.get_mut(nth as usize / 64)) {
            *word &= !(1 << (nth % 64));
        }
    }

    /// Passes the acknowledgements to the topic.
    pub(super) fn flush(&mut self) {
        if !self.acks.is_empty() {
            self.cursor.ack(std::mem::take(&mut self.acks), None);
        }
    }

    /// Waits until the acknowledgements are durable.
    pub(super) async fn sync(&mut self) -> Result<(), QueueError> {
        let (reply, durable) = Reply::channel();
        self.cursor.ack(std::mem::take(&mut self.acks), Some(reply));
        Ok(durable.await?)
    }

    pub(super) async fn skip_all(&mut self) -> Result<(), QueueError> {
        self.cursor.skip_all().await?;
        self.refresh().await
    }

    pub(super) async fn delete(&self) -> Result<(), QueueError> {
        Ok(self.cursor.delete(self.is_own_topic).await?)
    }
}
