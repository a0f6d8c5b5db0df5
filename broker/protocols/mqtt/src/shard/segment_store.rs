//! The topic in which a shard stores its segments. Each is cut into messages of an allowed size.

use crate::log::{LogError, Stored};
use crate::state::{SegmentRow, decode_segment};
use bytes::Bytes;
use geminga_broker_catalog::reserved::MQTT_QUEUES_PREFIX;
use geminga_broker_gateway::table::ShardId;
use geminga_broker_gateway::{
    Core, Fetch, GatewayError, Message, PublishOptions, Publisher, Reader, Session, Topic,
};
use geminga_broker_rules::quota::Arrival;
use geminga_common::names::{Domain, SubscriptionName, TopicName};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

/// Keeps the segments.
const SUBSCRIPTION: &str = "__segments";
/// The most decoded segments in memory. A client reads each in many steps, and several partitions at a time.
const CACHED_MAX: usize = 8;

type Messages = Arc<Vec<Arc<Stored>>>;

pub(super) struct SegmentStore {
    core: Arc<Core>,
    shard: ShardId,
    cache: Mutex<VecDeque<(SegmentRow, Messages)>>,
}

/// Appends to the topic.
pub(super) struct SegmentWriter {
    publisher: Publisher,
    piece_bytes: usize,
}

fn failed(error: impl std::fmt::Display) -> LogError {
    LogError::Refused(format!("cannot use the topic for the messages of offline sessions: {error}"))
}

impl SegmentStore {
    pub(super) fn new(core: Arc<Core>, shard: ShardId) -> Self {
        Self { core, shard, cache: Mutex::default() }
    }

    fn topic(&self) -> Result<Topic, LogError> {
        let namespace = &self.shard.namespace;
        let local = format!("{MQTT_QUEUES_PREFIX}{}", self.shard.index);
        let name = TopicName::new(Domain::Persistent, namespace.clone(), &local).map_err(failed)?;
        Ok(Session::internal(&self.core, namespace).topic(&name))
    }

    /// `None` if the topic does not exist.
    async fn reader(&self) -> Result<Option<Reader>, LogError> {
        let subscription = SubscriptionName::parse(SUBSCRIPTION).map_err(failed)?;
        match self.topic()?.reader(&self.core.client("local", "mqtt"), Some(subscription)).await {
            Err(GatewayError::TopicNotFound(_)) => Ok(None),
            opened => opened.map(Some).map_err(failed),
        }
    }

    /// Creates the topic and its subscription if necessary.
    pub(super) async fn writer(&self) -> Result<SegmentWriter, LogError> {
        let topic = self.topic()?;
        topic.create().await.map_err(failed)?;
        let reader = self.reader().await?.ok_or(LogError::Unavailable)?;
        let first = reader.bounds(0).await.map_err(failed)?.start;
        reader.start_at(0, first).await.map_err(failed)?;
        let client = self.core.client("local", "mqtt");
        let publisher = topic.publisher_for(Arrival::Moved, &client, false).await.map_err(failed)?;
        Ok(SegmentWriter {
            publisher,
            piece_bytes: self.core.size_limits().announced(self.core.clock().mono()) / 2,
        })
    }

    /// `None` if the topic no longer has the segment.
    pub(super) async fn read(&self, segment: &SegmentRow) -> Result<Option<Messages>, LogError> {
        if let Some((_, messages)) = self.cache.lock().iter().find(|(cached, _)| cached == segment) {
            return Ok(Some(messages.clone()));
        }
        let Some(reader) = self.reader().await? else { return Ok(None) };
        let mut body = Vec::new();
        for &from in &segment.pieces {
            let fetched =
                reader.fetch(0, Fetch { from, messages_max: 1, ..Fetch::default() }).await.map_err(failed)?;
            match fetched.deliveries.first().filter(|piece| piece.index == from) {
                Some(piece) => body.extend_from_slice(&piece.message.payload),
                None if fetched.next == from && (fetched.first..fetched.end).contains(&from) => {
                    return Err(LogError::Unavailable);
                }
                None => return Ok(None),
            }
        }
        let Some(messages) = decode_segment(segment, body.into()).map(Arc::new) else { return Ok(None) };
        let mut cache = self.cache.lock();
        cache.truncate(CACHED_MAX - 1);
        cache.push_front((segment.clone(), messages.clone()));
        Ok(Some(messages))
    }

    pub(super) fn clear_cache(&self) {
        *self.cache.lock() = VecDeque::new();
    }

    /// The index after the last piece. `None` if the topic does not exist.
    pub(super) async fn end(&self) -> Result<Option<u64>, LogError> {
        let Some(reader) = self.reader().await? else { return Ok(None) };
        reader.bounds(0).await.map(|bounds| Some(bounds.end)).map_err(failed)
    }

    /// Lets the topic delete the pieces below an index.
    pub(super) async fn release(&self, below: u64) -> Result<(), LogError> {
        let Some(reader) = self.reader().await? else { return Ok(()) };
        reader.commit(0, below).await.map_err(failed)
    }
}

impl SegmentWriter {
    /// Returns the complete row once the body is durable.
    pub(super) async fn write(
        &self,
        segment: Option<(SegmentRow, Bytes)>,
    ) -> Result<Option<SegmentRow>, LogError> {
        let Some((mut row, body)) = segment else { return Ok(None) };
        for piece in body.chunks(self.piece_bytes.max(1)) {
            let message = Message { payload: body.slice_ref(piece), ..Message::default() };
            let options = PublishOptions { partition: Some(0), ..PublishOptions::default() };
            row.pieces.push(self.publisher.publish(&[message], options).await.map_err(failed)?.index);
        }
        Ok(Some(row))
    }
}
